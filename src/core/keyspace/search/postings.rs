//! The places of the rows that have each value. They only propose candidates, so long values are cut.
//!
//! Each field has a tree that is sorted by value, form and place. If two rows share all three, it has the item twice.

use std::ops::Range;

use super::place::{PLACE_BYTES, Place};
use super::row::{NUMBER_BYTES, Row, TextValues, encode_number, terms};
use crate::keyspace::call::meter;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::commands::geo::GeoPoint;
use crate::protocol::search::query::{Clause, Form, Pattern, Query, Word};
use crate::protocol::search::text::{MARKER, TERM_END};
use crate::protocol::search::{Definition, FieldFlag, FieldType};

const VALUE_BYTES_MAX: usize = 64;
/// The start of an item is its tree's prefix.
const HEAD_BYTES: usize = 8;
/// After a value, this sorts behind all items that start with it.
const BEYOND: &[u8] = &[u8::MAX; 2];
const LOOKUP_STEPS: usize = 40;
/// The most changes that are sorted together. Tests reach the limit with a few rows.
const CHANGES_MAX: usize = if cfg!(test) { 20 } else { 16 << 10 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Posting<'a> {
    field: u16,
    value: &'a [u8],
    form: Form,
}

/// Some items of a field's tree.
#[derive(Clone, Debug)]
pub struct Span {
    field: usize,
    items: Range<usize>,
}

pub fn count_in(spans: &[Span]) -> usize {
    spans.iter().map(|span| span.items.len()).sum()
}

/// Whether longer words may have the same postings.
pub fn is_ambiguous(word: &Word) -> bool {
    word.forms(true).chain(word.forms(false)).any(|(_, needle)| needle.term().len() >= VALUE_BYTES_MAX)
}

fn cut(value: &[u8]) -> &[u8] {
    if value.is_empty() { &[MARKER] } else { &value[..value.len().min(VALUE_BYTES_MAX)] }
}

const fn end_of(form: Form) -> u8 {
    match form {
        Form::Spelling => TERM_END,
        Form::Stem => MARKER,
    }
}

/// Calls `with` on the prefix and the part of the item that consists of these pieces.
fn with_item<R>(pieces: &[&[u8]], with: impl FnOnce(u64, &[u8]) -> R) -> R {
    let mut bytes = [0; VALUE_BYTES_MAX + 1 + PLACE_BYTES];
    let mut length = 0;
    for piece in pieces {
        bytes[length..][..piece.len()].copy_from_slice(piece);
        length += piece.len();
    }
    let (head, part) = bytes[..length.max(HEAD_BYTES)].split_first_chunk().expect("an item has a head");
    with(u64::from_be_bytes(*head), part)
}

impl<'a> Posting<'a> {
    /// The distinct postings of a row, in order.
    pub fn all_of(row: Row<'a>, definition: &Definition) -> Vec<Self> {
        let mut postings = Vec::new();
        for ((number, field), values) in (0..).zip(&definition.fields).zip(row.fields()) {
            let Some(values) = values.filter(|_| !field.has(FieldFlag::NoIndex)) else { continue };
            let posting = |form| move |value| Self { field: number, value: cut(value), form };
            match field.kind {
                FieldType::Tag { .. } => postings.extend(terms(values).map(posting(Form::Spelling))),
                FieldType::Numeric => postings.extend(values.chunks(NUMBER_BYTES).map(posting(Form::Spelling))),
                FieldType::Geo => postings.extend(values.chunks(NUMBER_BYTES).step_by(2).map(posting(Form::Spelling))),
                FieldType::Text { .. } => {
                    for form in [Form::Spelling, Form::Stem] {
                        postings.extend(terms(TextValues::of(values).list(form)).map(posting(form)));
                    }
                }
                FieldType::Vector(_) => {}
            }
        }
        postings.sort_unstable();
        postings.dedup();
        postings
    }

    pub const fn item_bytes(&self) -> usize {
        self.value.len() + 1 + PLACE_BYTES
    }
}

struct Change {
    field: u16,
    head: u64,
    part: Range<usize>,
    is_added: bool,
}

/// Changes that are not in the trees yet. They are applied in the trees' order, so that each finds most of its path in the CPU's caches.
#[derive(Default)]
pub struct PostingChanges {
    all: Vec<Change>,
    parts: Vec<u8>,
}

impl PostingChanges {
    fn add(&mut self, posting: &Posting<'_>, place: Place, is_added: bool) {
        let place = &place.to_be_bytes()[size_of::<Place>() - PLACE_BYTES..];
        with_item(&[posting.value, &[end_of(posting.form)], place], |head, part| {
            let start = self.parts.len();
            self.parts.extend_from_slice(part);
            self.all.push(Change { field: posting.field, head, part: start..self.parts.len(), is_added });
        });
    }
}

#[derive(Clone, Debug)]
pub struct Postings(Vec<Packed<HEAD_BYTES, 1>>);

impl Postings {
    pub fn new(definition: &Definition) -> Self {
        Self(vec![Packed::default(); definition.fields.len()])
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().filter(|tree| !tree.is_empty()).map(Packed::heap_bytes).sum()
    }

