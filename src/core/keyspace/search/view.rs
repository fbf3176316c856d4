//! The rows of the covered slots at one moment: those of an index that are current, and new ones for the stale places.

use std::ops::Range;

use super::build::merge_ranges;
use super::charge;
use super::extract::{Extractor, is_document};
use super::indexes::Index;
use super::place::{Place, is_wide, only, place_of, places_in, slot_of};
use super::postings::{Span, count_in};
use super::row::Row;
use super::trees::{DocumentId, Totals, Trees};
use crate::keyspace::collections::cache_lines::prefetch_bytes;
use crate::keyspace::store::Store;
use crate::planted::{self, Bug};
use crate::protocol::internal::coverage::SlotRuns;
use crate::protocol::search::query::Query;
use crate::protocol::search::{Allowance, Definition, SearchResult};

/// The cost of finding a row or a record by its place, and of going on to the next.
pub const LOOKUP_STEPS: usize = 16;
pub const NEXT_STEPS: usize = 2;

pub type Visitor<'v, 'a> = &'v mut dyn FnMut(DocumentId<'a>, Row<'_>, &mut Allowance) -> SearchResult;

pub struct View<'a> {
    pub store: &'a Store,
    pub definition: &'a Definition,
    pub trees: &'a Trees,
    covered: &'a SlotRuns,
    /// Sorted, disjoint, and each within one covered slot.
    stale: Vec<Range<Place>>,
}

impl<'a> View<'a> {
    pub fn of_index(store: &'a Store, index: &'a Index, covered: &'a SlotRuns) -> SearchResult<Self> {
        charge(index.stale_count() * NEXT_STEPS)?;
        let mut stale = Vec::from_iter(index.stale_ranges());
        for slot in store.due_slots(store.log_time()).filter(|_| !planted::is(Bug::ExpiredKeyMatches)) {
            let now_ms = store.search_time_ms(slot);
            let expiries = store.searched_table(slot).into_iter().flat_map(|table| table.expiries().iter());
            for (_, position) in expiries.take_while(|(at, _)| at.get() <= now_ms) {
                charge(NEXT_STEPS)?;
                stale.push(only(place_of(slot, *position)));
            }
        }
        stale.retain(|range| covered.contains(slot_of(range.start)));
        merge_ranges(&mut stale);
        Ok(Self { store, definition: &index.definition, trees: &index.trees, covered, stale })
    }

    /// A view in which everything is stale.
    pub fn of_scan(
        store: &'a Store,
        definition: &'a Definition,
        empty: &'a Trees,
        covered: &'a SlotRuns,
    ) -> SearchResult<Self> {
        charge(store.occupied().len() * LOOKUP_STEPS)?;
        let stale = store.searched_slots().filter(|slot| covered.contains(*slot)).map(places_in).collect();
        Ok(Self { store, definition, trees: empty, covered, stale })
    }

    pub fn stale_slot_count(&self) -> usize {
        let mut slots =
            Vec::from_iter(self.stale.iter().filter(|range| is_wide(range)).map(|range| slot_of(range.start)));
        slots.dedup();
        slots.len()
    }

    /// Whether the index's rows at a place count (I7).
    #[inline]
    pub fn is_current(&self, place: Place) -> bool {
        let next_stale = self.stale.get(self.stale.partition_point(|range| range.end <= place));
        next_stale.is_none_or(|range| place < range.start)
            && (self.covered.contains(slot_of(place)) || planted::is(Bug::UncoveredRowsCount))
    }

    /// The ranks of the index's rows that count.
    fn current_ranks(&self) -> SearchResult<Vec<Range<usize>>> {
        charge(2 * LOOKUP_STEPS * (self.stale.len() + self.covered.runs().len()))?;
        let mut ranks = Vec::new();
        let mut add = |start: Place, end: Place| {
            if start < end {
                ranks.push(self.trees.rank(start)..self.trees.rank(end));
            }
        };
        let mut stale = self.stale.iter().peekable();
        for (first, last) in self.covered.runs() {
            let mut start = places_in(*first).start;
            let end = places_in(*last).end;
            while let Some(range) = stale.next_if(|range| range.start < end) {
                add(start, range.start);
                start = range.end;
            }
            add(start, end);
        }
        Ok(ranks)
    }

