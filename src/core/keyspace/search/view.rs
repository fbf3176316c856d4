//! The rows of the covered slots at one moment: those of an index that are current, and new ones for the stale IDs.

use std::ops::Range;

use super::build::merge_ranges;
use super::candidates::{Candidates, Matches, Verdict};
use super::charge;
use super::doc_id::{DocId, doc_id_of, doc_ids_in, is_wide, only, slot_of};
use super::extract::{Extractor, is_document};
use super::indexes::Index;
use super::postings::Occurrence;
use super::row::{NUMBER_BYTES, Row};
use super::trees::{DocumentRef, Totals, Trees};
use crate::keyspace::collections::cache_lines::prefetch_bytes;
use crate::keyspace::store::Store;
use crate::planted::{self, Bug};
use crate::protocol::internal::coverage::SlotRuns;
use crate::protocol::search::{Allowance, Definition, SearchResult};

/// The cost of finding a row or a record by its ID, and of going on to the next.
pub const LOOKUP_STEPS: usize = 16;
pub const NEXT_STEPS: usize = 2;
/// The bounds on how many postings a walk in the order of a field tries, before it leaves the sorting to a visit of all rows.
const SORTED_VISITS: Range<usize> = 64..32 << 10;

/// Rows are visited so many at a time.
pub const BATCH_ROWS: usize = 8;

pub type CandidateRow<'a> = (DocumentRef<'a>, Row<'a>, Matches);
pub type Visitor<'v, 'a> = &'v mut dyn FnMut(DocumentRef<'a>, Row<'_>, &mut Allowance) -> SearchResult;

pub struct View<'a> {
    pub store: &'a Store,
    pub definition: &'a Definition,
    pub trees: &'a Trees,
    pub covered: &'a SlotRuns,
    /// Sorted, disjoint, and each within one covered slot.
    stale: Vec<Range<DocId>>,
}

