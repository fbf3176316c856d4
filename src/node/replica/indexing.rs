//! Runs the builds of a replica's search indexes, one at a time and within the node's memory (docs/internals/search.md).
//!
//! A replica is *cold* until it has built the indexes that it started with, whether or not their graphs are linked. A
//! cold follower refuses searches, so that they go to its leader.

use super::{Replica, Turn};
use crate::keyspace::{BuildLimits, Built, Definitions, GraphThresholds, Indexes, Linked, Panic, is_search};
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
    pub(super) fn is_indexing_due(&self) -> bool {
        let is_due = |indexes: &Indexes| {
            indexes.wants_build() && !self.forks.has_build() || indexes.may_need_links() && !self.forks.has_link()
        };
        self.keyspace().is_some_and(|keyspace| is_due(keyspace.indexes())) && !self.log.has_failed()
    }

    pub(super) fn start_indexing(&mut self) {
        let memory = self.admission.memory();
        let limits = BuildLimits {
            batch_bytes: BuildLimits::BATCH_BYTES,
            room_bytes: memory.index_room_bytes(),
            work_bytes: memory.plan().map_or(usize::MAX, |plan| plan.unit_bytes() as usize),
            copied_bytes: memory.index_copy_bytes(),
            graphs: GraphThresholds::DEFAULT,
        };
        let Some(keyspace) = self.log.indexed_keyspace() else { return };
        if !self.forks.has_build()
            && let Some(build) = keyspace.start_build(limits)
        {
            self.forks.add_build(build);
        }
        if !self.forks.has_link()
            && let Some(job) = keyspace.indexes_mut().start_links()
        {
            self.forks.add_link(job);
        }
    }

    pub(super) fn finish_build(&mut self, built: Built) {
        let Some(keyspace) = self.log.indexed_keyspace() else { return self.forks.discard(built) };
        let outcome = keyspace.indexes_mut().publish(built, self.forks.garbage());
        self.finish_indexing(outcome);
    }

    pub(super) fn finish_links(&mut self, linked: Linked) {
        let Some(keyspace) = self.log.indexed_keyspace() else { return };
        let outcome = keyspace.indexes_mut().finish_links(linked, self.forks.garbage());
        self.finish_indexing(outcome);
    }

    fn finish_indexing(&mut self, outcome: Result<(), Panic>) {
        if let Err(panic) = outcome {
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
