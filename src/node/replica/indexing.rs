//! Runs the builds of a replica's search indexes, one at a time and within the node's memory (docs/internals/search.md).

use super::{Replica, Turn};
use crate::keyspace::{BuildLimits, Built, Definitions, is_search};
use crate::node::forks::parse_read;

impl Replica {
    pub(in crate::node) fn tick_indexes(&mut self, wanted: Option<&Definitions>) {
        if let Some((keyspace, wanted)) = self.log.indexed_keyspace().zip(wanted) {
            keyspace.keep_indexes(wanted, self.forks.garbage());
            keyspace.indexes_mut().tick(|| self.admission.memory().index_room_bytes());
        }
    }

    #[inline]
    pub(super) fn index_bytes(&self) -> u64 {
        self.keyspace().map_or(0, |keyspace| keyspace.indexes().bytes())
    }

    /// Whether it has just started, and would have to scan for a search.
    pub fn has_cold_indexes(&self) -> bool {
        self.keyspace().is_some_and(|keyspace| keyspace.indexes().is_cold())
    }

    #[inline]
    pub(super) fn is_build_due(&self) -> bool {
        self.keyspace().is_some_and(|keyspace| keyspace.indexes().wants_build())
            && !self.forks.has_build()
            && !self.log.has_failed()
    }

    pub(super) fn start_build(&mut self) {
        let memory = self.admission.memory();
        let limits = BuildLimits {
            batch_bytes: BuildLimits::BATCH_BYTES,
            room_bytes: memory.index_room_bytes(),
            work_bytes: memory.plan().map_or(usize::MAX, |plan| plan.unit_bytes() as usize),
            copied_bytes: memory.index_copy_bytes(),
        };
        if let Some(build) = self.log.indexed_keyspace().and_then(|keyspace| keyspace.start_build(limits)) {
            self.forks.add_build(build);
        }
    }

    pub(super) fn finish_build(&mut self, built: Built) {
        let Some(keyspace) = self.log.indexed_keyspace() else { return self.forks.discard(built) };
        if let Err(panic) = keyspace.indexes_mut().publish(built, self.forks.garbage()) {
            tracing::error!(shard = %self.shard(), %panic, "a search index is dropped until the node restarts; its searches scan instead");
        }
        self.account();
    }

    pub(super) fn leaves_search_to_leader(&self, body: &[u8], turn: &mut Turn<'_>) -> bool {
        let covers = true;
        self.has_cold_indexes()
            && self.group().leader().is_some_and(|leader| leader != self.id())
            && parse_read(body, covers, turn.spans).is_some_and(|(_, args)| is_search(args))
    }
}
