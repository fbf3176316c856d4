//! A shard's part of a search or an aggregation.

use std::cmp::Ordering;

use super::bm25::Bm25;
use super::candidates::{Candidates, Matches, Verdict};
use super::charge;
use super::classic::ClassicScorer;
use super::doc_id::only;
use super::evaluate::{Evaluator, FAST_BYTES, paid_values, reads_words};
use super::execute::expect_steps;
use super::load::{Column, Loader, Match};
use super::retrieval::{Retrieved, retrieve};
use super::row::Row;
use super::trees::DocumentRef;
use super::vectors::{Ruler, Shortlist};
use super::view::{BATCH_ROWS, LOOKUP_STEPS, View};
use crate::keyspace::Keyspace;
use crate::keyspace::call::meter;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::search::query::{Clause, Query};
use crate::protocol::search::{
    Allowance, Cell, Collector, FieldType, Hit, Output, Plan, Rank, Ranking, ResultRow, Scorer, SearchResult, Source,
    Statistics, TopN, Weigh,
};
use crate::protocol::wire::Wire;

/// The default of Redis.
const TANH_DIVISOR: f64 = 4.0;
/// How much of a row is loaded ahead if only a few of its values are read.
const ROW_HEAD_BYTES: usize = 384;
/// The same if its vector is read. The rest is loaded while it is compared.
const VECTOR_HEAD_BYTES: usize = 64;

type OnMatch<'v, 'a> = &'v mut dyn FnMut(Match<'a>, Row<'_>, &mut Allowance) -> SearchResult;

/// What the consumer of the matches needs.
struct Demand {
    reads_rows: bool,
    /// Whether most known matches will only be counted.
    skips_rows: bool,
    /// A match with a lower score is only counted.
    score_min: std::cell::Cell<f64>,
    /// For `KNN`, a farther one is not needed at all.
    distance_max: std::cell::Cell<f32>,
}

impl Demand {
    const fn new(reads_rows: bool) -> Self {
        Self {
            reads_rows,
            skips_rows: false,
            score_min: std::cell::Cell::new(f64::NEG_INFINITY),
            distance_max: std::cell::Cell::new(f32::INFINITY),
        }
    }
}

struct Ranked<'a> {
    rank: Rank<'a>,
    found: Match<'a>,
}

impl Weigh for Ranked<'_> {
    fn heap_bytes(&self) -> usize {
        self.rank.sort.heap_bytes() + size_of_val(&self.found.ranges[..])
    }
}

pub struct Search<'a> {
    pub keyspace: &'a Keyspace,
    pub view: &'a View<'a>,
    pub plan: &'a Plan,
    /// That of the plan, or of its fusion.
    pub query: &'a Query,
    /// `None` unless scores matter.
    pub statistics: Option<&'a Statistics>,
    pub bm25: Option<&'a Bm25>,
    pub resp3: bool,
}

impl<'a> Search<'a> {
    pub fn put_part(&self, allowance: &mut Allowance, out: &mut Vec<u8>) -> SearchResult {
        let Plan { query, output, projection, .. } = self.plan;
        let mut loader = Loader::new(self.keyspace, self.view.definition, projection)?;
        if let Some(fusion) = &self.plan.fusion {
            let by_vector = Self { query: &fusion.vector_query, statistics: None, bm25: None, ..*self };
            for (ranking, count) in fusion.rankings() {
                let search = if ranking == Ranking::Text { self } else { &by_vector };
                let (total, hits) = search.best_hits(count, &|one, other| ranking.order(one, other), allowance)?;
                let mut half = total.encoded();
                self.put_hits(hits, &loader, allowance, &mut half)?;
                half.as_slice().put(out);
            }
            return Ok(());
        }
        let (total, hits) = match (output, &query.nearest) {
            (_, Some(nearest)) => self.best_hits(nearest.count, &Rank::order_by_distance, allowance)?,
            (Output::Hits(page), None) if page.limit == 0 && matches!(query.filter, Clause::All) => {
                (self.view.document_count(allowance)?, Vec::new())
            }
            (Output::Hits(page), None) => {
                self.best_hits(page.offset + page.limit, &|one, other| one.order_in(other, page), allowance)?
            }
            (Output::Rows(aggregation), None) => {
                let mut collector = Collector::first_of(aggregation);
                let is_needed = collector.needed_columns(projection.sources.len());
                loader.defer_all_but(&is_needed);
                let demand = Demand::new(is_needed.contains(&true));
                let mut row = ResultRow::default();
                self.visit_matches(self.retrieve(allowance)?, &demand, allowance, &mut |found, _, allowance| {
                    loader.begin(&found, &mut row, allowance)?;
                    collector.push(&mut row, allowance)
                })?;
                return collector.put(|row, allowance| loader.complete(row, allowance), out, allowance);
            }
        };
        total.put(out);
        self.put_hits(hits, &loader, allowance, out)
    }