    /// The current places in some postings, in order.
    pub fn places(&self, spans: &[Span], allowance: &mut Allowance) -> SearchResult<Vec<Place>> {
        charge(count_in(spans))?;
        allowance.borrow(2 * size_of::<Place>() * count_in(spans))?;
        let mut places = self.trees.postings().places(spans);
        places.retain(|place| self.is_current(*place));
        Ok(places)
    }

    /// The current places that may match, or `None` if it is faster to try all.
    pub fn candidates(&self, query: &Query, allowance: &mut Allowance) -> SearchResult<Option<Vec<Place>>> {
        let spans = self.trees.postings().propose(&query.filter, query, self.definition);
        spans
            .filter(|spans| count_in(spans) <= self.trees.row_count() / 3)
            .map(|spans| self.places(&spans, allowance))
            .transpose()
    }

    /// Visits the index's current rows at some places, or all of them.
    pub fn visit_current(
        &self,
        places: Option<&[Place]>,
        allowance: &mut Allowance,
        visit: Visitor<'_, 'a>,
    ) -> SearchResult {
        if let Some(places) = places {
            charge(places.len() * LOOKUP_STEPS)?;
            return visit_rows(places.iter().flat_map(|place| self.trees.rows_in(only(*place))), allowance, visit);
        }
        let ranks = self.current_ranks()?;
        charge(ranks.iter().map(|range| range.len() * NEXT_STEPS).sum())?;
        ranks.into_iter().try_for_each(|range| visit_rows(self.trees.rows(range), allowance, visit))
    }

    /// Extracts and visits the rows of the stale places.
    pub fn visit_stale(&self, reads_words: bool, allowance: &mut Allowance, visit: Visitor<'_, 'a>) -> SearchResult {
        if self.stale.is_empty() {
            return Ok(());
        }
        charge(self.stale.len() * LOOKUP_STEPS)?;
        let mut extractor = Extractor::new(self.definition, reads_words)?;
        for range in &self.stale {
            let now_ms = self.store.search_time_ms(slot_of(range.start));
            for (place, record) in self.store.records_in(range.clone()) {
                charge(NEXT_STEPS)?;
                if is_document(self.definition, record) && !record.is_expired(now_ms) {
                    let row = extractor.extract(record, now_ms, allowance)?;
                    visit(DocumentId { place, key: record.key.as_bytes() }, row, allowance)?;
                }
            }
        }
        Ok(())
    }

    /// The totals of the index's current rows. It visits either them or the others, whichever are fewer.
    pub fn current_totals(&self) -> SearchResult<Totals> {
        let ranks = self.current_ranks()?;
        let all = self.trees.row_count();
        let current: usize = ranks.iter().map(Range::len).sum();
        charge(current.min(all - current) * (NEXT_STEPS + self.definition.fields.len() / 4))?;
        if current <= all / 2 {
            let mut totals = Totals::new(self.definition);
            ranks
                .into_iter()
                .flat_map(|range| self.trees.rows(range))
                .for_each(|(_, row)| totals.add(row, self.definition));
            return Ok(totals);
        }
        let mut totals = self.trees.totals().clone();
        let mut start = 0;
        for range in ranks.into_iter().chain(std::iter::once(all..all)) {
            self.trees.rows(start..range.start).for_each(|(_, row)| totals.remove(row, self.definition));
            start = range.end;
        }
        Ok(totals)
    }

    /// The numbers of documents, and of rejected ones.
    pub fn count(&self, allowance: &mut Allowance) -> SearchResult<(u64, u64)> {
        let mut totals = self.current_totals()?;
        self.visit_stale(false, allowance, &mut |_, row, _| {
            totals.add(row, self.definition);
            Ok(())
        })?;
        Ok((totals.documents, totals.rejected))
    }
}

/// Long rows are scattered over the heap, so the next is loaded while one is judged.
fn visit_rows<'a>(
    rows: impl Iterator<Item = (DocumentId<'a>, Row<'a>)>,
    allowance: &mut Allowance,
    visit: Visitor<'_, 'a>,
) -> SearchResult {
    let mut rows = rows.peekable();
    while let Some((id, row)) = rows.next() {
        if let Some((_, next)) = rows.peek() {
            prefetch_bytes(next.0);
        }
        visit(id, row, allowance)?;
    }
    Ok(())
}
