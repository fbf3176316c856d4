//! Proposes the indexed documents whose exact distances are worth computing.
//!
//! It collects the nearest nodes by their estimates, and keeps those that may be among the wanted ones, given the errors
//! of the estimates. If that is nearly all of them, it repeats with a wider beam. So data that 8 bits cannot tell apart
//! costs time instead of recall.
//!
//! With a filter, a walk passes through nodes that do not match. The candidates' codes are scanned instead if there are
//! few of them, if the walk does not fill its beam, or once it has cost as much as that scan.

use std::collections::BTreeSet;

use super::GraphThresholds;
use super::codes::Code;
use super::graph::Graph;
use super::hnsw::{Beam, Neighbour, Node};
use crate::keyspace::call::meter;
use crate::keyspace::search::candidates::{Candidates, Lookup, Matches, Verdict};
use crate::keyspace::search::charge;
use crate::keyspace::search::doc_id::DocId;
use crate::keyspace::search::view::View;
use crate::planted::{self, Bug};
use crate::protocol::search::query::Probe;
use crate::protocol::search::{Allowance, SearchResult};

/// If fewer than one in so many nodes are candidates, a walk would mostly pass through others.
const WALKED_ONE_IN: usize = 10;
/// By these factors the beam widens after a walk and after a scan, whose cost hardly depends on it.
const WALK_GROWTH: usize = 2;
const SCAN_GROWTH: usize = 16;
/// What walks may cost in addition to a scan.
const SPARE_STEPS: usize = 1000;
/// The memory for each node of a beam, and for each document of a shortlist.
const LISTED_BYTES: usize = 64;

#[derive(Clone, Copy)]
enum Goal {
    /// So many documents.
    Nearest(usize),
    /// All up to this distance.
    Within(f32),
}

/// Decides by the rows whether a document matches, if its postings cannot.
type Judge<'a> = &'a mut dyn FnMut(DocId) -> bool;

pub struct Shortlist<'a> {
    view: &'a View<'a>,
    probe: &'a Probe,
    graph: &'a Graph,
    thresholds: GraphThresholds,
    query: Vec<u8>,
}

impl<'a> Shortlist<'a> {
    /// `None` if a search among so many candidates is exact.
    pub fn of(view: &'a View<'a>, probe: &'a Probe, candidates_max: usize) -> Option<Self> {
        let (graph, thresholds) = view.trees.vector_indexes().iter().find(|it| it.field() == probe.field)?.current()?;
        if !probe.options.is_approximate || candidates_max.min(graph.owners().vector_count()) <= thresholds.exact_max {
            return None;
        }
        meter::spend(probe.options.dimensions / 2);
        let query = graph.quantizer().encode(&probe.vector);
        Code(&query).is_finite().then_some(Self { view, probe, graph, thresholds, query })
    }

    /// Narrows candidates to those that may be the nearest matches. Returns `None` if all should be ranked.
    pub fn nearest(
        &self,
        count: usize,
        candidates: &Candidates,
        judge: Judge<'_>,
        allowance: &mut Allowance,
    ) -> SearchResult<Option<Candidates>> {
        self.find(Goal::Nearest(count), candidates, judge, allowance)
    }

    /// The documents that may be within a radius. Returns `None` if those are too many.
    pub fn within(&self, radius: f32, allowance: &mut Allowance) -> SearchResult<Option<Candidates>> {
        self.find(Goal::Within(radius), &Candidates::all(Verdict::unscored(Matches::Yes)), &mut |_| true, allowance)
    }

