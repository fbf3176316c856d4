//! The inverted index: the IDs of the rows that have each value. Long values are cut, and their rows then decide.
//!
//! Each field has a tree that is sorted by value, form and ID. If two rows share all three, each has its item. The
//! item of a word ends with its count in the field, and the [length](LengthNorm) of its document.

use std::ops::Range;

use super::bm25::{LengthNorm, document_length};
use super::candidates::IdFilter;
use super::doc_id::{DOC_ID_BYTES, DocId};
use super::row::{NUMBER_BYTES, Row, TextValues, encode_number, terms};
use crate::keyspace::call::meter;
use crate::keyspace::collections::packed::{Iter, Packed};
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::search::query::Form;
use crate::protocol::search::text::{MARKER, TERM_END};
use crate::protocol::search::{Definition, FieldFlag, FieldType};

pub const VALUE_BYTES_MAX: usize = 64;
const PAYLOAD_BYTES: usize = 2;
/// A bound can be one byte longer than any item.
const ITEM_BYTES_MAX: usize = VALUE_BYTES_MAX + 1 + DOC_ID_BYTES + PAYLOAD_BYTES + 1;
const DOC_IDS: u64 = 1 << (8 * DOC_ID_BYTES);
/// The start of an item is its tree's prefix.
const HEAD_BYTES: usize = 8;
/// After a value, this sorts behind all items that start with it.
const BEYOND: &[u8] = &[u8::MAX; 2];
pub const SPAN_STEPS: usize = 40;
/// The postings that are read or scored in one step, or the candidates that are merged or changed.
pub const POSTINGS_PER_STEP: usize = 4;
/// So many sorted spans are merged about as fast as they are read.
const MERGED_SPANS_MAX: usize = 4;
/// The most changes that are sorted together. Tests reach the limit with a few rows.
const CHANGES_MAX: usize = if cfg!(test) { 20 } else { 16 << 10 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Posting<'a> {
    field: u16,
    value: &'a [u8],
    form: Form,
    /// For a word: its count, and the length of its document.
    payload: Option<[u8; PAYLOAD_BYTES]>,
}

/// Some items of a field's tree.
#[derive(Clone, Debug)]
pub struct Span {
    field: usize,
    items: Range<usize>,
    /// Whether longer values may have the same items.
    pub is_cut: bool,
    /// Whether its items are those of one term, and so in the order of their IDs.
    is_sorted: bool,
}

pub fn count_in(spans: &[Span]) -> usize {
    spans.iter().map(|span| span.items.len()).sum()
}

/// The steps of reading some spans in the order of their IDs.
pub fn reading_steps(spans: &[Span]) -> usize {
    let is_quick = spans.len() <= MERGED_SPANS_MAX && spans.iter().all(|span| span.is_sorted);
    count_in(spans).div_ceil(if is_quick { POSTINGS_PER_STEP } else { 1 })
}

/// A posting, as a search reads it.
#[derive(Clone, Copy, Debug)]
pub struct Occurrence {
    pub doc_id: DocId,
    pub field: u16,
    count: u8,
    pub length: LengthNorm,
    pub is_cut: bool,
}

impl Occurrence {
    /// Returns `None` if only the row can tell.
    #[inline]
    pub fn count(self) -> Option<u8> {
        (self.count < u8::MAX && !self.is_cut).then_some(self.count)
    }
}

/// The occurrences of one term of a query, in all its fields and forms, sorted by ID.
#[derive(Debug)]
pub struct PostingList(Vec<Occurrence>);

impl PostingList {
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    /// The occurrences at each ID.
    #[inline]
    pub fn by_document(&self) -> impl Iterator<Item = &[Occurrence]> {
        self.0.chunk_by(|one, other| one.doc_id == other.doc_id)
    }

    pub fn at(&self, doc_id: DocId) -> &[Occurrence] {
        let rest = &self.0[self.0.partition_point(|it| it.doc_id < doc_id)..];
        &rest[..rest.iter().take_while(|it| it.doc_id == doc_id).count()]
    }
}

