//! A hierarchical navigable small world over codes (Malkov and Yashunin, 2018).
//!
//! A clone has its own number of nodes, but shares their links with all others. One job at a time links nodes, while
//! searches on any thread follow the links. They may see a list that is half rewritten, which only affects their route.
//!
//! Invariant (I11): only the nodes of a published index are linked, so a number means the same node in every clone that
//! has it. A clone ignores links to later nodes.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{Acquire, Release};

use super::chunks::Chunks;
use super::codes::{Code, code_bytes};
use crate::keyspace::call::meter;
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_bytes};
use crate::planted::{self, Bug};
use crate::protocol::search::VectorOptions;
use crate::random::Random;

pub type Node = u32;

/// It is in all layers.
const ENTRY: Node = 0;
/// Fills the end of a list of links.
const NO_NODE: Node = Node::MAX;
/// With the paper's width of 1, a descent more often ends in the wrong cluster.
const DESCENT_WIDTH: usize = 4;
/// What a code costs more if it is reached by a link.
const VISIT_STEPS: usize = 3;

/// A node with its estimate, as one number that sorts by the estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour(i64);

impl Neighbour {
    /// Converts between the bits of a float and an integer that sorts like it.
    const fn flipped(bits: i32) -> i32 {
        bits ^ (bits >> 31 & i32::MAX)
    }

    #[inline(always)]
    const fn new(node: Node, estimate: f32) -> Self {
        Self((Self::flipped(estimate.to_bits().cast_signed()) as i64) << Node::BITS | node as i64)
    }

    pub const fn node(self) -> Node {
        self.0 as Node
    }

    pub const fn estimate(self) -> f32 {
        f32::from_bits(Self::flipped((self.0 >> Node::BITS) as i32).cast_unsigned())
    }
}

/// The nearest nodes so far. The paper calls its width *ef*.
pub struct Beam {
    width: usize,
    nearest: BinaryHeap<Neighbour>,
}

impl Beam {
    pub fn new(width: usize) -> Self {
        Self { width, nearest: BinaryHeap::with_capacity(width) }
    }

    #[inline(always)]
    pub fn is_full(&self) -> bool {
        self.nearest.len() == self.width
    }

    #[inline(always)]
    fn reaches(&self, found: Neighbour) -> bool {
        !self.is_full() || self.nearest.peek().is_some_and(|farthest| found <= *farthest)
    }

    #[inline]
    fn add(&mut self, found: Neighbour) {
        if !self.is_full() {
            self.nearest.push(found);
        } else if let Some(mut farthest) = self.nearest.peek_mut() {
            *farthest = found;
        }
    }

    pub fn into_sorted(self) -> Vec<Neighbour> {
        let mut sorted = self.nearest.into_vec();
        sorted.sort_unstable();
        sorted
    }
}

/// Decides whether a node may enter a beam. A walk passes through the others.
pub type Filter<'a> = &'a mut dyn FnMut(Node) -> bool;

#[derive(Clone, Debug)]
pub struct Hnsw {
    codes: Chunks<u8>,
    /// The links of each layer, from the one with all nodes upwards.
    layers: Vec<Chunks<AtomicU32>>,
    /// The nodes before this one are linked.
    linked: Arc<AtomicU32>,
    /// The paper's *M*. The lowest layer has twice as many links.
    degree: usize,
    construction_width: usize,
}

impl Hnsw {
    pub fn new(options: VectorOptions) -> Self {
        Self {
            codes: Chunks::new(code_bytes(options.dimensions)),
            layers: Vec::new(),
            linked: Arc::default(),
            degree: options.degree(),
            construction_width: options.construction_width(),
        }
    }

    pub const fn node_count(&self) -> Node {
        self.codes.len() as Node
    }

    pub fn linked_count(&self) -> Node {
        self.linked.load(Acquire).min(self.node_count())
    }

    /// Whether a walk can be trusted. In an old clone, many links may have been replaced by links to later nodes.
    pub fn is_navigable(&self) -> bool {
        (1..=self.node_count() + self.node_count() / 16).contains(&self.linked.load(Acquire))
    }

    pub fn bytes(&self) -> u64 {
        self.codes.bytes() + self.layers.iter().map(Chunks::bytes).sum::<u64>()
    }

