//! Links some nodes of a published graph, on any thread. Builds never touch links, so they need not wait for it.

use std::sync::Arc;

use super::VectorIndex;
use super::graph::Graph;
use crate::keyspace::call::meter;
use crate::keyspace::poison::{Panic, contained};
use crate::protocol::search::Definition;

/// About 20 ms. Other indexes and replicas then get their turns.
const JOB_STEPS: u64 = 1_000_000;

/// At most one may run for each replica.
pub struct LinkJob {
    definition: Arc<Definition>,
    graph: Arc<Graph>,
}

pub struct Linked {
    pub(in crate::keyspace::search) definition: Arc<Definition>,
    pub(in crate::keyspace::search) outcome: Result<(), Panic>,
}

impl LinkJob {
    pub(in crate::keyspace::search) fn of(index: &VectorIndex, definition: &Arc<Definition>) -> Option<Self> {
        Some(Self { graph: Arc::clone(index.graph_to_link()?), definition: Arc::clone(definition) })
    }

    /// Calls `pause` after each node.
    pub fn run(self, pause: fn()) -> Linked {
        let outcome = contained(|| {
            let mut steps = 0;
            while steps < JOB_STEPS && self.graph.unlinked_count() > 0 {
                steps += meter::metered(u64::MAX, || self.graph.hnsw().link_next()).1;
                pause();
            }
        });
        Linked { definition: self.definition, outcome }
    }
}