impl<'a> View<'a> {
    pub fn of_index(store: &'a Store, index: &'a Index, covered: &'a SlotRuns) -> SearchResult<Self> {
        charge(index.stale_count() * NEXT_STEPS)?;
        let mut stale = Vec::from_iter(index.stale_ranges());
        for slot in store.due_slots(store.search_clock()).filter(|_| !planted::is(Bug::ExpiredKeyMatches)) {
            let now_ms = store.search_time_ms(slot);
            let expiries = store.searched_table(slot).into_iter().flat_map(|table| table.expiries().iter());
            for (_, position) in expiries.take_while(|(at, _)| at.get() <= now_ms) {
                charge(NEXT_STEPS)?;
                stale.push(only(doc_id_of(slot, *position)));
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
        let stale = store.searched_slots().filter(|slot| covered.contains(*slot)).map(doc_ids_in).collect();
        Ok(Self { store, definition, trees: empty, covered, stale })
    }

    pub fn stale_key_count(&self) -> usize {
        self.stale.iter().filter(|range| !is_wide(range)).count()
    }

    pub fn stale_slot_count(&self) -> usize {
        let mut slots =
            Vec::from_iter(self.stale.iter().filter(|range| is_wide(range)).map(|range| slot_of(range.start)));
        slots.dedup();
        slots.len()
    }

    /// Whether the index's rows at an ID count (I7).
    #[inline]
    pub fn is_current(&self, doc_id: DocId) -> bool {
        let next_stale = self.stale.get(self.stale.partition_point(|range| range.end <= doc_id));
        next_stale.is_none_or(|range| doc_id < range.start)
            && (self.covered.contains(slot_of(doc_id)) || planted::is(Bug::UncoveredRowsCount))
    }

    /// Returns a faster [`Self::is_current`] for IDs that ascend.
    #[inline]
    pub fn current_filter(&self) -> impl FnMut(DocId) -> bool {
        let mut current_until = 0;
        move |doc_id| {
            if doc_id >= current_until && self.is_current(doc_id) {
                let next_stale = self.stale.get(self.stale.partition_point(|range| range.end <= doc_id));
                let covered_until = doc_ids_in(self.covered.end_of_run(slot_of(doc_id)).unwrap_or(slot_of(doc_id))).end;
                current_until = next_stale.map_or(covered_until, |range| range.start.min(covered_until));
            }
            doc_id < current_until
        }
    }

    /// Whether the postings at an ID are those of one row (I9).
    #[inline]
    pub fn is_unique(&self, doc_id: DocId) -> bool {
        !self.trees.is_shared(doc_id) || planted::is(Bug::SharedIdsTrusted)
    }

    /// Whether a posting proves that the document at its ID has the term.
    #[inline]
    pub fn proof_of(&self, occurrence: &Occurrence) -> Matches {
        if self.is_unique(occurrence.doc_id) && !occurrence.is_cut { Matches::Yes } else { Matches::Maybe }
    }

    /// The ranks of the index's rows that count.
    fn current_ranks(&self) -> SearchResult<Vec<Range<usize>>> {
        charge(2 * LOOKUP_STEPS * self.range_count())?;
        Ok(self.current_ranges().into_iter().map(|it| self.trees.rank(it.start)..self.trees.rank(it.end)).collect())
    }

    /// An upper bound on the number of [`Self::current_ranges`].
    pub fn range_count(&self) -> usize {
        self.stale.len() + self.covered.runs().len()
    }

    /// The IDs that are covered and not stale.
    pub fn current_ranges(&self) -> Vec<Range<DocId>> {
        let mut ranges = Vec::new();
        let mut add = |start: DocId, end: DocId| {
            if start < end {
                ranges.push(start..end);
            }
        };
        let mut stale = self.stale.iter().peekable();
        for (first, last) in self.covered.runs() {
            let mut start = doc_ids_in(*first).start;
            let end = doc_ids_in(*last).end;
            while let Some(range) = stale.next_if(|range| range.start < end) {
                add(start, range.start);
                start = range.end;
            }
            add(start, end);
        }
        ranges
    }

    /// Candidates that include the first `count` current rows in the order of a numeric field, and their ties. Returns `None` if rows
    /// without a value are among those, or if it is faster to visit all.
    pub fn first_by_number(&self, field: usize, is_descending: bool, count: usize) -> SearchResult<Option<Candidates>> {
        let visits_max = (self.trees.row_count() / 16).clamp(SORTED_VISITS.start, SORTED_VISITS.end);
        if count > visits_max {
            return Ok(None);
        }
        let mut postings = self.trees.postings().by_number(field);
        let mut doc_ids = Vec::new();
        let mut last = None;
        for _ in 0..visits_max {
            let next = if is_descending { postings.next_back() } else { postings.next() };
            if doc_ids.len() >= count && next.map(|(value, _)| value) != last.map(|(value, _)| value) {
                return Ok(Some(Candidates::unscored(doc_ids, Matches::Yes)));
            }
            let Some((value, doc_id)) = next else { break };
            charge(LOOKUP_STEPS)?;
            // A document sorts by the first of its values.
            let sorts_here = |(_, row): (_, Row<'_>)| row.values(field).first_chunk::<NUMBER_BYTES>() == Some(&value);
            if last != next && self.is_current(doc_id) && self.trees.rows_in(only(doc_id)).any(sorts_here) {
                doc_ids.push(doc_id);
            }
            last = next;
        }
        Ok(None)
    }

    /// Visits the current rows of the candidates, except the matches that `is_counted` takes without them. `read_bytes` is how much of the
    /// row of a known match will be read.
    #[inline]
    pub fn visit_candidates(
        &self,
        candidates: &Candidates,
        mut is_counted: impl FnMut(Verdict) -> bool,
        read_bytes: usize,
        mut visit: impl FnMut(&[CandidateRow<'a>]) -> SearchResult,
    ) -> SearchResult {
        if let Some(listed) = candidates.as_list() {
            let mut is_current = self.current_filter();
            // A verdict at a shared ID may stand for several matches.
            let wanted = listed
                .iter()
                .filter(|(doc_id, it)| is_current(*doc_id) && !(self.is_unique(*doc_id) && is_counted(*it)));
            let rows = self.trees.rows_at(wanted.map(|(doc_id, verdict)| (*doc_id, verdict.matches)));
            return visit_rows(rows, read_bytes, |batch| {
                charge(batch.len() * LOOKUP_STEPS).and_then(|()| visit(batch))
            });
        }
        let ranks = self.current_ranks()?;
        charge(ranks.iter().map(|range| range.len() * NEXT_STEPS).sum())?;
        let mut verdict_of = candidates.cursor();
        let rows = ranks.into_iter().flat_map(|range| self.trees.rows(range)).filter_map(|(document, row)| {
            let verdict = verdict_of(document.doc_id);
            let is_wanted = verdict.matches != Matches::No && !row.is_rejected() && !is_counted(verdict);
            is_wanted.then_some((document, row, verdict.matches))
        });
        visit_rows(rows, read_bytes, visit)
    }

    /// Visits the index's current rows at some IDs, or all that are not rejected.
    pub fn visit_current(
        &self,
        doc_ids: Option<&[DocId]>,
        allowance: &mut Allowance,
        visit: Visitor<'_, 'a>,
    ) -> SearchResult {
        let visit = |batch: &[CandidateRow<'a>]| {
            batch.iter().try_for_each(|(document, row, _)| visit(*document, *row, allowance))
        };
        let Some(doc_ids) = doc_ids else {
            return self.visit_candidates(
                &Candidates::all(Verdict::unscored(Matches::Maybe)),
                |_| false,
                usize::MAX,
                visit,
            );
        };
        charge(doc_ids.len() * LOOKUP_STEPS)?;
        let rows = doc_ids.iter().flat_map(|doc_id| self.trees.rows_in(only(*doc_id)));
        visit_rows(rows.map(|(document, row)| (document, row, Matches::Maybe)), usize::MAX, visit)
    }

    /// Extracts and visits the rows of the stale IDs.
    pub fn visit_stale(&self, reads_words: bool, allowance: &mut Allowance, visit: Visitor<'_, 'a>) -> SearchResult {
        if self.stale.is_empty() {
            return Ok(());
        }
        charge(self.stale.len() * LOOKUP_STEPS)?;
        let mut extractor = Extractor::new(self.definition, reads_words)?;
        for range in &self.stale {
            let now_ms = self.store.search_time_ms(slot_of(range.start));
            for (doc_id, record) in self.store.records_in(range.clone()) {
                charge(NEXT_STEPS)?;
                if is_document(self.definition, record) && !record.is_expired(now_ms) {
                    let row = extractor.extract(record, now_ms, allowance)?;
                    visit(DocumentRef { doc_id, key: record.key() }, row, allowance)?;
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

    pub fn document_count(&self, allowance: &mut Allowance) -> SearchResult<u64> {
        let mut count = self.current_totals()?.documents;
        self.visit_stale(false, allowance, &mut |_, row, _| {
            count += u64::from(!row.is_rejected());
            Ok(())
        })?;
        Ok(count)
    }
}

/// Long rows are scattered over the heap, so the next batch is loaded while one is judged.
#[inline]
fn visit_rows<'a>(
    mut rows: impl Iterator<Item = CandidateRow<'a>>,
    read_bytes: usize,
    mut visit: impl FnMut(&[CandidateRow<'a>]) -> SearchResult,
) -> SearchResult {
    let mut batches = [[(DocumentRef { doc_id: 0, key: &[] }, Row(&[]), Matches::No); BATCH_ROWS]; 2];
    let [mut loaded, mut loading] = batches.each_mut();
    let mut loaded_count = 0;
    let mut count = 0;
    rows.try_for_each(|next @ (_, row, matches)| -> SearchResult {
        prefetch_bytes(if matches == Matches::Yes { &row.0[..row.0.len().min(read_bytes)] } else { row.0 });
        loading[count] = next;
        count += 1;
        if count == BATCH_ROWS {
            visit(&loaded[..loaded_count])?;
            std::mem::swap(&mut loaded, &mut loading);
            loaded_count = std::mem::take(&mut count);
        }
        Ok(())
    })?;
    visit(&loaded[..loaded_count])?;
    visit(&loading[..count])
}
