//! The contents of an index. A published copy never changes: a build changes a clone, which shares most nodes.
//!
//! Invariant: the shared IDs, the rejected keys, the postings, the graphs and the totals are those of the rows.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::BuildLimits;
use super::doc_id::{DOC_ID_BYTES, DocId, only};
use super::postings::{Posting, PostingChanges, Postings};
use super::row::{Row, TextValues};
use super::vectors::VectorIndex;
use crate::keyspace::collections::packed::{Packed, PackedItem};
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::search::{Definition, FieldType};

/// Identifies a document, even among those that share an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DocumentRef<'a> {
    pub doc_id: DocId,
    pub key: &'a [u8],
}

#[inline]
fn document_of(item: PackedItem<'_, DOC_ID_BYTES>) -> (DocumentRef<'_>, Row<'_>) {
    let [key, row] = item.parts();
    (DocumentRef { doc_id: item.prefix(), key }, Row(row))
}

/// Sums over rows.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub documents: u64,
    pub rejected: u64,
    /// For each field, its words or its vectors.
    pub lengths: Vec<u64>,
}

impl Totals {
    pub fn new(definition: &Definition) -> Self {
        Self { lengths: vec![0; definition.fields.len()], ..Self::default() }
    }

    pub fn add(&mut self, row: Row<'_>, definition: &Definition) {
        self.count(row, definition, |sum, count| *sum += count);
    }

    pub fn remove(&mut self, row: Row<'_>, definition: &Definition) {
        self.count(row, definition, |sum, count| *sum -= count);
    }

    fn count(&mut self, row: Row<'_>, definition: &Definition, change: fn(&mut u64, u64)) {
        change(if row.is_rejected() { &mut self.rejected } else { &mut self.documents }, 1);
        for ((field, values), sum) in definition.fields.iter().zip(row.fields()).zip(&mut self.lengths) {
            match (field.kind, values) {
                (FieldType::Text { .. }, Some(values)) => change(sum, TextValues::of(values).word_count),
                (FieldType::Vector(options), Some(values)) => {
                    change(sum, (values.len() / size_of::<f32>() / options.dimensions) as u64)
                }
                _ => {}
            }
        }
    }
}

/// A row with its postings.
pub struct Version<'a> {
    row: Row<'a>,
    postings: Vec<Posting<'a>>,
}

impl<'a> Version<'a> {
    pub fn of(row: Row<'a>, definition: &Definition) -> Self {
        Self { row, postings: Posting::all_of(row, definition) }
    }

    /// A little more than it takes in the trees.
    pub fn bytes(&self, key: &[u8]) -> u64 {
        let items = self.postings.iter().map(Posting::item_bytes).chain([DOC_ID_BYTES + key.len() + self.row.0.len()]);
        let items = items.chain(self.row.is_rejected().then_some(DOC_ID_BYTES + key.len()));
        items.map(|bytes| (bytes + bytes / 3 + 6) as u64).sum()
    }
}

#[derive(Clone, Debug)]
pub struct Trees {
    /// ID, key and row.
    rows: Packed<DOC_ID_BYTES, 2>,
    /// The few IDs that have several rows.
    shared_ids: Arc<BTreeSet<DocId>>,
    /// The ID and key of each rejected document.
    rejected: Packed<DOC_ID_BYTES, 1>,
    postings: Postings,
    vectors: Vec<VectorIndex>,
    totals: Totals,
}

impl Trees {
    pub fn new(definition: &Definition) -> Self {
        Self {
            rows: Packed::default(),
            shared_ids: Arc::default(),
            rejected: Packed::default(),
            postings: Postings::new(definition),
            vectors: definition.graph_fields().map(|(field, options)| VectorIndex::new(field, options)).collect(),
            totals: Totals::new(definition),
        }
    }

    pub const fn postings(&self) -> &Postings {
        &self.postings
    }

    #[inline]
    pub fn is_shared(&self, doc_id: DocId) -> bool {
        !self.shared_ids.is_empty() && self.shared_ids.contains(&doc_id)
    }

