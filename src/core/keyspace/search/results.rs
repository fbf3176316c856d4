//! A shard's part of a search or an aggregation.

use std::cmp::Ordering;

use super::charge;
use super::distance::Ruler;
use super::evaluate::{Evaluator, FAST_BYTES, paid_values, reads_words};
use super::load::{Column, Loader, Match};
use super::place::Place;
use super::row::Row;
use super::trees::DocumentId;
use super::view::View;
use crate::keyspace::Keyspace;
use crate::keyspace::call::meter;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::search::query::{Clause, Nearest};
use crate::protocol::search::{
    Allowance, Best, Cell, Collector, Hit, Output, Plan, Rank, SearchResult, Statistics, Weigh,
};
use crate::protocol::wire::Wire;

/// With no more candidates than this, `KNN` computes all exact distances.
const EXACT_CANDIDATES_MAX: usize = 5000;
/// Otherwise it computes at least this many, and this many for each neighbour.
const SHORTLIST_MIN: usize = 200;
const SHORTLIST_FACTOR: usize = 10;
/// The dimensions whose codes are compared in one step.
const CODE_DIMENSIONS_PER_STEP: usize = 512;

type OnMatch<'v, 'a> = &'v mut dyn FnMut(Match<'a>, Row<'_>, &mut Allowance) -> SearchResult;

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
    pub statistics: Option<Statistics>,
    pub resp3: bool,
}

impl<'a> Search<'a> {
    pub fn put_part(&self, allowance: &mut Allowance, out: &mut Vec<u8>) -> SearchResult {
        let Plan { query, output, projection, .. } = self.plan;
        let loader = Loader::new(self.keyspace, self.view.definition, projection)?;
        let (total, hits) = match (output, &query.nearest) {
            (_, Some(nearest)) => self.best_hits(nearest.count, Rank::order_by_distance, allowance)?,
            (Output::Hits(page), None) if page.limit == 0 && matches!(query.filter, Clause::All) => {
                (self.view.count(allowance)?.0, Vec::new())
            }
            (Output::Hits(page), None) => {
                self.best_hits(page.offset + page.limit, |one, other| one.order_in(other, page), allowance)?
            }
            (Output::Rows(aggregation), None) => {
                let mut collector = Collector::first_of(aggregation);
                self.visit_matches(allowance, &mut |found, _, allowance| {
                    collector.push(loader.load(&found, allowance)?, allowance)
                })?;
                return collector.put(out, allowance);
            }
        };
        total.put(out);
        let mut content = Vec::new();
        for Ranked { rank, found } in hits {
            content.clear();
            allowance.add(2 * (rank.key.len() + rank.sort.encoded_bytes()))?;
            if !matches!(output, Output::Hits(page) if !page.has_content) {
                let row = loader.load(&found, allowance)?;
                loader.note_read(found.id)?;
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
        order: impl Fn(&Rank<'a>, &Rank<'a>) -> Ordering,
        allowance: &mut Allowance,
    ) -> SearchResult<(u64, Vec<Ranked<'a>>)> {
        let order = |one: &Ranked<'a>, other: &Ranked<'a>| order(&one.rank, &other.rank);
        let source = match &self.plan.output {
            Output::Hits(page) if count > 0 => page.sort.as_ref(),
            _ => None,
        };
        let column = source.map(|source| Column::new(self.keyspace, self.view.definition, source)).transpose()?;
        let mut best = Best::new(count);
        let mut total = 0;
        self.visit_matches(allowance, &mut |found, row, allowance| {
            total += 1;
            let sort = column.as_ref().map_or(Ok(Cell::Missing), |column| column.sort_key(&found, row))?;
            let distance = found.nearest.or_else(|| found.ranges.iter().find_map(|it| *it)).unwrap_or(f32::NAN).into();
            best.push(
                Ranked { rank: Rank { key: found.id.key, sort, score: found.score, distance }, found },
                order,
                allowance,
            )
        })?;
        charge(meter::of_sorting(count.min(total as usize)))?;
        Ok((total, best.into_sorted(&order)))
    }

    fn visit_matches(&self, allowance: &mut Allowance, on_match: OnMatch<'_, 'a>) -> SearchResult {
        let Self { view, plan: Plan { query, .. }, .. } = *self;
        let mut evaluator = Evaluator::new(query, view.definition, self.statistics.as_ref());
        let ruler = query.nearest.as_ref().map(|nearest| Ruler::new(&nearest.probe));
        let matches = std::cell::Cell::new(0);
        let mut visit = |id: DocumentId<'a>, row: Row<'_>, allowance: &mut Allowance| {
            charge(1)?;
            let Some(score) = evaluator.judge(row) else { return Ok(()) };
            let nearest =
                ruler.as_ref().and_then(|ruler| ruler.distance(paid_values(row, ruler.probe.field, FAST_BYTES)));
            if ruler.is_some() && nearest.is_none() {
                return Ok(());
            }
            matches.update(|count| count + 1);
            on_match(Match { id, score, nearest, ranges: evaluator.distances().to_vec() }, row, allowance)
        };
        let candidates = view.candidates(query, allowance)?;
        if let Some(nearest) = &query.nearest
            && let Some(mut estimates) = self.estimates(nearest, candidates.as_deref(), allowance)?
        {
            let wanted = SHORTLIST_MIN.max(SHORTLIST_FACTOR * nearest.count).max(nearest.probe.options.effort);
            let mut rest = &mut estimates[..];
            let mut tried = 0;
            while matches.get() < wanted && !rest.is_empty() {
                // Each round tries as many as all before it, in case the filter passes few.
                let count = wanted.max(tried).min(rest.len());
                rest.select_nth_unstable_by(count - 1, |one, other| one.0.total_cmp(&other.0));
                let (best, others) = rest.split_at_mut(count);
                let places =
                    Vec::from_iter(best.iter().map(|(_, place)| *place).filter(|place| view.is_current(*place)));
                view.visit_current(Some(&places), allowance, &mut visit)?;
                tried += count;
                rest = others;
            }
        } else {
            view.visit_current(candidates.as_deref(), allowance, &mut visit)?;
        }
        view.visit_stale(reads_words(&query.filter), allowance, &mut visit)
    }

    /// The first pass of an approximate search, if it has one.
    fn estimates(
        &self,
        nearest: &Nearest,
        candidates: Option<&[Place]>,
        allowance: &mut Allowance,
    ) -> SearchResult<Option<Vec<(f32, Place)>>> {
        let probe = &nearest.probe;
        let Some(codes) = self.view.trees.codes(probe.field).filter(|_| probe.options.is_approximate) else {
            return Ok(None);
        };
        let count = candidates.map_or(codes.count(), <[Place]>::len);
        if count <= EXACT_CANDIDATES_MAX {
            return Ok(None);
        }
        charge(codes.count() / 4 + count * probe.options.dimensions.div_ceil(CODE_DIMENSIONS_PER_STEP))?;
        allowance.add(count * size_of::<(f32, Place)>())?;
        Ok(codes.estimate(&probe.vector, candidates))
    }
}
