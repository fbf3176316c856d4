//! The graphs of one `HNSW` field: the one that searches use, and a successor that builds fill from the rows, a batch
//! at a time. The first graph also starts as a successor.
//!
//! Invariant (I12): the current graph has exactly the vectors of all rows, and the successor those of the rows that it
//! has been filled with.

use std::sync::Arc;

use super::chunks::CHUNK_BYTES_MAX;
use super::graph::Graph;
use super::hnsw::Node;
use crate::keyspace::search::BuildLimits;
use crate::keyspace::search::doc_id::DocId;
use crate::keyspace::search::row::Row;
use crate::planted::{self, Bug};
use crate::protocol::search::VectorOptions;

/// A graph gets a successor when one in so many of its nodes is dead.
const RENEWED_AT: Node = 3;
/// If a successor or rows lack memory, it is dropped when one in so many is, and filled again in its own space.
const DROPPED_AT: Node = 16;
/// A successor may take over with so many more unlinked nodes than the current graph.
const LAG_MAX: Node = 256;
/// What looking at a row counts as, in addition to its nodes.
const VISIT_BYTES: u64 = 16;

/// Tests lower them.
#[derive(Clone, Copy, Debug)]
pub struct GraphThresholds {
    /// A graph starts at this many vectors, and is dropped below half as many.
    pub vectors_min: usize,
    /// With no more candidates than this, a search computes all exact distances.
    pub exact_max: usize,
    /// The least width of a search's beam.
    pub width_min: usize,
}

impl GraphThresholds {
    pub const DEFAULT: Self = Self { vectors_min: 1024, exact_max: 5000, width_min: 100 };
}

#[derive(Clone, Debug)]
struct Successor {
    graph: Arc<Graph>,
    /// It has the rows before this ID, which is the maximum once it has all.
    filled_until: DocId,
}

#[derive(Clone, Debug)]
pub struct VectorIndex {
    field: usize,
    options: VectorOptions,
    thresholds: GraphThresholds,
    vector_count: usize,
    current: Option<Arc<Graph>>,
    successor: Option<Successor>,
    /// The room that the next batch needs, if a successor is to be started or filled.
    wanted_bytes: Option<u64>,
}

impl VectorIndex {
    pub const fn new(field: usize, options: VectorOptions) -> Self {
        let thresholds = GraphThresholds::DEFAULT;
        Self { field, options, thresholds, vector_count: 0, current: None, successor: None, wanted_bytes: None }
    }

    pub const fn field(&self) -> usize {
        self.field
    }

    pub(super) fn current(&self) -> Option<(&Graph, GraphThresholds)> {
        Some((self.current.as_ref()?, self.thresholds))
    }

    fn graphs(&self) -> impl Iterator<Item = &Arc<Graph>> {
        self.current.iter().chain(self.successor.as_ref().map(|it| &it.graph))
    }

    pub fn bytes(&self) -> u64 {
        self.graphs().map(|graph| graph.bytes()).sum()
    }

    pub(super) fn graph_to_link(&self) -> Option<&Arc<Graph>> {
        self.graphs().find(|graph| graph.unlinked_count() > 0)
    }

    pub fn wants_links(&self) -> bool {
        self.graph_to_link().is_some()
    }

    /// How many vectors wait for their links, or for a node in a new graph.
    pub fn unlinked_count(&self) -> usize {
        let filled = self.successor.as_ref().map_or(0, |it| it.graph.owners().vector_count());
        let unfilled = self.wanted_bytes.map_or(0, |_| self.vector_count - filled);
        unfilled + self.graphs().map(|graph| graph.unlinked_count() as usize).sum::<usize>()
    }

