//! The replicated state of scripting, and its snapshot items: `u64 sum | u64 told time`, then each source. A shard that never saw a script
//! writes no items.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::keyspace::store::fields::{Fields, put_numbers};
use crate::keyspace::store::item_stream::{ItemPieces, ItemReader, ItemSource};
use crate::protocol::script::Sha;

/// The replicated part of a shard's scripting state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptState {
    /// A running checksum of all logged scripts' commands, replies and results. It detects replicas whose scripts ran differently.
    pub(super) sum: u64,
    /// The last log time that `TIME` returned.
    pub(super) last_time_us: u64,
    /// The sources that calls may reference by SHA.
    pub(super) sources: BTreeMap<Sha, Arc<[u8]>>,
}

#[derive(Clone, Debug)]
pub struct ScriptItems {
    numbers: Option<[u64; 2]>,
    sources: std::vec::IntoIter<Arc<[u8]>>,
}

impl ScriptState {
    /// A point-in-time copy, for a snapshot or a digest.
    pub fn freeze(&self) -> ItemPieces<ScriptItems> {
        let numbers = (*self != Self::default()).then_some([self.sum, self.last_time_us]);
        ItemPieces::new(ScriptItems { numbers, sources: Vec::from_iter(self.sources.values().cloned()).into_iter() })
    }
}

impl ItemSource for ScriptItems {
    fn fill(&mut self, item: &mut Vec<u8>) -> bool {
        let numbers = self.numbers.take().map(|numbers| put_numbers(item, &numbers));
        numbers.or_else(|| self.sources.next().map(|source| item.extend_from_slice(&source))).is_some()
    }
}

/// Rebuilds the state from snapshot bytes.
#[derive(Debug, Default)]
pub struct ScriptStateLoader {
    reader: ItemReader,
    state: Option<ScriptState>,
}

impl ScriptStateLoader {
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        self.reader.push(bytes, |item| {
            if let Some(state) = &mut self.state {
                state.sources.insert(Sha::of(item), item.into());
                return Ok(());
            }
            let mut fields = Fields(item);
            self.state =
                Some(ScriptState { sum: fields.get()?, last_time_us: fields.get()?, sources: BTreeMap::new() });
            fields.end()
        })
    }

    pub fn finish(self) -> Result<ScriptState, &'static str> {
        if self.reader.is_cut() { Err("a truncated script") } else { Ok(self.state.unwrap_or_default()) }
    }
}
