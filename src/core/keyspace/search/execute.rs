//! Runs the [task](Task) that a proxy has sent, within the limits on its work and its memory.

use std::collections::BTreeSet;

use super::bm25::Bm25;
use super::charge;
use super::doc_id::doc_ids_in;
use super::evaluate::paid_values;
use super::extract::{Extractor, is_document};
use super::results::Search;
use super::retrieval::POSTING_BYTES;
use super::row::{Row, terms};
use super::statistics::statistics;
use super::trees::Trees;
use super::view::{LOOKUP_STEPS, NEXT_STEPS, View};
use crate::keyspace::Keyspace;
use crate::keyspace::call::meter;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::script::registry_slot;
use crate::protocol::search::{
    Allowance, Definition, Envelope, Plan, RESULT_BYTES_MAX, STEPS_MAX, SearchResult, Statistics, Task, errors,
    query_bytes, text,
};
use crate::protocol::wire::Wire;
use crate::topology::LogIndex;

/// A batch of `DD` ends at this many bytes of keys, or with the slot in which it has looked at this many keys.
const BATCH_BYTES_MAX: usize = 16 << 10;
const BATCH_VISITS_MAX: usize = 20_000;
/// The cost of parsing a query, most of which is for stemming its words.
const QUERY_BYTE_STEPS: usize = 32;

/// Whether a command is one of search, or would be in Redis.
pub fn is_search(args: Args<'_>) -> bool {
    args.name().get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"ft."))
}

fn envelope_of(args: Args<'_>) -> Option<Envelope<'_>> {
    Envelope::decoded(args.get(args.len() - 1)).filter(|_| args.len() > 2)
}

/// The last transaction that may have changed a document of a search.
pub fn last_transaction_of(keyspace: &Keyspace, args: Args<'_>) -> LogIndex {
    let index = envelope_of(args).and_then(|envelope| keyspace.indexes.find(envelope.definition));
    index.map_or_else(|| keyspace.last_transactions.any(), |index| index.last_transaction)
}

/// Runs work that must not take more steps. What it returns after it was cut short is void.
fn within(steps_max: u64, work: impl FnOnce() -> SearchResult) -> SearchResult {
    let (result, steps) = meter::metered(steps_max, work);
    if steps > steps_max { Err(errors::TIMEOUT.into()) } else { super::SearchStop::check().and(result) }
}

/// Ends a search on an engine's thread at once, if it expects work for which it would start again on a fork anyway.
pub(super) fn expect_steps(keyspace: &Keyspace, steps: impl FnOnce() -> SearchResult<usize>) -> SearchResult {
    let work = &keyspace.scripts.work;
    if keyspace.steps_in_place().is_none() || steps()? as u64 <= work.get().slow_steps() {
        return Ok(());
    }
    work.update(|work| work.after(u64::MAX));
    Err(errors::TIMEOUT.into())
}

impl Keyspace {
    /// Gives a fork the index that a search needs, as of the same moment (I5).
    pub(in crate::keyspace) fn lend_index(&self, args: Args<'_>, fork: &mut Self) {
        if is_search(args)
            && let Some(envelope) = envelope_of(args)
        {
            fork.indexes = self.indexes.copy_of(envelope.definition);
        }
    }

    /// Appends the reply of the covered slots.
    pub(in crate::keyspace) fn search(&self, covered: &SlotRuns, args: Args<'_>, resp3: bool, out: &mut Vec<u8>) {
        let start = out.len();
        // A part counts twice, because it is copied to its connection.
        let mut allowance = Allowance::new(2 * RESULT_BYTES_MAX).reporting_to(meter::try_hold, meter::spend);
        let done = meter::holding(self.read_limit, || {
            Ok(within(STEPS_MAX, || self.put_part(covered, args, resp3, &mut allowance, out))?)
        });
        let length = out.len() - start;
        match done {
            Ok(()) => {
                let mut reply = ReplyWriter::new(out, resp3);
                reply.insert(start, |reply| reply.bulk_head(length));
                reply.raw(b"\r\n");
            }
            Err(error) => {
                out.truncate(start);
                error.write(&mut ReplyWriter::new(out, resp3));
            }
        }
    }

    fn put_part(
        &self,
        covered: &SlotRuns,
        args: Args<'_>,
        resp3: bool,
        allowance: &mut Allowance,
        out: &mut Vec<u8>,
    ) -> SearchResult {
        let Envelope { task, definition: canonical } = envelope_of(args).ok_or(errors::MALFORMED)?;
        charge(args.bytes().len() / 2)?;
        if self.is_tiered() {
            return Err(errors::NEEDS_MEMORY.into());
        }
        if covered.contains(registry_slot()) && self.stored_definition(args.get(1)) != Some(canonical) {
            return Err(errors::OUTDATED.into());
        }
        let index = self.indexes.find(canonical);
        let definition = match index {
            Some(index) => &*index.definition,
            None => &Definition::decode(canonical)?,
        };
        if task == Task::Keys {
            return self.put_keys(definition, covered, allowance, out);
        }
        let empty;
        let view = &match index {
            Some(index) => View::of_index(self, index, covered)?,
            None => {
                empty = Trees::new(definition);
                View::of_scan(self, definition, &empty, covered)?
            }
        };
        let plan = || {
            charge(query_bytes(args) * QUERY_BYTE_STEPS)?;
            Plan::of_command(args.name(), &Vec::from_iter(args.from(2).take(args.len() - 3)), definition)
        };
        match task {
            Task::Statistics { .. } => {
                let plan = plan()?;
                within(plan.steps_max, || {
                    statistics(view, &plan.query, self.postings_max(), allowance).map(|it| it.put(out))
                })
            }
            Task::Results { statistics, .. } => {
                let plan = &plan()?;
                let statistics = Statistics::decoded(statistics);
                let statistics = statistics.as_ref();
                let bm25 =
                    statistics.filter(|_| !plan.scorer.is_classic()).map(|it| Bm25::new(it, &plan.query, definition));
                let search =
                    Search { keyspace: self, view, plan, query: &plan.query, statistics, bm25: bm25.as_ref(), resp3 };
                within(plan.steps_max, || search.put_part(allowance, out))
            }
            Task::Tags { field } => put_tags(view, field as usize, allowance, out),
            Task::Health => self.put_counts(view, index, allowance, out),
            Task::Keys => unreachable!("it needs no view"),
        }
    }

    /// How many postings a search may hold. They get a quarter of its memory, and beyond that it reads rows instead.
    pub(super) fn postings_max(&self) -> usize {
        self.search_bytes_max() / 4 / POSTING_BYTES
    }

    pub(super) fn search_bytes_max(&self) -> usize {
        let limit_bytes = if self.read_limit.is_set() { self.read_limit.0 as usize } else { usize::MAX };
        limit_bytes.min(2 * RESULT_BYTES_MAX)
    }

    fn put_keys(
        &self,
        definition: &Definition,
        covered: &SlotRuns,
        allowance: &mut Allowance,
        out: &mut Vec<u8>,
    ) -> SearchResult {
        let mut extractor = Extractor::new(definition, false)?;
        let mut keys = Vec::new();
        let mut visits = 0;
        let mut finished = SlotRuns::default();
        'slots: for slot in covered.slots() {
            let now_ms = self.search_time_ms(slot);
            for (_, record) in self.records_in(doc_ids_in(slot)) {
                // The next batch passes over the slot's other keys again. So batches grow with those, and the work stays linear.
                if keys.len() >= BATCH_BYTES_MAX + visits {
                    break 'slots;
                }
                charge(NEXT_STEPS)?;
                visits += 1;
                if is_document(definition, record)
                    && !record.is_expired(now_ms)
                    && !extractor.extract(record, now_ms, allowance)?.is_rejected()
                {
                    record.key().put(&mut keys);
                }
            }
            finished.push(0..slot.index() + 1);
            if visits >= BATCH_VISITS_MAX {
                break;
            }
        }
        coverage::put(out, &covered.without(&finished));
        out.append(&mut keys);
        Ok(())
    }
}