    fn put_hits(
        &self,
        hits: Vec<Ranked<'a>>,
        loader: &Loader<'a>,
        allowance: &mut Allowance,
        out: &mut Vec<u8>,
    ) -> SearchResult {
        let Plan { output, projection, .. } = self.plan;
        let mut content = Vec::new();
        for Ranked { rank, found } in hits {
            content.clear();
            allowance.add(2 * (rank.key.len() + rank.sort.encoded_bytes()))?;
            if !matches!(output, Output::Hits(page) if !page.has_content) {
                let mut row = loader.load(&found, allowance)?;
                if let Output::Hits(page) = output
                    && !page.markup.is_empty()
                {
                    allowance.scoped(|allowance| self.mark_up(&page.markup, &found, &mut row, allowance))?;
                }
                loader.note_read(found.document)?;
                let bytes = row.reply_bytes(&projection.names);
                charge(meter::of_bytes(bytes))?;
                allowance.add(2 * bytes)?;
                match output {
                    Output::Hits(_) => row.write(&projection.names, &mut ReplyWriter::new(&mut content, self.resp3)),
                    Output::Rows(_) => row.put(&mut content),
                }
            }
            Hit { rank, content: &content }.put(out);
        }
        Ok(())
    }

    /// The number of matches, and the first `count` of them.
    fn best_hits(
        &self,
        count: usize,
        order: &dyn Fn(&Rank<'a>, &Rank<'a>) -> Ordering,
        allowance: &mut Allowance,
    ) -> SearchResult<(u64, Vec<Ranked<'a>>)> {
        let order = |one: &Ranked<'a>, other: &Ranked<'a>| order(&one.rank, &other.rank);
        let source = match &self.plan.output {
            Output::Hits(page) if count > 0 => page.sort.as_ref(),
            _ => None,
        };
        let column = source.map(|source| Column::new(self.keyspace, self.view.definition, source)).transpose()?;
        let mut best = TopN::new(count);
        let is_by_score = column.is_none() && self.query.nearest.is_none();
        let has_bounds = matches!(self.plan.scorer, Scorer::Bm25 | Scorer::RelativeBm25);
        let skips_rows = is_by_score && (count == 0 || has_bounds && self.query.scores_differ(&self.query.filter));
        let demand = Demand { skips_rows, ..Demand::new(column.is_some()) };
        if is_by_score && count == 0 {
            demand.score_min.set(f64::INFINITY);
        }
        let first_sorted = self.first_sorted(count)?;
        let is_partial = first_sorted.is_some();
        let retrieved = first_sorted.map_or_else(|| self.retrieve(allowance), Ok)?;
        let visited = self.visit_matches(retrieved, &demand, allowance, &mut |found, row, allowance| {
            let sort = column.as_ref().map_or(Ok(Cell::Missing), |column| column.sort_key(&found, row))?;
            let distance = found.nearest.or_else(|| found.ranges.iter().find_map(|it| *it)).unwrap_or(f32::NAN).into();
            let rank = Rank { key: found.document.key, sort, score: found.score, distance };
            best.push(Ranked { rank, found }, order, allowance)?;
            if let Some(distance) = best.bound().and_then(|bound| bound.found.nearest) {
                demand.distance_max.set(distance);
            }
            if is_by_score
                && has_bounds
                && let Some(bound) = best.bound()
            {
                demand.score_min.set(bound.rank.score);
            }
            Ok(())
        })?;
        charge(meter::of_sorting(count.min(visited)))?;
        let total = if is_partial { self.view.document_count(allowance)? } else { visited as u64 };
        Ok((total, best.into_sorted(&order)))
    }

    /// If all documents are sorted by a number: those in the index that may be among the first `count`.
    fn first_sorted(&self, count: usize) -> SearchResult<Option<Retrieved>> {
        let Plan { query, output: Output::Hits(page), .. } = self.plan else { return Ok(None) };
        let (Clause::All, None, Some(Source::Sortable(field))) = (&query.filter, &query.nearest, &page.sort) else {
            return Ok(None);
        };
        if self.view.definition.fields[*field].kind != FieldType::Numeric {
            return Ok(None);
        }
        let first = self.view.first_by_number(*field, page.is_descending, count)?;
        Ok(first.map(|candidates| Retrieved { candidates, lists: Vec::new(), bytes: 0 }))
    }

    fn retrieve(&self, allowance: &mut Allowance) -> SearchResult<Retrieved> {
        retrieve(self.keyspace, self.view, self.query, self.bm25, allowance)
    }

