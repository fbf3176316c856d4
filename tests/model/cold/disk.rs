//! A store in memory. It checks that only code that may block reads it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pontoon::keyspace::{Commit, Generations, ReadError, StoredEntry, View};

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(true) };
    /// The reads of entries, including those of parts.
    pub static READS: Cell<u64> = const { Cell::new(0) };
    pub static PART_READS: Cell<u64> = const { Cell::new(0) };
    /// Makes every read fail.
    pub static IS_BROKEN: Cell<bool> = const { Cell::new(false) };
}

/// The length of the key of an address. Those of parts are longer.
const ADDRESS_KEY_BYTES: usize = 16;

/// Runs what an engine would run.
pub fn without_blocking<R>(run: impl FnOnce() -> R) -> R {
    let before = MAY_BLOCK.replace(false);
    let result = run();
    MAY_BLOCK.set(before);
    result
}

#[derive(Clone, Default)]
pub struct Disk {
    pub entries: BTreeMap<Vec<u8>, Bytes>,
}

impl Disk {
    pub fn commit(&mut self, commit: &Commit, part_bytes: usize) -> Result<(), ReadError> {
        let changes = commit.changes(part_bytes).collect::<Result<Vec<_>, _>>()?;
        assert!(changes.is_sorted_by(|one, other| one.0 < other.0), "the keys of a commit ascend");
        for (key, value) in changes {
            match value {
                Some(value) => drop(self.entries.insert(key, value.into())),
                None => drop(self.entries.remove(&key)),
            }
        }
        Ok(())
    }

    pub fn compact(&mut self, generations: &Generations) {
        self.entries.retain(|key, _| !generations.is_retired(key));
    }

    /// The number of entries that belong to tables.
    pub fn table_entries(&self) -> usize {
        self.entries.keys().filter(|key| key[0] != 0xff).count()
    }

    pub fn view(&self) -> Arc<dyn View> {
        Arc::new(self.clone())
    }

    fn read(&self) -> Result<(), ReadError> {
        assert!(MAY_BLOCK.get(), "an engine has blocked on the store");
        READS.set(READS.get() + 1);
        if IS_BROKEN.get() { Err(ReadError::Store("broken".into())) } else { Ok(()) }
    }
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} entries", self.entries.len())
    }
}

impl View for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        PART_READS.set(PART_READS.get() + u64::from(key.len() > ADDRESS_KEY_BYTES));
        self.read().map(|()| self.entries.get(key).cloned())
    }

    fn range(&self, from: &[u8], to: &[u8], count: usize) -> Result<Vec<StoredEntry>, ReadError> {
        let entries = self.entries.range(from.to_vec()..to.to_vec()).filter(|(key, _)| key.len() == from.len());
        self.read().map(|()| entries.take(count).map(|(key, value)| (key.clone().into(), value.clone())).collect())
    }

    /// Like a filter, it excludes only some absent keys, and others in each view.
    fn is_surely_absent(&self, key: &[u8]) -> bool {
        !self.entries.contains_key(key) && (usize::from(key[key.len() - 1]) + self.entries.len()).is_multiple_of(2)
    }
}
