//! Brings some IDs of an index up to date. [`Build::gather`] runs on the engine, and [`Build::run`] on any thread.

use std::ops::Range;
use std::sync::Arc;

use super::doc_id::{DocId, only};
use super::extract::{Extractor, is_document};
use super::postings::PostingChanges;
use super::row::Row;
use super::stale::StaleSet;
use super::trees::{DocumentRef, Trees, Version};
use super::vectors::GraphThresholds;
use crate::keyspace::poison::{Panic, contained};
use crate::keyspace::store::Store;
use crate::keyspace::store::record::Record;
use crate::protocol::search::{Allowance, Definition};

/// What looking at a key or a slot counts as, in addition to a document's size.
const VISIT_BYTES: u64 = 128;
/// A changed item may copy a leaf, which the published trees share.
const COPIED_LEAF_BYTES: usize = 2 << 10;

/// While a row's postings are sorted, they may take this many times its size.
const POSTINGS_FACTOR: usize = 8;

#[derive(Clone, Copy, Debug)]
pub struct BuildLimits {
    /// About how much it takes of the documents.
    pub batch_bytes: u64,
    /// By how much the index may grow. Rows can always be removed, and replaced unless that adds nodes to a graph.
    pub room_bytes: u64,
    /// What the row of one document may take while it is made.
    pub work_bytes: usize,
    /// It stops early once it may have copied so much of the published trees.
    pub copied_bytes: usize,
    pub graphs: GraphThresholds,
}

impl BuildLimits {
    /// The usual `batch_bytes`.
    pub const BATCH_BYTES: u64 = 1 << 20;
}

/// Whether a build of the usual size would leave some of these keys behind.
pub(super) fn exceeds_one_build(store: &Store, pending: &StaleSet) -> bool {
    let mut bytes = 0;
    pending.ranges().take(pending.key_count().saturating_sub(1)).any(|key| {
        bytes += VISIT_BYTES + store.records_in(key).map(|(_, record)| record.bytes()).sum::<u64>();
        bytes >= BuildLimits::BATCH_BYTES
    })
}

/// Sorted ranges that do not overlap. The allocation also identifies its build.
pub(super) type Ranges = Arc<Vec<Range<DocId>>>;

pub struct Build {
    definition: Arc<Definition>,
    old: Arc<Trees>,
    pub(super) ranges: Ranges,
    /// The documents in those ranges, in order.
    records: Vec<(DocId, Record)>,
    limits: BuildLimits,
}

pub struct Built {
    pub(super) ranges: Ranges,
    pub(super) outcome: Result<Progress, Panic>,
}

pub(super) struct Progress {
    pub trees: Trees,
    /// The build has not looked at the IDs from here on.
    pub stopped_at: DocId,
    /// The IDs whose rows did not fit.
    pub deferred: Vec<Range<DocId>>,
    /// The least room that one of them needs.
    pub wanted_bytes: u64,
    /// Whether another build should continue its work on a graph.
    pub has_more: bool,
}

/// Sorts ranges, and joins those that overlap. Each stays within its slot.
pub(super) fn merge_ranges(ranges: &mut Vec<Range<DocId>>) {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, range| {
        let overlaps = next.start < range.end;
        if overlaps {
            range.end = range.end.max(next.end);
        }
        overlaps
    });
}

fn ref_of((doc_id, record): &(DocId, Record)) -> DocumentRef<'_> {
    DocumentRef { doc_id: *doc_id, key: record.key() }
}

impl Build {
    /// Takes a batch out of `pending`.
    pub(super) fn gather(
        store: &Store,
        definition: &Arc<Definition>,
        old: &Arc<Trees>,
        pending: &mut StaleSet,
        limits: BuildLimits,
    ) -> Self {
        let mut ranges = Vec::new();
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < limits.batch_bytes {
            // Keys and slots each get half of the batch, if they need it.
            let key = if bytes < limits.batch_bytes / 2 { pending.take_key() } else { None };
            let Some(mut range) = key.or_else(|| pending.take_slot()).or_else(|| pending.take_key()) else { break };
            let mut last = None;
            for (doc_id, record) in store.records_in(range.clone()) {
                if last.replace(doc_id).is_some_and(|last| last != doc_id) && bytes >= limits.batch_bytes {
                    pending.mark(doc_id..range.end);
                    range.end = doc_id;
                    break;
                }
                bytes += VISIT_BYTES;
                if is_document(definition, record) {
                    bytes += record.bytes();
                    records.push((doc_id, record.clone()));
                }
            }
            if last.is_none() {
                bytes += VISIT_BYTES;
            }
            ranges.push(range);
        }
        merge_ranges(&mut ranges);
        Self { definition: Arc::clone(definition), old: Arc::clone(old), ranges: ranges.into(), records, limits }
    }