fn put_tags(view: &View<'_>, field: usize, allowance: &mut Allowance, out: &mut Vec<u8>) -> SearchResult {
    let mut tags = BTreeSet::new();
    let mut add = |tag: &[u8], allowance: &mut Allowance| -> SearchResult {
        if !tags.contains(tag) {
            charge(LOOKUP_STEPS)?;
            allowance.add(3 * (size_of::<Vec<u8>>() + tag.len()))?;
            tags.insert(tag.to_vec());
        }
        Ok(())
    };
    let postings = view.trees.postings();
    let mut has_cut_tags = false;
    let mut cursor = postings.of_prefix(field, b"").map(|all| postings.terms(&all));
    while let Some(cursor) = &mut cursor
        && cursor.next_term().is_some()
    {
        charge(LOOKUP_STEPS)?;
        let span = cursor.skip_term();
        has_cut_tags |= span.is_cut;
        if !span.is_cut && postings.occurrences(&span).any(|it| !meter::spend(1) || view.is_current(it.doc_id)) {
            add(cursor.term(), allowance)?;
        }
    }
    let mut visit = |_, row: Row<'_>, allowance: &mut Allowance| {
        terms(paid_values(row, field, 2)).try_for_each(|tag| add(tag, allowance))?;
        charge(1)
    };
    if has_cut_tags {
        view.visit_current(None, allowance, &mut visit)?;
    }
    view.visit_stale(false, allowance, &mut visit)?;
    tags.iter().for_each(|tag| text::spelling(tag).as_slice().put(out));
    Ok(())
}