    /// Replaces one row's postings by the time that `changes` are applied. Returns how many differ.
    pub fn replace(
        &mut self,
        place: Place,
        old: &[Posting<'_>],
        new: &[Posting<'_>],
        changes: &mut PostingChanges,
    ) -> usize {
        let mut count = 0;
        for (postings, others, is_added) in [(old, new, false), (new, old, true)] {
            for posting in postings.iter().filter(|posting| others.binary_search(posting).is_err()) {
                if changes.all.len() == CHANGES_MAX {
                    self.apply(changes);
                }
                changes.add(posting, place, is_added);
                count += 1;
            }
        }
        count
    }

    /// No row may have been replaced twice, because the order of its changes is lost.
    pub fn apply(&mut self, changes: &mut PostingChanges) {
        let PostingChanges { all, parts } = changes;
        let part_of = |change: &Change| &parts[change.part.clone()];
        all.sort_unstable_by(|one, other| {
            (one.field, one.head).cmp(&(other.field, other.head)).then_with(|| part_of(one).cmp(part_of(other)))
        });
        for change in all.drain(..) {
            let tree = &mut self.0[usize::from(change.field)];
            let part = part_of(&change);
            match tree.search_uncached(change.head, part) {
                Ok(at) | Err(at) if change.is_added => tree.insert(at, change.head, &[part.into()]),
                found => tree.remove(found.expect("every row has its postings")),
            }
        }
        parts.clear();
    }

    fn span(&self, field: usize, first: &[&[u8]], beyond: &[&[u8]]) -> Option<Span> {
        if !meter::spend(LOOKUP_STEPS) {
            return None;
        }
        let tree = &self.0[field];
        let start = with_item(first, |head, part| tree.search_uncached(head, part).unwrap_or_else(|at| at));
        let end = with_item(beyond, |head, part| {
            // Most spans of a tag have one item or none.
            let mut next = tree.range(start..tree.len().min(start + 2));
            let count = next.position(|item| (item.prefix(), item.part(0)) >= (head, part));
            count.map_or_else(|| tree.search(head, part).unwrap_or_else(|at| at), |count| start + count)
        });
        (start < end).then_some(Span { field, items: start..end })
    }

    fn of_term(&self, field: usize, term: &[u8], form: Form) -> Option<Span> {
        let end = &[end_of(form)];
        self.span(field, &[cut(term), end], &[cut(term), end, BEYOND])
    }

    fn of_prefix(&self, field: usize, prefix: &[u8]) -> Option<Span> {
        self.span(field, &[cut(prefix)], &[cut(prefix), BEYOND])
    }

    fn of_numbers(&self, field: usize, first: f64, last: f64) -> Vec<Span> {
        Vec::from_iter(self.span(field, &[&encode_number(first)], &[&encode_number(last), BEYOND]))
    }

    pub fn of_word(&self, word: &Word, fields: &[usize], definition: &Definition) -> Vec<Span> {
        let in_field = |&field: &usize| {
            word.forms(!definition.fields[field].has(FieldFlag::NoStem))
                .filter_map(move |(form, needle)| self.of_term(field, needle.term(), form))
        };
        fields.iter().flat_map(in_field).collect()
    }

    /// Spans that have every row that matches a clause, or `None` if any row might.
    pub fn propose(&self, clause: &Clause, query: &Query, definition: &Definition) -> Option<Vec<Span>> {
        let propose = |clause| self.propose(clause, query, definition);
        match clause {
            Clause::Nothing => Some(Vec::new()),
            Clause::And(clauses) => clauses.iter().filter_map(propose).min_by_key(|spans| count_in(spans)),
            Clause::Or(clauses) => Some(clauses.iter().map(propose).collect::<Option<Vec<_>>>()?.concat()),
            Clause::Weighted(_, inner) => propose(inner),
            Clause::Word { scope, word } => Some(self.of_word(&query.words[*word], scope, definition)),
            Clause::Phrase { scope, words, .. } => words
                .iter()
                .map(|word| self.of_word(&query.words[*word], scope, definition))
                .min_by_key(|spans| count_in(spans)),
            Clause::Spelling { scope, pattern: Pattern::Prefix(prefix) } => {
                Some(scope.iter().filter_map(|field| self.of_prefix(*field, prefix)).collect())
            }
            Clause::Tags { field, exact, patterns } => {
                let mut spans =
                    Vec::from_iter(exact.iter().filter_map(|tag| self.of_term(*field, tag, Form::Spelling)));
                for pattern in patterns {
                    let Pattern::Prefix(prefix) = pattern else { return None };
                    spans.extend(self.of_prefix(*field, prefix));
                }
                Some(spans)
            }
            Clause::Numbers { field, range } => Some(self.of_numbers(*field, *range.start(), *range.end())),
            Clause::Circle { field, latitude, radius_m, .. } => {
                let degree_m = GeoPoint::default().meridian_distance_m(GeoPoint { longitude: 0.0, latitude: 1.0 });
                // One more metre allows for rounding.
                let reach = (radius_m + 1.0) / degree_m;
                Some(self.of_numbers(*field, latitude - reach, latitude + reach))
            }
            Clause::All
            | Clause::Not(_)
            | Clause::Optional(_)
            | Clause::Spelling { .. }
            | Clause::Missing { .. }
            | Clause::Near { .. } => None,
        }
    }

    /// The distinct places in some spans, in order.
    pub fn places(&self, spans: &[Span]) -> Vec<Place> {
        let mut places = Vec::with_capacity(count_in(spans));
        for item in spans.iter().flat_map(|span| self.0[span.field].range(span.items.clone())) {
            let part = item.part(0);
            let last_bytes = part[part.len().saturating_sub(PLACE_BYTES)..]
                .iter()
                .fold(item.prefix(), |bits, byte| bits << u8::BITS | u64::from(*byte));
            places.push(last_bytes % (1 << (PLACE_BYTES * 8)));
        }
        // The stable sort merges the runs that are in order already.
        places.sort();
        places.dedup();
        places
    }
}
