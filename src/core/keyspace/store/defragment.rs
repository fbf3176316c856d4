//! The walk over a shard's records that moves them out of sparse pages (docs/internals/containers.md).
//!
//! Writes between two steps may make it miss a record or visit one twice, which does no harm.

use std::sync::Arc;

use super::Store;
use super::table::Table;
use crate::keyspace::collections::relocation::Relocation;

/// Where a walk continues.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefragmentCursor {
    slot: usize,
    table: usize,
    chunk: usize,
    record: usize,
    /// The search indexes follow the slots.
    index: usize,
    item: usize,
}

impl Store {
    /// Takes one step. Returns whether the walk has ended.
    pub(in crate::keyspace) fn defragment(&mut self, at: &mut DefragmentCursor, step: &mut Relocation) -> bool {
        while let Some(slot) = self.slots.get_mut(at.slot) {
            if let Some(data) = slot.as_mut().and_then(Arc::get_mut) {
                loop {
                    let Some((database, _)) = data.all_tables().nth(at.table) else { break };
                    if !at.walk(data.table_mut(database), step) {
                        return false;
                    }
                    at.table += 1;
                    at.chunk = 0;
                }
            }
            *at = DefragmentCursor { slot: at.slot + 1, ..DefragmentCursor::default() };
        }
        true
    }
}

impl DefragmentCursor {
    /// Calls `walk` with the number of each search index. Returns whether it has reached the end of the last.
    pub(in crate::keyspace) fn walk_indexes(
        &mut self,
        count: usize,
        step: &mut Relocation,
        mut walk: impl FnMut(usize, &mut Relocation),
    ) -> bool {
        while self.index < count {
            let unfinished = step.value(self.item, |step| walk(self.index, step));
            self.item = unfinished.unwrap_or(0);
            self.index += usize::from(unfinished.is_none());
            if step.is_spent() {
                return false;
            }
        }
        true
    }

    /// Returns whether it has reached the end of the table.
    fn walk(&mut self, table: &mut Table, step: &mut Relocation) -> bool {
        while self.chunk < table.records().chunks().len() {
            for record in table.relocate_chunk(self.chunk, step).iter_mut().skip(self.record) {
                let unfinished = step.value(self.item, |step| record.defragment(step));
                self.item = unfinished.unwrap_or(0);
                self.record += usize::from(unfinished.is_none());
                if step.is_spent() {
                    return false;
                }
            }
            self.chunk += 1;
            self.record = 0;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Keyspace;
    use crate::keyspace::tests::{apply, newest};
    use crate::topology::LogIndex;

    fn filled() -> Keyspace {
        let mut keyspace = newest();
        for number in 0..600 {
            let item = format!("{number}{}", "v".repeat(number * 3));
            let lines = [
                format!("SET k{number}"),
                format!("SET {{a}}{item}"),
                format!("HSET h {number}"),
                "RPUSH l".into(),
                "SADD s".into(),
                "XADD x * f".into(),
            ];
            for line in lines {
                assert!(!apply(&mut keyspace, 1, &format!("{line} {item}")).starts_with('-'));
            }
            apply(&mut keyspace, 1, &format!("ZADD z 1 {number}"));
        }
        keyspace
    }

    /// Returns the bytes that each step has moved.
    fn walk(keyspace: &mut Keyspace) -> Vec<u64> {
        let mut cursor = DefragmentCursor::default();
        let mut moved = Vec::new();
        loop {
            let mut step = Relocation::new(|_| true, 14 << 10, 10);
            let has_ended = keyspace.defragment(&mut cursor, &mut step);
            moved.push(step.moved_bytes());
            if has_ended {
                return moved;
            }
        }
    }

    #[test]
    fn m17_a_walk_moves_the_data_in_small_steps_and_changes_nothing() {
        let mut keyspace = filled();
        let digest = keyspace.freeze().digest(LogIndex(0));
        let moved = walk(&mut keyspace);
        assert!(moved.iter().sum::<u64>() > keyspace.usage().bytes * 3 / 4);
        assert!(moved.iter().all(|bytes| *bytes < 256 << 10), "a large value takes several steps");
        assert_eq!(keyspace.freeze().digest(LogIndex(0)), digest);
    }

    #[test]
    fn a_walk_moves_all_memory_of_every_type() {
        let long = "v".repeat(300);
        let document = format!("[[{}1],{{\"a\":1}}]", format!("\"{long}\",").repeat(100));
        for line in [
            format!("SET k# {long}"),
            format!("HSET h #{long} {long}"),
            format!("HSETEX h EX 1000 FIELDS 1 #{long} 1"),
            format!("RPUSH l {long}"),
            format!("SADD s #{long}"),
            format!("ZADD z # #{long}"),
            format!("XADD x * f {long}"),
            format!("JSON.SET j# $ {document}"),
            "BF.MADD b #a #b #c #d #e #f #g #h".into(),
        ] {
            let mut keyspace = newest();
            for number in 0..300 {
                assert!(!apply(&mut keyspace, 1, &line.replace('#', &number.to_string())).starts_with('-'));
            }
            let before = (keyspace.freeze().digest(LogIndex(0)), keyspace.footprint());
            let moved_bytes: u64 = walk(&mut keyspace).iter().sum();
            assert!(
                moved_bytes > keyspace.footprint() * 2 / 3,
                "{line:.20}: {moved_bytes} of {}",
                keyspace.footprint()
            );
            assert_eq!((keyspace.freeze().digest(LogIndex(0)), keyspace.footprint()), before);
        }
    }

    #[test]
    fn what_a_snapshot_shares_is_not_copied() {
        let mut keyspace = filled();
        let _frozen = keyspace.freeze();
        apply(&mut keyspace, 1, "RPUSH l last");
        assert!(walk(&mut keyspace).iter().sum::<u64>() < 16 << 10);
    }
}