    /// About how many steps the rows of the candidates take.
    fn steps_of_rows(&self, candidates: &Candidates, demand: &Demand) -> usize {
        let vector_steps = self.query.nearest.as_ref().map_or(0, |nearest| nearest.probe.vector.len() / FAST_BYTES);
        let Some(listed) = candidates.as_list() else {
            return candidates.count_among(self.view.trees.row_count(), |_| true) * vector_steps;
        };
        let is_read = |verdict: &Verdict| !demand.skips_rows || verdict.matches != Matches::Yes;
        listed.iter().filter(|(_, verdict)| is_read(verdict)).count() * (LOOKUP_STEPS + vector_steps)
    }

    /// Visits the matches among the candidates and the stale documents. Returns their number, including those that were only counted.
    fn visit_matches(
        &self,
        Retrieved { mut candidates, lists, bytes }: Retrieved,
        demand: &Demand,
        allowance: &mut Allowance,
        on_match: OnMatch<'_, 'a>,
    ) -> SearchResult<usize> {
        let Self { view, query, .. } = *self;
        let mut evaluator = Evaluator::new(query, view.definition, self.bm25, &lists);
        if let Some(nearest) = &query.nearest
            && let Some(shortlist) =
                Shortlist::of(view, &nearest.probe, candidates.as_list().map_or(usize::MAX, <[_]>::len))
        {
            let mut judge = |doc_id| {
                meter::spend(LOOKUP_STEPS)
                    && view
                        .trees
                        .rows_in(only(doc_id))
                        .any(|(it, row)| query.admits(it.key) && evaluator.judge(row, None).is_some())
            };
            candidates = shortlist.nearest(nearest.count, &candidates, &mut judge, allowance)?.unwrap_or(candidates);
        }
        expect_steps(self.keyspace, || Ok(self.steps_of_rows(&candidates, demand)))?;
        let scorer = self.plan.scorer;
        let mut classic = self
            .statistics
            .filter(|_| scorer.is_classic())
            .map(|it| ClassicScorer::new(scorer, it, query, view.definition));
        let ruler = query.nearest.as_ref().map(|nearest| Ruler::new(&nearest.probe));
        let read_bytes = match ruler {
            Some(_) => VECTOR_HEAD_BYTES,
            None if demand.reads_rows || evaluator.needs_rows() => ROW_HEAD_BYTES,
            None => 0,
        };
        let matches = std::cell::Cell::new(0);
        // `indexed` is the same row with its verdict, if it comes from the index.
        let mut visit = |document: DocumentRef<'a>,
                         row: Row<'_>,
                         indexed: Option<(Row<'a>, Matches)>,
                         allowance: &mut Allowance| {
            charge(1)?;
            let score = match indexed {
                _ if !query.admits(document.key) => None,
                Some((_, Matches::Yes)) if !evaluator.needs_rows() && !row.is_rejected() => Some(0.0),
                Some(_) if view.is_unique(document.doc_id) => evaluator.judge(row, Some(document.doc_id)),
                _ => evaluator.judge(row, None),
            };
            let score = match (score, &mut classic) {
                (None, _) => return Ok(()),
                (Some(_), Some(classic)) => classic.score(row, allowance)?,
                (Some(score), None) if scorer == Scorer::SaturatedBm25 => libm::tanh(score / TANH_DIVISOR),
                (Some(score), None) => score,
            };
            let nearest =
                ruler.as_ref().and_then(|ruler| ruler.distance(paid_values(row, ruler.probe.field, FAST_BYTES)));
            if ruler.is_some() && nearest.is_none() {
                return Ok(());
            }
            matches.update(|count| count + 1);
            let ranges = evaluator.distances().to_vec();
            on_match(Match { document, row: indexed.map(|(row, _)| row), score, nearest, ranges }, row, allowance)
        };
        let is_counted = |verdict: Verdict| {
            let is_below = verdict.is_match_below(demand.score_min.get());
            matches.update(|count| count + usize::from(is_below));
            is_below
        };
        view.visit_candidates(&candidates, is_counted, read_bytes, |batch| {
            let mut is_beyond = [false; BATCH_ROWS];
            if let Some((ruler, batch)) = ruler.as_ref().zip(batch.first_chunk())
                && batch.iter().all(|(_, _, it)| *it == Matches::Yes)
            {
                let values = batch.each_ref().map(|(_, row, _)| paid_values(*row, ruler.probe.field, FAST_BYTES));
                is_beyond = ruler.are_beyond(values, demand.distance_max.get());
                charge(1)?;
            }
            let mut wanted = batch.iter().zip(is_beyond).filter(|(_, is_beyond)| !is_beyond);
            wanted.try_for_each(|(&(document, row, it), _)| visit(document, row, Some((row, it)), allowance))
        })?;
        view.visit_stale(
            scorer.is_classic() || reads_words(&query.filter),
            allowance,
            &mut |document, row, allowance| visit(document, row, None, allowance),
        )?;
        allowance.release(bytes);
        Ok(matches.get())
    }
}
