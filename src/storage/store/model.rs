//! A store in memory, for simulations, and as the reference that the real one is tested against. A commit copies the map.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::{Bounds, Change, DiskStore, Entries, KeyFilter, Live, NotCached, Usage, View};
use crate::storage::error::StorageError;

/// A [`DiskStore`] that never fails. Every commit counts as durable, so keep the store across a simulated crash.
#[derive(Debug, Default)]
pub struct ModelStore(Mutex<Arc<ModelView>>);

#[derive(Clone, Debug, Default)]
struct ModelView(BTreeMap<Bytes, Bytes>);

impl ModelStore {
    fn edit(&self, edit: impl FnOnce(&mut BTreeMap<Bytes, Bytes>)) {
        edit(&mut Arc::make_mut(&mut self.0.lock().expect("no panic")).0);
    }
}

impl DiskStore for ModelStore {
    fn commit(&self, changes: &mut dyn Iterator<Item = Result<Change, StorageError>>) -> Result<(), StorageError> {
        let changes: Vec<Change> = changes.collect::<Result<_, _>>()?;
        assert!(changes.is_sorted_by(|one, next| one.0 < next.0), "the keys of a commit must be strictly ascending");
        self.edit(|map| {
            for (key, value) in changes {
                match value {
                    Some(value) => map.insert(key, value),
                    None => map.remove(&key),
                };
            }
        });
        Ok(())
    }

    fn view(&self) -> Arc<dyn View> {
        self.0.lock().expect("no panic").clone()
    }

    fn maintain(&self, live: &Live) -> Result<bool, StorageError> {
        self.edit(|map| map.retain(|key, _| !(live.is_retired)(key)));
        Ok(false)
    }
}

impl View for ModelView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get(key).cloned())
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, NotCached> {
        Ok(self.0.get(key).cloned())
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, wanted: &'a KeyFilter) -> Entries<'a> {
        // The map panics if the end precedes the start.
        let from_start = self.0.range::<[u8], _>((bounds.0, Bound::Unbounded));
        let within = from_start.take_while(move |(key, _)| RangeBounds::<[u8]>::contains(&bounds, &key[..]));
        Box::new(within.filter(|(key, _)| wanted(key)).map(|(key, value)| Ok((key.clone(), value.clone()))))
    }

    fn is_surely_absent(&self, key: &[u8]) -> bool {
        !self.0.contains_key(key)
    }

    fn usage(&self) -> Usage {
        Usage {
            bytes: self.0.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum(),
            runs: 1,
            ..Usage::default()
        }
    }
}
