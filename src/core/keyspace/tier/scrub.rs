//! Scrubbing: reads a slot's stored keys, and compares them with the count and the digest that their tables keep.
//!
//! This finds damage in data that nobody reads, and records that the store has lost or brought back although all checksums are right.

use super::DiskView;
use crate::keyspace::Keyspace;
use crate::keyspace::store::cold::layout::{Section, damaged};
use crate::keyspace::store::cold::{Depth, ReadError, Reader};
use crate::keyspace::store::record::{HashPosition, record_digest};
use crate::topology::Slot;

impl DiskView<&Keyspace> {
    /// A copy of one slot, for [`Keyspace::scrub`].
    pub fn fork_for_scrub(&self, slot: Slot) -> Keyspace {
        self.keyspace.fork_of(std::iter::once(slot))
    }
}

impl Keyspace {
    /// Checks all stored tables. Blocks.
    pub fn scrub(self) -> Result<(), ReadError> {
        let tables = self.stored_tables().filter_map(|(id, table)| Some((id, table.without_clean_records()?)));
        let (tables, reader) = (Vec::from_iter(tables), Reader::new(self.view()));
        drop(self);
        for (id, table) in tables {
            let digests =
                reader.records_from(&table, HashPosition(0), Depth::Value).map(|it| record_digest(id.database, &it));
            let found = digests.fold((0, 0_u64), |(keys, sum), digest| (keys + 1, sum.wrapping_add(digest)));
            if found != (table.sums().keys, table.digest(id.database)) {
                let key = id.key(Section::Addresses, HashPosition(0));
                reader.attempt::<()>(|_| Err(damaged(&key)("a table whose keys do not match its digest")));
            }
        }
        reader.check()
    }
}