fn encode_doc_id(doc_id: DocId) -> [u8; DOC_ID_BYTES] {
    *doc_id.to_be_bytes().last_chunk().expect("it has fewer than eight bytes")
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
    let mut bytes = [0; ITEM_BYTES_MAX];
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
        let length = LengthNorm::of(document_length(row, definition.text_fields()));
        for ((number, field), values) in (0..).zip(&definition.fields).zip(row.fields()) {
            let Some(values) = values.filter(|_| !field.has(FieldFlag::NoIndex)) else { continue };
            let payload = matches!(field.kind, FieldType::Text { .. }).then_some([1, length.0]);
            let posting = |form| move |value| Self { field: number, value: cut(value), form, payload };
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
        postings.dedup_by(|next, first| {
            let is_repeat = (next.field, next.value, next.form) == (first.field, first.value, first.form);
            if is_repeat && let Some([count, _]) = &mut first.payload {
                *count = count.saturating_add(1);
            }
            is_repeat
        });
        postings
    }

    pub const fn item_bytes(&self) -> usize {
        self.value.len() + 1 + DOC_ID_BYTES + if self.payload.is_some() { PAYLOAD_BYTES } else { 0 }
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
    fn add(&mut self, posting: &Posting<'_>, doc_id: DocId, is_added: bool) {
        let payload = posting.payload.as_slice().as_flattened();
        with_item(&[posting.value, &[end_of(posting.form)], &encode_doc_id(doc_id), payload], |head, part| {
            let start = self.parts.len();
            self.parts.extend_from_slice(part);
            self.all.push(Change { field: posting.field, head, part: start..self.parts.len(), is_added });
        });
    }
}

#[derive(Clone, Debug)]
struct FieldPostings {
    tree: Packed<HEAD_BYTES, 1>,
    has_payloads: bool,
}

impl FieldPostings {
    /// The number of items before the one that consists of these pieces.
    fn rank(&self, pieces: &[&[u8]]) -> usize {
        with_item(pieces, |head, part| self.tree.search(head, part).unwrap_or_else(|at| at))
    }
}

#[derive(Clone, Debug)]
pub struct Postings(Vec<FieldPostings>);

impl Postings {
    pub fn new(definition: &Definition) -> Self {
        let are_text = definition.fields.iter().map(|field| matches!(field.kind, FieldType::Text { .. }));
        Self(are_text.map(|has_payloads| FieldPostings { tree: Packed::default(), has_payloads }).collect())
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|field| &field.tree).filter(|tree| !tree.is_empty()).map(Packed::heap_bytes).sum()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.0.iter_mut().for_each(|field| field.tree.relocate(step));
    }

    /// Replaces one row's postings by the time that `changes` are applied. Returns how many differ.
    pub fn replace(
        &mut self,
        doc_id: DocId,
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
                changes.add(posting, doc_id, is_added);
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
            let tree = &mut self.0[usize::from(change.field)].tree;
            let part = part_of(&change);
            match tree.search_uncached(change.head, part) {
                Ok(at) | Err(at) if change.is_added => tree.insert(at, change.head, &[part.into()]),
                found => tree.remove(found.expect("every row has its postings")),
            }
        }
        parts.clear();
    }

    fn span(&self, field: usize, first: &[&[u8]], beyond: &[&[u8]]) -> Option<Span> {
        if !meter::spend(SPAN_STEPS) {
            return None;
        }
        let tree = &self.0[field].tree;
        let start = with_item(first, |head, part| tree.search_uncached(head, part).unwrap_or_else(|at| at));
        let end = with_item(beyond, |head, part| {
            // Most spans of a tag have one item or none.
            let mut next = tree.range(start..tree.len().min(start + 2));
            let count = next.position(|item| (item.prefix(), item.part(0)) >= (head, part));
            count.map_or_else(|| tree.search(head, part).unwrap_or_else(|at| at), |count| start + count)
        });
        (start < end).then_some(Span {
            field,
            items: start..end,
            is_cut: first[0].len() == VALUE_BYTES_MAX,
            is_sorted: false,
        })
    }

    pub fn of_term(&self, field: usize, term: &[u8], form: Form) -> Option<Span> {
        let end = &[end_of(form)];
        let span = self.span(field, &[cut(term), end], &[cut(term), end, BEYOND])?;
        Some(Span { is_sorted: true, ..span })
    }

    /// The items of all terms with a prefix, including stems.
    pub fn of_prefix(&self, field: usize, prefix: &[u8]) -> Option<Span> {
        let prefix = &prefix[..prefix.len().min(VALUE_BYTES_MAX)];
        self.span(field, &[prefix], &[prefix, BEYOND])
    }

    pub fn of_numbers(&self, field: usize, first: f64, last: f64) -> Option<Span> {
        self.span(field, &[&encode_number(first)], &[&encode_number(last), BEYOND])
    }

    /// How many items of one term's span are in these ranges of IDs.
    pub fn count_within(&self, span: &Span, ranges: &[Range<DocId>]) -> usize {
        let mut cursor = self.terms(span);
        cursor.next_term();
        // The bound must equal no item, because a search may find any of several equal ones.
        let rank = |doc_id: DocId| match doc_id.checked_sub(1) {
            Some(before) => {
                cursor.postings.rank(&[cursor.ended_term(), &encode_doc_id(before), &[u8::MAX; PAYLOAD_BYTES + 1]])
            }
            None => span.items.start,
        };
        ranges.iter().map(|range| rank(range.end) - rank(range.start)).sum()
    }

    /// The encoded values of a numeric field in order, each with its ID.
    pub fn by_number(&self, field: usize) -> impl DoubleEndedIterator<Item = ([u8; NUMBER_BYTES], DocId)> {
        let doc_id = |bytes: &[u8]| bytes.iter().fold(0, |bits, byte| bits << u8::BITS | u64::from(*byte)) % DOC_IDS;
        self.0[field].tree.iter().map(move |item| (item.prefix().to_be_bytes(), doc_id(item.part(0))))
    }

    /// The occurrences of a span, in runs that are quick to read.
    #[inline]
    fn runs(&self, span: &Span) -> impl Iterator<Item = impl Iterator<Item = Occurrence>> {
        let FieldPostings { tree, has_payloads } = &self.0[span.field];
        let (field, is_cut) = (span.field as u16, span.is_cut);
        let occurrence = move |tail: u64| {
            let [.., count, length] = tail.to_be_bytes();
            let (doc_id, count) =
                if *has_payloads { (tail >> (8 * PAYLOAD_BYTES), count) } else { (tail % DOC_IDS, 1) };
            Occurrence { doc_id, field, count, length: LengthNorm(length), is_cut }
        };
        tree.tails(span.items.clone()).map(move |tails| tails.map(occurrence))
    }

    pub fn occurrences(&self, span: &Span) -> impl Iterator<Item = Occurrence> {
        self.runs(span).flatten()
    }

    /// The occurrences in some spans. With a filter, only those of the documents that pass it.
    pub fn list(&self, spans: &[Span], filter: Option<&IdFilter>) -> PostingList {
        let mut all = Vec::with_capacity(if filter.is_some() { 0 } else { count_in(spans) });
        for run in spans.iter().flat_map(|span| self.runs(span)) {
            match filter {
                // `extend` would call `next` for each, which is not inlined.
                Some(filter) => run.filter(|it| filter.may_have(it.doc_id)).for_each(|it| all.push(it)),
                None => all.extend(run),
            }
        }
        // The stable sort merges the runs that are in order already.
        all.sort_by_key(|it| it.doc_id);
        PostingList(all)
    }

    /// Each ID in some spans once and in order, and whether all its values are cut.
    pub fn doc_ids(&self, spans: &[Span]) -> impl Iterator<Item = (DocId, bool)> {
        let mut all = Vec::with_capacity(count_in(spans));
        for run in spans.iter().flat_map(|span| self.runs(span)) {
            all.extend(run.map(|it| it.doc_id << 1 | u64::from(it.is_cut)));
        }
        all.sort();
        all.dedup_by_key(|it| *it >> 1);
        all.into_iter().map(|it| (it >> 1, it & 1 == 1))
    }

    pub fn terms(&self, span: &Span) -> TermCursor<'_> {
        let postings = &self.0[span.field];
        let rest = postings.tree.range(span.items.clone());
        TermCursor { postings, field: span.field, rest, end: span.items.end, item: [0; ITEM_BYTES_MAX], term_bytes: 0 }
    }
}