    pub fn rejected(&self) -> impl Iterator<Item = DocumentRef<'_>> {
        self.rejected.iter().map(|item| DocumentRef { doc_id: item.prefix(), key: item.part(0) })
    }

    pub const fn totals(&self) -> &Totals {
        &self.totals
    }

    pub fn vector_indexes(&self) -> &[VectorIndex] {
        &self.vectors
    }

    /// The room with which a build would be useful even if nothing is stale.
    pub fn maintenance_bytes(&self) -> Option<u64> {
        self.vectors.iter().filter_map(VectorIndex::maintenance_bytes).min()
    }

    pub const fn row_count(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> u64 {
        if self.rows.is_empty() {
            return 0;
        }
        let rejected_bytes = if self.rejected.is_empty() { 0 } else { self.rejected.heap_bytes() };
        self.rows.heap_bytes()
            + rejected_bytes
            + self.postings.bytes()
            + self.vectors.iter().map(VectorIndex::bytes).sum::<u64>()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.rows.relocate(step);
        self.rejected.relocate(step);
        self.postings.defragment(step);
    }

    /// The number of rows before an ID.
    pub fn rank(&self, doc_id: DocId) -> usize {
        self.rows.search_uncached(doc_id, b"").unwrap_or_else(|at| at)
    }

    #[inline]
    pub fn rows(&self, ranks: Range<usize>) -> impl Iterator<Item = (DocumentRef<'_>, Row<'_>)> {
        self.rows.read_ahead(ranks).map(document_of)
    }

    /// The rows at some IDs, which ascend, each with what its ID came with.
    pub fn rows_at<T: Copy>(
        &self,
        wanted: impl Iterator<Item = (DocId, T)>,
    ) -> impl Iterator<Item = (DocumentRef<'_>, Row<'_>, T)> {
        /// Stepping over so many rows takes about as long as a search.
        const STEPPED_MAX: usize = 32;
        let mut rest = self.rows.read_ahead(0..0);
        let mut was_near = false;
        wanted.flat_map(move |(doc_id, extra)| {
            let start = self.rows.len() - rest.len();
            let stepped =
                rest.by_ref().take(if was_near { STEPPED_MAX } else { 0 }).find(|item| item.prefix() >= doc_id);
            let first = stepped.or_else(|| {
                let rank = self.rank(doc_id);
                was_near = rank.abs_diff(start) < 2 * STEPPED_MAX;
                rest = self.rows.read_ahead(rank..self.rows.len());
                rest.next()
            });
            assert!(first.is_some_and(|item| item.prefix() == doc_id), "every posting has its row");
            let sharing = rest.clone().take_while(move |item| item.prefix() == doc_id);
            first.into_iter().chain(sharing).map(document_of).map(move |(document, row)| (document, row, extra))
        })
    }

    pub fn rows_in(&self, range: Range<DocId>) -> impl Iterator<Item = (DocumentRef<'_>, Row<'_>)> {
        self.rows(self.rank(range.start)..self.rows.len()).take_while(move |(document, _)| document.doc_id < range.end)
    }

    /// Replaces a document's row, at most once before [`Self::finish`]. Returns how many items have changed.
    pub fn replace(
        &mut self,
        document: DocumentRef<'_>,
        old: Option<&Version<'_>>,
        new: Option<&Version<'_>>,
        definition: &Definition,
        changes: &mut PostingChanges,
    ) -> usize {
        if let Some(old) = old {
            self.totals.remove(old.row, definition);
            if old.row.is_rejected() {
                self.rejected.remove_found(document.doc_id, document.key);
            }
        }
        let existed = match new {
            Some(new) => {
                self.totals.add(new.row, definition);
                if new.row.is_rejected() {
                    self.rejected.put(document.doc_id, &[document.key.into()]);
                }
                !self.rows.put(document.doc_id, &[document.key.into(), new.row.0.into()])
            }
            None => self.rows.remove_found(document.doc_id, document.key),
        };
        assert_eq!(existed, old.is_some(), "a row replaces the one that is there");
        let [old_row, new_row] = [old, new].map(|version| version.map(|it| it.row));
        let nodes: usize = self.vectors.iter_mut().map(|index| index.replace(document.doc_id, old_row, new_row)).sum();
        let [old, new] = [old, new].map(|version| version.map_or(&[][..], |it| &it.postings));
        1 + nodes + self.postings.replace(document.doc_id, old, new, changes)
    }

    /// Restores the invariant after rows were replaced at an ID that has, or had, several documents.
    pub fn update_sharing(&mut self, doc_id: DocId) {
        let has_several_rows = self.rows_in(only(doc_id)).nth(1).is_some();
        if has_several_rows && !self.is_shared(doc_id) {
            Arc::make_mut(&mut self.shared_ids).insert(doc_id);
        } else if !has_several_rows && self.is_shared(doc_id) {
            Arc::make_mut(&mut self.shared_ids).remove(&doc_id);
        }
    }

    /// Restores the invariant after rows were replaced, and uses the remaining room to start or renew graphs.
    pub fn finish(&mut self, mut changes: PostingChanges, rows_lack_room: bool, limits: &mut BuildLimits) {
        self.postings.apply(&mut changes);
        let mut vectors = std::mem::take(&mut self.vectors);
        let rows_from = |start| self.rows_in(start..DocId::MAX).map(|(document, row)| (document.doc_id, row));
        vectors.iter_mut().for_each(|index| index.maintain(rows_from, rows_lack_room, limits));
        self.vectors = vectors;
    }
}