    fn find(
        &self,
        goal: Goal,
        candidates: &Candidates,
        judge: Judge<'_>,
        allowance: &mut Allowance,
    ) -> SearchResult<Option<Candidates>> {
        charge(candidates.listed_count() / 4)?;
        let owners = self.graph.owners();
        let nodes = self.graph.hnsw().node_count() as usize;
        let count = candidates.count_among(self.view.trees.row_count(), self.view.current_filter());
        if count <= self.thresholds.exact_max {
            return Ok(None);
        }
        // A document may have no vector, or several.
        let count = count.max(count * owners.vector_count() / self.view.trees.row_count());
        let count = count.min(owners.live_count() as usize);
        let verdicts = &candidates.lookup();
        let matches: Judge<'_> = &mut |doc_id| {
            let verdict = verdicts.matches(doc_id);
            meter::spend(1)
                && verdict != Matches::No
                && (self.view.is_current(doc_id) || planted::is(Bug::StaleNodesCount))
                && (verdict == Matches::Yes && self.view.is_unique(doc_id) || judge(doc_id))
        };
        let scan_steps = nodes / 4 + count * Code(&self.query).steps();
        let mut walk_steps = if count < nodes / WALKED_ONE_IN { 0 } else { (scan_steps + SPARE_STEPS) as u64 };
        let wanted = if let Goal::Nearest(count) = goal { count } else { 0 };
        let mut width = self.thresholds.width_min.max(2 * wanted).max(self.probe.options.effort);
        while width < count {
            allowance.borrow(width * LISTED_BYTES + count * size_of::<Node>())?;
            let (walked, steps) = meter::metered(walk_steps, || self.walk(width, matches));
            let walked = walked.filter(|_| steps <= walk_steps);
            walk_steps = if walked.is_some() { walk_steps - steps } else { 0 };
            let growth = if walked.is_some() { WALK_GROWTH } else { SCAN_GROWTH };
            let beam = match walked {
                Some(beam) => beam,
                None => charge(scan_steps).map(|()| self.scan(width, verdicts, matches))?,
            };
            charge(meter::of_sorting(width))?;
            let has_all = !beam.is_full();
            let kept = self.keep(goal, beam.into_sorted(), matches);
            if has_all || kept.len() <= width * 3 / 4 {
                return self.documents_of(&kept, verdicts, allowance).map(Some);
            }
            width *= growth;
        }
        Ok(None)
    }

    /// Walks the linked nodes, and scans the others. Returns `None` unless the walk has filled the beam.
    fn walk(&self, width: usize, matches: Judge<'_>) -> Option<Beam> {
        let hnsw = self.graph.hnsw();
        let query = Code(&self.query);
        let unlinked = hnsw.linked_count()..hnsw.node_count();
        if !hnsw.is_navigable() || !meter::spend(1 + unlinked.len() * query.steps()) {
            return None;
        }
        let mut filter = |node| self.graph.owners().any(node, &mut *matches);
        let mut beam =
            Some(hnsw.walk(query, width, &mut |it| it < unlinked.start && filter(it))).filter(Beam::is_full)?;
        if !planted::is(Bug::UnlinkedNodesSkipped) {
            hnsw.scan(query, unlinked, &mut beam, &mut filter);
        }
        Some(beam)
    }

    fn scan(&self, width: usize, verdicts: &Lookup<'_>, matches: Judge<'_>) -> Beam {
        let hnsw = self.graph.hnsw();
        let owners = self.graph.owners();
        let nodes = (0..hnsw.node_count()).filter(|node| owners.any(*node, |doc_id| verdicts.may_match(doc_id)));
        let mut beam = Beam::new(width);
        hnsw.scan(Code(&self.query), nodes, &mut beam, &mut |node| owners.any(node, &mut *matches));
        beam
    }

    /// Those of the nearest nodes that may meet the goal.
    fn keep(&self, goal: Goal, mut nearest: Vec<Neighbour>, matches: Judge<'_>) -> Vec<Neighbour> {
        let quantizer = self.graph.quantizer();
        let error_of =
            |it: &Neighbour| quantizer.error_max(it.estimate(), Code(&self.query), self.graph.hnsw().code(it.node()));
        let estimate_max = match goal {
            Goal::Within(radius) => quantizer.estimate_at(radius),
            Goal::Nearest(count) => {
                let mut documents = BTreeSet::new();
                // Of two documents with one ID, the one that matches may not be the one with this vector.
                let mut is_last = |doc_id| {
                    self.view.is_unique(doc_id)
                        && matches(doc_id)
                        && documents.insert(doc_id)
                        && documents.len() >= count
                };
                let last = nearest.iter().position(|it| self.graph.owners().any(it.node(), &mut is_last));
                let upper_bounds = nearest.iter().map(|it| it.estimate() + error_of(it));
                last.and_then(|last| upper_bounds.take(last + 1).reduce(f32::max)).unwrap_or(f32::INFINITY)
            }
        };
        nearest.retain(|it| it.estimate() - error_of(it) <= estimate_max);
        nearest
    }

    fn documents_of(
        &self,
        nodes: &[Neighbour],
        verdicts: &Lookup<'_>,
        allowance: &mut Allowance,
    ) -> SearchResult<Candidates> {
        let mut doc_ids = Vec::new();
        for found in nodes {
            self.graph.owners().any(found.node(), |doc_id| {
                doc_ids.extend(verdicts.may_match(doc_id).then_some(doc_id));
                allowance.borrow(doc_ids.len() * LISTED_BYTES).is_err() || !meter::spend(1)
            });
        }
        allowance.add(doc_ids.len() * LISTED_BYTES)?;
        charge(meter::of_sorting(doc_ids.len()))?;
        Ok(Candidates::unscored(doc_ids, Matches::Maybe))
    }
}