    fn vectors_of<'a>(&self, row: Option<Row<'a>>) -> std::slice::Chunks<'a, u8> {
        row.map_or(&[][..], |row| row.values(self.field)).chunks(self.options.dimensions * size_of::<f32>())
    }

    /// The most that [`Self::replace`] adds. Dead nodes keep their memory.
    pub fn growth_bytes(&self, old: Option<Row<'_>>, new: Option<Row<'_>>) -> u64 {
        if self.vectors_of(old).eq(self.vectors_of(new)) {
            return 0;
        }
        (self.vectors_of(new).len() * self.graphs().count()) as u64 * Graph::node_bytes(self.options)
    }

    /// Returns how many nodes have changed.
    pub fn replace(&mut self, doc_id: DocId, old: Option<Row<'_>>, new: Option<Row<'_>>) -> usize {
        let [old, new] = [old, new].map(|row| self.vectors_of(row));
        if old.clone().eq(new.clone()) {
            return 0;
        }
        self.vector_count = self.vector_count + new.len() - old.len();
        let has_row = |it: &&mut Successor| doc_id < it.filled_until && !planted::is(Bug::SuccessorMissesWrite);
        let successor = self.successor.as_mut().filter(has_row).map(|it| &mut it.graph);
        let mut changed = 0;
        for graph in self.current.iter_mut().chain(successor).map(Arc::make_mut) {
            old.clone().for_each(|vector| graph.remove(doc_id, vector));
            new.clone().for_each(|vector| graph.add(doc_id, vector));
            changed += old.len() + new.len();
        }
        changed
    }

    /// The room that [`Self::maintain`] needs to make progress, if it has anything to do.
    pub fn maintenance_bytes(&self) -> Option<u64> {
        if self.is_successor_ready() { Some(0) } else { self.wanted_bytes }
    }

    fn is_successor_ready(&self) -> bool {
        let Some(Successor { graph, filled_until: DocId::MAX }) = &self.successor else { return false };
        // If writes outpace the linking, it never catches up, and both graphs would grow without a limit.
        graph.is_dead_by(RENEWED_AT)
            || self.current.as_ref().is_none_or(|it| graph.unlinked_count() <= it.unlinked_count() + LAG_MAX)
    }

    fn needs_filling(&self) -> bool {
        match (&self.successor, &self.current) {
            (Some(successor), _) => successor.filled_until < DocId::MAX,
            (None, Some(current)) => current.is_dead_by(RENEWED_AT),
            (None, None) => self.vector_count >= self.thresholds.vectors_min,
        }
    }

    /// Takes one step toward a graph with few dead nodes, and deducts it from the room. `rows_from` lists the rows from
    /// an ID on.
    pub fn maintain<'a, Rows: Iterator<Item = (DocId, Row<'a>)>>(
        &mut self,
        rows_from: impl Fn(DocId) -> Rows,
        rows_lack_room: bool,
        limits: &mut BuildLimits,
    ) {
        self.thresholds = limits.graphs;
        if self.vector_count < self.thresholds.vectors_min / 2 {
            self.current = None;
            self.successor = None;
        }
        let mut wanted_bytes = CHUNK_BYTES_MAX as u64;
        if self.needs_filling() && wanted_bytes <= limits.room_bytes {
            wanted_bytes = wanted_bytes.max(self.fill(rows_from, limits));
        }
        if rows_lack_room || self.needs_filling() && wanted_bytes > limits.room_bytes {
            self.successor.take_if(|it| it.graph.is_dead_by(DROPPED_AT));
            self.current.take_if(|graph| graph.is_dead_by(DROPPED_AT));
        }
        if self.is_successor_ready() {
            self.current = self.successor.take().map(|it| it.graph);
        }
        self.wanted_bytes = self.needs_filling().then_some(wanted_bytes);
        let has_all = self.current.as_ref().is_none_or(|graph| graph.owners().vector_count() == self.vector_count);
        assert!(has_all, "the current graph has the vectors of all rows");
    }

    /// Adds a batch of rows to the successor. Returns the room that the next row needs.
    fn fill<'a, Rows: Iterator<Item = (DocId, Row<'a>)>>(
        &mut self,
        rows_from: impl Fn(DocId) -> Rows,
        limits: &mut BuildLimits,
    ) -> u64 {
        let Successor { mut graph, filled_until } = self.successor.take().unwrap_or_else(|| {
            let sample = rows_from(0).flat_map(|(_, row)| self.vectors_of(Some(row)));
            Successor { graph: Graph::new(self.options, sample).into(), filled_until: 0 }
        });
        // The filling must outpace the writes that the same builds take.
        let mut left_bytes = 2 * limits.batch_bytes;
        let mut last = None;
        for (doc_id, row) in rows_from(filled_until) {
            let vectors = self.vectors_of(Some(row));
            let bytes = vectors.len() as u64 * Graph::node_bytes(self.options);
            let shares_id = last.replace(doc_id) == Some(doc_id);
            if !shares_id && (left_bytes == 0 || bytes > limits.room_bytes) {
                self.successor = Some(Successor { graph, filled_until: doc_id });
                return bytes;
            }
            left_bytes = left_bytes.saturating_sub(VISIT_BYTES + bytes);
            limits.room_bytes = limits.room_bytes.saturating_sub(bytes);
            vectors.for_each(|vector| Arc::make_mut(&mut graph).add(doc_id, vector));
        }
        self.successor = Some(Successor { graph, filled_until: DocId::MAX });
        0
    }
}
