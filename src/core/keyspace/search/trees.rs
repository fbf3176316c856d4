//! The contents of an index. A published copy never changes: a build changes a clone, which shares most nodes.
//!
//! Invariant: the shared places, the postings, the codes and the totals are those of the rows.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::codes::Codes;
use super::place::{PLACE_BYTES, Place, only};
use super::postings::{Posting, PostingChanges, Postings};
use super::row::{Row, TextValues};
use crate::keyspace::collections::packed::Packed;
use crate::protocol::search::{Definition, FieldType};

/// Identifies a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DocumentId<'a> {
    pub place: Place,
    pub key: &'a [u8],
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
        let items = self.postings.iter().map(Posting::item_bytes).chain([PLACE_BYTES + key.len() + self.row.0.len()]);
        items.map(|bytes| (bytes + bytes / 3 + 6) as u64).sum()
    }
}

#[derive(Clone, Debug)]
pub struct Trees {
    /// Place, key and row.
    rows: Packed<PLACE_BYTES, 2>,
    /// The few places that have several rows.
    shared_places: Arc<BTreeSet<Place>>,
    postings: Postings,
    codes: Vec<Codes>,
    totals: Totals,
}

impl Trees {
    pub fn new(definition: &Definition) -> Self {
        Self {
            rows: Packed::default(),
            shared_places: Arc::default(),
            postings: Postings::new(definition),
            codes: Vec::new(),
            totals: Totals::new(definition),
        }
    }

    pub const fn postings(&self) -> &Postings {
        &self.postings
    }

    pub fn is_shared(&self, place: Place) -> bool {
        self.shared_places.contains(&place)
    }

    pub const fn totals(&self) -> &Totals {
        &self.totals
    }

    pub fn codes(&self, field: usize) -> Option<&Codes> {
        self.codes.iter().find(|codes| codes.field() == field)
    }

    pub const fn row_count(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> u64 {
        if self.rows.is_empty() {
            return 0;
        }
        self.rows.heap_bytes() + self.postings.bytes() + self.codes.iter().map(Codes::bytes).sum::<u64>()
    }

    /// The number of rows before a place.
    pub fn rank(&self, place: Place) -> usize {
        self.rows.search_uncached(place, b"").unwrap_or_else(|at| at)
    }

    #[inline]
    pub fn rows(&self, ranks: Range<usize>) -> impl Iterator<Item = (DocumentId<'_>, Row<'_>)> {
        self.rows.range(ranks).map(|item| {
            let [key, row] = item.parts();
            (DocumentId { place: item.prefix(), key }, Row(row))
        })
    }

    pub fn rows_in(&self, range: Range<Place>) -> impl Iterator<Item = (DocumentId<'_>, Row<'_>)> {
        self.rows(self.rank(range.start)..self.rows.len()).take_while(move |(id, _)| id.place < range.end)
    }

    /// Replaces a document's row, at most once before [`Self::finish`]. Returns how many items have changed.
    pub fn replace(
        &mut self,
        id: DocumentId<'_>,
        old: Option<&Version<'_>>,
        new: Option<&Version<'_>>,
        definition: &Definition,
        changes: &mut PostingChanges,
    ) -> usize {
        if let Some(old) = old {
            self.totals.remove(old.row, definition);
            self.codes.iter_mut().for_each(|codes| codes.remove(id.place, old.row));
        }
        let existed = match new {
            Some(new) => {
                self.totals.add(new.row, definition);
                self.codes.iter_mut().for_each(|codes| codes.add(id.place, new.row));
                !self.rows.put(id.place, &[id.key.into(), new.row.0.into()])
            }
            None => self.rows.remove_found(id.place, id.key),
        };
        assert_eq!(existed, old.is_some(), "a row replaces the one that is there");
        let [old, new] = [old, new].map(|version| version.map_or(&[][..], |it| &it.postings));
        1 + self.postings.replace(id.place, old, new, changes)
    }

    /// Restores the invariant after rows were replaced at a place that has, or had, several documents.
    pub fn update_sharing(&mut self, place: Place) {
        let has_several_rows = self.rows_in(only(place)).nth(1).is_some();
        if has_several_rows && !self.is_shared(place) {
            Arc::make_mut(&mut self.shared_places).insert(place);
        } else if !has_several_rows && self.is_shared(place) {
            Arc::make_mut(&mut self.shared_places).remove(&place);
        }
    }

    /// Restores the invariant after rows were replaced.
    pub fn finish(&mut self, mut changes: PostingChanges, definition: &Definition) {
        self.postings.apply(&mut changes);
        self.renew_codes(definition);
    }

    /// Makes new codes for the vector fields that have grown enough.
    fn renew_codes(&mut self, definition: &Definition) {
        for (number, field) in definition.fields.iter().enumerate() {
            let FieldType::Vector(options) = field.kind else { continue };
            let vectors = self.totals.lengths[number];
            self.codes.retain(|codes| codes.field() != number || codes.suit(vectors));
            if self.codes(number).is_none() && Codes::are_useful(options, vectors) {
                let all = || self.rows(0..self.rows.len());
                let mut codes = Codes::trained(number, options, vectors, all().map(|(_, row)| row));
                all().for_each(|(id, row)| codes.add(id.place, row));
                self.codes.push(codes);
            }
        }
    }
}
