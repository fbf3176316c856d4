//! The quotas of `[memory]`, as one shard's leader enforces them (docs/internals/memory.md).
//!
//! A shard may hold its [allowance](Catalog::allowance) of each database that has a quota. Once a database has reached it, the leader
//! rejects the writes that add data to it. Apply never checks a quota, and nothing is evicted to meet one.

use crate::keyspace::Keyspace;
use crate::topology::{Catalog, Database, DatabaseSet, Revision, ShardId};

#[derive(Debug, Default)]
pub struct Allowances {
    /// The catalog that they come from.
    revision: Option<Revision>,
    bytes: Vec<(Database, u64)>,
}

impl Allowances {
    pub fn follow(&mut self, catalog: &Catalog, shard: ShardId) {
        if self.revision.replace(catalog.revision) != Some(catalog.revision) {
            let with_allowance = |database| Some((database, catalog.allowance(shard, database)?));
            self.bytes = catalog.spread.databases().filter_map(with_allowance).collect();
        }
    }

    /// The databases that have reached their allowances.
    #[inline]
    pub fn full_databases(&self, keyspace: Option<&Keyspace>) -> DatabaseSet {
        if self.bytes.is_empty() {
            DatabaseSet::EMPTY
        } else {
            keyspace.map(|it| self.reached_in(it)).unwrap_or_default()
        }
    }

    #[inline(never)]
    fn reached_in(&self, keyspace: &Keyspace) -> DatabaseSet {
        let reached = self.bytes.iter().filter(|(database, bytes)| keyspace.counted_bytes_in(*database) >= *bytes);
        reached.map(|(database, _)| database.number()).collect()
    }
}
