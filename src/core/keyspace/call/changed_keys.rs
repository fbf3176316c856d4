//! The keys that may have changed between two cuts of a follower (docs/internals/followers.md).
//!
//! Invariant: it lists every key that has changed. It may list others too, so whoever uses it compares the two versions.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyspace::store::full_key::FullKey;
use crate::topology::{Database, Slot};

#[derive(Clone, Debug, Default)]
pub struct ChangedKeys(BTreeMap<(Database, Slot), ChangedTable>);

/// What may have changed in one database of one slot.
#[derive(Clone, Debug)]
pub enum ChangedTable {
    Keys(BTreeSet<Box<[u8]>>),
    All,
}

impl ChangedKeys {
    pub fn note_key(&mut self, key: FullKey<'_>) {
        let table = self.0.entry((key.database, key.slot())).or_insert_with(|| ChangedTable::Keys(BTreeSet::new()));
        if let ChangedTable::Keys(keys) = table
            && !keys.contains(key.bytes)
        {
            keys.insert(key.bytes.into());
        }
    }

    pub fn note_table(&mut self, database: Database, slot: Slot) {
        self.0.insert((database, slot), ChangedTable::All);
    }

    pub fn merge(&mut self, other: Self) {
        for (place, table) in other.0 {
            match (self.0.get_mut(&place), table) {
                (Some(ChangedTable::All), _) => {}
                (Some(ChangedTable::Keys(keys)), ChangedTable::Keys(more)) => keys.extend(more),
                (_, table) => _ = self.0.insert(place, table),
            }
        }
    }

    /// By database, and then by slot.
    pub fn tables(&self) -> impl Iterator<Item = (Database, Slot, &ChangedTable)> {
        self.0.iter().map(|((database, slot), table)| (*database, *slot, table))
    }
}