    pub fn run(mut self) -> Built {
        self.records.sort_by(|one, other| ref_of(one).cmp(&ref_of(other)));
        self.records.dedup_by(|one, other| ref_of(one) == ref_of(other));
        let outcome = match contained(|| self.update()) {
            // The container is full for now, which is no fault of the index.
            Err(panic) if panic.to_string().contains(crate::memory_hook::SHORTAGE) => Ok(Progress {
                trees: Trees::clone(&self.old),
                stopped_at: DocId::MAX,
                deferred: self.ranges.to_vec(),
                wanted_bytes: self.limits.batch_bytes,
                has_more: false,
            }),
            outcome => outcome,
        };
        Built { outcome, ranges: self.ranges }
    }

    fn update(&self) -> Progress {
        let mut updater = Updater {
            definition: &self.definition,
            extractor: Extractor::new(&self.definition, true)
                .expect("the paths were checked when the index was created"),
            allowance: Allowance::new(self.limits.work_bytes),
            room_bytes: self.limits.room_bytes,
            changes: 0,
            postings: PostingChanges::default(),
            progress: Progress {
                trees: Trees::clone(&self.old),
                stopped_at: DocId::MAX,
                deferred: Vec::new(),
                wanted_bytes: u64::MAX,
                has_more: false,
            },
        };
        let changes_max = self.limits.copied_bytes / COPIED_LEAF_BYTES;
        let mut records = self.records.iter().peekable();
        let mut last = None;
        'ranges: for range in self.ranges.iter() {
            let mut rows = self.old.rows_in(range.clone()).peekable();
            loop {
                let next_record = records.peek().map(|it| ref_of(it)).filter(|document| document.doc_id < range.end);
                let Some(document) = next_record.into_iter().chain(rows.peek().map(|(document, _)| *document)).min()
                else {
                    break;
                };
                let shares_id = last.replace(document.doc_id) == Some(document.doc_id);
                if !shares_id && updater.changes > changes_max {
                    updater.progress.stopped_at = document.doc_id;
                    break 'ranges;
                }
                let old = rows.next_if(|(it, _)| *it == document).map(|(_, row)| row);
                let record = records.next_if(|it| ref_of(it) == document).map(|(_, record)| record);
                updater.update(document, old, record, range.end);
                if shares_id {
                    updater.progress.trees.update_sharing(document.doc_id);
                }
            }
        }
        let Updater { mut progress, postings, room_bytes, .. } = updater;
        let mut left = BuildLimits { room_bytes, ..self.limits };
        let rows_lack_room = progress.wanted_bytes < u64::MAX;
        progress.trees.finish(postings, rows_lack_room, &mut left);
        progress.has_more = progress.trees.maintenance_bytes().is_some_and(|bytes| bytes <= left.room_bytes);
        progress
    }
}

struct Updater<'a> {
    definition: &'a Definition,
    extractor: Extractor<'a>,
    allowance: Allowance,
    room_bytes: u64,
    changes: usize,
    postings: PostingChanges,
    progress: Progress,
}

impl Updater<'_> {
    /// If the new row has no room, the IDs up to `end` are deferred with it.
    fn update(&mut self, document: DocumentRef<'_>, old: Option<Row<'_>>, record: Option<&Record>, end: DocId) {
        // Expiry is judged by each search (I6).
        const BEFORE_ANY_EXPIRY: u64 = 0;
        let Progress { trees, deferred, wanted_bytes, .. } = &mut self.progress;
        if old.is_none() && deferred.last().is_some_and(|range| range.contains(&document.doc_id)) {
            return;
        }
        let new = record.and_then(|record| self.extractor.extract(record, BEFORE_ANY_EXPIRY, &mut self.allowance).ok());
        let new = new.filter(|row| self.allowance.borrow(POSTINGS_FACTOR * row.0.len()).is_ok());
        if record.is_some() && new.is_none() {
            deferred.push(only(document.doc_id));
        }
        if old.map(|row| row.0) == new.map(|row| row.0) {
            return;
        }
        let node_bytes: u64 = trees.vector_indexes().iter().map(|index| index.growth_bytes(old, new)).sum();
        let [old, mut new] = [old, new].map(|row| row.map(|row| Version::of(row, self.definition)));
        let [old_bytes, new_bytes] =
            [&old, &new].map(|version| version.as_ref().map_or(0, |it| it.bytes(document.key)));
        let new_bytes = new_bytes + node_bytes;
        self.room_bytes = self.room_bytes.saturating_add(old_bytes);
        if new_bytes <= self.room_bytes {
            self.room_bytes -= new_bytes;
        } else {
            *wanted_bytes = new_bytes.min(*wanted_bytes);
            deferred.push(document.doc_id..end);
            new = None;
        }
        self.changes += trees.replace(document, old.as_ref(), new.as_ref(), self.definition, &mut self.postings);
    }
}