/// Walks the distinct terms of a text or tag field. Each [`Self::next_term`] must be followed by one of the two skips.
pub struct TermCursor<'a> {
    postings: &'a FieldPostings,
    field: usize,
    rest: Iter<'a, HEAD_BYTES, 1>,
    end: usize,
    /// The first item of the current term.
    item: [u8; ITEM_BYTES_MAX],
    term_bytes: usize,
}

impl TermCursor<'_> {
    pub fn next_term(&mut self) -> Option<(&[u8], Form)> {
        let item = self.rest.next()?;
        let part = item.part(0);
        self.item[..HEAD_BYTES].copy_from_slice(&item.prefix().to_be_bytes());
        self.item[HEAD_BYTES..][..part.len()].copy_from_slice(part);
        let payload_bytes = if self.postings.has_payloads { PAYLOAD_BYTES } else { 0 };
        self.term_bytes = HEAD_BYTES + part.len() - payload_bytes - DOC_ID_BYTES - 1;
        let form = if self.item[self.term_bytes] == end_of(Form::Stem) { Form::Stem } else { Form::Spelling };
        Some((self.term(), form))
    }

    pub fn term(&self) -> &[u8] {
        match &self.item[..self.term_bytes] {
            [MARKER] => &[],
            term => term,
        }
    }

    fn ended_term(&self) -> &[u8] {
        &self.item[..=self.term_bytes]
    }

    /// Passes the items of the current term, and returns them.
    pub fn skip_term(&mut self) -> Span {
        let start = self.end - self.rest.len() - 1;
        self.skip_prefix(self.term_bytes + 1);
        let items = start..self.end - self.rest.len();
        Span { field: self.field, items, is_cut: self.term_bytes == VALUE_BYTES_MAX, is_sorted: true }
    }

    /// Passes all terms that share so many first bytes with the current one.
    pub fn skip_prefix(&mut self, bytes: usize) {
        /// Most terms have only a few items, and stepping over those is faster than a search.
        const STEPPED_MAX: usize = 12;
        with_item(&[&self.item[..bytes], BEYOND], |head, part| {
            for _ in 0..STEPPED_MAX {
                let mut ahead = self.rest.clone();
                if ahead.next().is_none_or(|item| (item.prefix(), item.part(0)) >= (head, part)) {
                    return;
                }
                self.rest = ahead;
            }
            let beyond = self.postings.tree.search(head, part).unwrap_or_else(|at| at);
            self.rest = self.postings.tree.range(beyond.min(self.end)..self.end);
        });
    }
}