    #[inline(always)]
    pub fn code(&self, node: Node) -> Code<'_> {
        Code(self.codes.get(node as usize))
    }

    /// Appends an unlinked node.
    pub fn push(&mut self, code: Code<'_>) -> Node {
        let node = self.node_count();
        assert!(node < NO_NODE / 2, "a shard has fewer than two billion vectors");
        self.codes.grow_to(node as usize + 1, || 0);
        self.codes.get_mut(node as usize).copy_from_slice(code.0);
        for layer in 0..=self.top_layer(node) {
            if layer == self.layers.len() {
                self.layers.push(Chunks::new(if layer == 0 { 2 * self.degree } else { self.degree }));
            }
            let position = self.position(node, layer);
            self.layers[layer].grow_to(position + 1, || AtomicU32::new(NO_NODE));
        }
        node
    }

    /// A layer has one node of each run of about `degree` nodes in the layer below. So a node's links need no pointer.
    #[inline(always)]
    const fn position(&self, node: Node, layer: usize) -> usize {
        node as usize >> (layer as u32 * self.degree.ilog2())
    }

    /// The highest layer that a node other than the entry is in.
    fn top_layer(&self, node: Node) -> usize {
        let run_length = 1 << self.degree.ilog2();
        let is_chosen = |layer: &usize| {
            let run = self.position(node, *layer);
            run > 0 && self.position(node, layer - 1) % run_length == Random::new(run as u64).below(run_length)
        };
        (1..).take_while(is_chosen).count()
    }

    #[inline(always)]
    fn links(&self, node: Node, layer: usize) -> &[AtomicU32] {
        self.layers[layer].get(self.position(node, layer))
    }

    #[inline(always)]
    fn measure(&self, query: Code<'_>, node: Node) -> Neighbour {
        Neighbour::new(node, query.estimate(self.code(node)))
    }

    /// Measures some nodes, and loads their codes ahead.
    #[inline(always)]
    fn measure_all(&self, query: Code<'_>, nodes: &[Node], mut visit: impl FnMut(Neighbour)) {
        nodes.iter().for_each(|node| prefetch(&self.code(*node).0[0]));
        for (at, node) in nodes.iter().enumerate() {
            if let Some(next) = nodes.get(at + 1) {
                prefetch_bytes(self.code(*next).0);
            }
            visit(self.measure(query, *node));
        }
    }

    /// Offers some nodes to a beam, without using links.
    pub fn scan(&self, query: Code<'_>, mut nodes: impl Iterator<Item = Node>, beam: &mut Beam, filter: Filter<'_>) {
        const BATCH: usize = 32;
        let mut batch = Vec::from_iter(nodes.by_ref().take(BATCH));
        while !batch.is_empty() && meter::spend(1) {
            self.measure_all(query, &batch, |found| {
                if beam.reaches(found) && filter(found.node()) {
                    beam.add(found);
                }
            });
            batch.clear();
            batch.extend(nodes.by_ref().take(BATCH));
        }
    }

    /// Finds the nearest linked nodes. It stops early if the meter runs out.
    pub fn walk(&self, query: Code<'_>, width: usize, filter: Filter<'_>) -> Beam {
        self.search_layer(query, &self.descend(query, 0), 0, width, filter)
    }

    /// The nodes at which to enter a layer.
    fn descend(&self, query: Code<'_>, layer: usize) -> Vec<Neighbour> {
        (layer + 1..self.layers.len()).rfold(vec![self.measure(query, ENTRY)], |entries, above| {
            self.search_layer(query, &entries, above, DESCENT_WIDTH, &mut |_| true).into_sorted()
        })
    }

    /// Algorithm 2 of the paper.
    fn search_layer(
        &self,
        query: Code<'_>,
        entries: &[Neighbour],
        layer: usize,
        width: usize,
        filter: Filter<'_>,
    ) -> Beam {
        let end = if planted::is(Bug::WalkFollowsLaterLinks) { NO_NODE } else { self.node_count() };
        let mut visited = vec![0_u64; self.layers[layer].len().div_ceil(64)];
        let mut is_new = |node| {
            let position = self.position(node, layer);
            let before = visited[position / 64];
            visited[position / 64] = before | 1 << (position % 64);
            before >> (position % 64) & 1 == 0
        };
        let mut beam = Beam::new(width);
        let mut frontier = BinaryHeap::with_capacity(4 * width);
        let mut offer = |found: Neighbour, beam: &mut Beam, frontier: &mut BinaryHeap<_>| {
            prefetch(self.links(found.node(), layer));
            frontier.push(Reverse(found));
            if filter(found.node()) {
                beam.add(found);
            }
        };
        for entry in entries.iter().take(width).filter(|entry| is_new(entry.node())) {
            offer(*entry, &mut beam, &mut frontier);
        }
        let mut unvisited = [0; 2 * VectorOptions::DEGREE_MAX];
        while let Some(Reverse(nearest)) = frontier.pop().filter(|it| beam.reaches(it.0)) {
            let mut count = 0;
            for node in self.links(nearest.node(), layer).iter().map(|it| it.load(Acquire)).filter(|it| *it < end) {
                // A branch here would often be mispredicted.
                unvisited[count] = node;
                count += usize::from(is_new(node));
            }
            if !meter::spend(VISIT_STEPS + count * (VISIT_STEPS + query.steps())) {
                break;
            }
            self.measure_all(query, &unvisited[..count], |found| {
                if beam.reaches(found) {
                    offer(found, &mut beam, &mut frontier);
                }
            });
        }
        beam
    }

    /// Links the first unlinked node (algorithm 1).
    pub fn link_next(&self) {
        let node = self.linked_count();
        if node != ENTRY {
            let code = self.code(node);
            let top = self.top_layer(node);
            let mut nearest = self.descend(code, top);
            for layer in (0..=top).rev() {
                nearest =
                    self.search_layer(code, &nearest, layer, self.construction_width, &mut |_| true).into_sorted();
                self.select_links(code, &nearest, &self.links(node, layer)[..self.degree]);
            }
            // Searches may reach it only now that it has links in all its layers.
            for layer in 0..=top {
                let neighbours = self.links(node, layer).iter().map(|link| link.load(Acquire));
                neighbours.take_while(|it| *it != NO_NODE).for_each(|it| self.add_link(it, node, layer));
            }
        }
        let previous = self.linked.swap(node + 1, Release);
        assert_eq!(previous, node, "one job at a time links a graph");
    }

    fn add_link(&self, from: Node, to: Node, layer: usize) {
        let links = self.links(from, layer);
        if let Some(free) = links.iter().find(|link| link.load(Acquire) == NO_NODE) {
            return free.store(to, Release);
        }
        let nodes = Vec::from_iter(links.iter().map(|link| link.load(Acquire)).chain([to]));
        let mut candidates = Vec::with_capacity(nodes.len());
        self.measure_all(self.code(from), &nodes, |found| candidates.push(found));
        candidates.sort_unstable();
        self.select_links(self.code(from), &candidates, links);
    }

    /// Fills a list from sorted candidates. If they do not all fit, it leaves out those that are nearer to a selected one
    /// than to its owner, so that the links point in different directions (algorithm 4).
    fn select_links(&self, owner: Code<'_>, candidates: &[Neighbour], links: &[AtomicU32]) {
        // With this term, inner products compare like distances, for which it is zero. Otherwise the longest vector would cover all.
        let correction = |code: Code<'_>| -code.estimate(code) / 2.0;
        let of_owner = correction(owner);
        let mut selected: Vec<(Node, Code<'_>, f32)> = Vec::with_capacity(links.len());
        for candidate in candidates {
            let code = self.code(candidate.node());
            meter::spend(selected.len() * code.steps() / 2);
            let is_covered = || {
                selected
                    .iter()
                    .any(|(_, other, of_other)| code.estimate(*other) + of_other < candidate.estimate() + of_owner)
            };
            if candidates.len() <= links.len() || !is_covered() {
                selected.push((candidate.node(), code, correction(code)));
            }
            if selected.len() == links.len() {
                break;
            }
        }
        for (at, link) in links.iter().enumerate() {
            link.store(selected.get(at).map_or(NO_NODE, |(node, ..)| *node), Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::codes::Quantizer;
    use super::*;
    use crate::protocol::search::{Definition, FieldType};

    #[test]
    fn i11_a_clone_can_be_walked_while_later_nodes_are_linked() {
        let words = "SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2".split(' ').map(str::as_bytes);
        let FieldType::Vector(options) = Definition::parse(&Vec::from_iter(words)).unwrap().fields[0].kind else {
            panic!("it is a vector field");
        };
        let quantizer = Quantizer::trained(options, std::iter::empty());
        let code_of = |number: f32| quantizer.encode(&number.to_le_bytes());
        let grow = |graph: &mut Hnsw, fraction: f32| {
            for number in 0..256 {
                graph.push(Code(&code_of(number as f32 + fraction)));
                graph.link_next();
            }
        };
        let mut graph = Hnsw::new(options);
        grow(&mut graph, 0.0);
        let old = graph.clone();
        let nearest = |graph: &Hnsw| graph.walk(Code(&code_of(100.4)), 8, &mut |_| true).into_sorted()[0].node();
        assert!(old.is_navigable());
        std::thread::scope(|scope| {
            scope.spawn(|| grow(&mut graph, 0.5));
            (0..100).for_each(|_| assert_eq!(nearest(&old), 100));
        });
        assert_eq!([nearest(&old), nearest(&graph)], [100, 356]);
        assert!(!old.is_navigable());
    }
}
