//! Decides whether a row matches a query, and with which score.
//!
//! Once the meter has run out, verdicts are arbitrary. The search then fails or starts again.

use std::cell::LazyCell;
use std::cmp::Ordering;
use std::collections::BTreeSet;

use memchr::memmem;

use super::bm25::{Bm25, document_length};
use super::doc_id::DocId;
use super::postings::{Occurrence, PostingList};
use super::row::{Row, TextValues, numbers, terms};
use super::spelling;
use super::vectors::Ruler;
use crate::keyspace::call::meter;
use crate::keyspace::commands::geo::GeoPoint;
use crate::protocol::search::query::{Clause, Form, Needle, Query, Term};
use crate::protocol::search::text::STEMMED_BYTES_MIN;
use crate::protocol::search::{Definition, FieldFlag};

/// How many bytes of values take one step, if they are handled with vector instructions, and otherwise.
pub const FAST_BYTES: usize = 128;
const SLOW_BYTES: usize = 16;

/// A field's values, after paying for finding and reading them.
#[inline]
pub fn paid_values(row: Row<'_>, field: usize, bytes_per_step: usize) -> &[u8] {
    if !meter::spend(1 + field / 8) {
        return &[];
    }
    let values = row.values(field);
    if meter::spend(values.len() / bytes_per_step) { values } else { &[] }
}

fn count_needle(mut list: &[u8], needle: &Needle, count_max: usize) -> usize {
    let needle = needle.delimited();
    let mut count = 0;
    while count < count_max
        && needle.len() <= list.len()
        && meter::spend(2)
        && let Some(start) = memmem::find(list, needle)
    {
        // The next term starts with this one's last delimiter.
        list = &list[start + needle.len() - 1..];
        count += 1;
    }
    count
}

/// How often a term occurs in a field. It may stop counting at `count_max`.
pub fn count_term(term: &Term, row: Row<'_>, field: usize, definition: &Definition, count_max: usize) -> usize {
    let (list, pattern) = match term {
        Term::Word(word) => {
            let text = TextValues::of(paid_values(row, field, FAST_BYTES));
            let forms = word.forms(!definition.fields[field].has(FieldFlag::NoStem));
            return forms.map(|(form, needle)| count_needle(text.list(form), needle, count_max)).sum();
        }
        Term::Tag { tag, .. } => return terms(paid_values(row, field, SLOW_BYTES)).any(|own| own == tag).into(),
        Term::Pattern(pattern) => (TextValues::of(paid_values(row, field, SLOW_BYTES)).list(Form::Spelling), pattern),
        Term::TagPattern { pattern, .. } => (paid_values(row, field, SLOW_BYTES), pattern),
    };
    terms(list).filter(|own| spelling::matches(pattern, own)).take(count_max).count()
}

pub fn occurs(term: &Term, row: Row<'_>, field: usize, definition: &Definition) -> bool {
    count_term(term, row, field, definition, 1) > 0
}

/// Lists the positions of those terms of a [`Clause::Tags`] that a row has, in order.
pub fn matching_tags(wanted: &[Term], row: Row<'_>, field: usize, found: &mut Vec<usize>) {
    let list = paid_values(row, field, SLOW_BYTES);
    let position_of = |own: &[u8]| {
        let order = |term: &Term| if let Term::Tag { tag, .. } = term { tag[..].cmp(own) } else { Ordering::Greater };
        wanted.binary_search_by(order).ok()
    };
    found.clear();
    found.extend(terms(list).filter_map(position_of));
    for (at, term) in wanted.iter().enumerate().rev() {
        let Term::TagPattern { pattern, .. } = term else { break };
        if meter::spend(1 + list.len() / SLOW_BYTES) && terms(list).any(|own| spelling::matches(pattern, own)) {
            found.push(at);
        }
    }
    found.sort_unstable();
    found.dedup();
}

/// Whether a clause looks at text.
pub fn reads_words(clause: &Clause) -> bool {
    match clause {
        Clause::And(clauses) | Clause::Or(clauses) => clauses.iter().any(reads_words),
        Clause::Not(inner) | Clause::Optional(inner) | Clause::Weighted(_, inner) => reads_words(inner),
        _ => matches!(clause, Clause::Text { .. } | Clause::Phrase { .. }),
    }
}

pub struct Evaluator<'a> {
    query: &'a Query,
    definition: &'a Definition,
    bm25: Option<&'a Bm25>,
    /// The postings of some terms, which save counting them in the text, and the current row's ID in those.
    lists: &'a [Option<PostingList>],
    doc_id: Option<DocId>,
    rulers: Vec<Ruler<'a>>,
    /// For the last row, its distance in each vector range that it is in.
    distances: Vec<Option<f32>>,
    found_tags: Vec<usize>,
}

impl<'a> Evaluator<'a> {
    /// Without `bm25`, all scores are zero.
    pub fn new(
        query: &'a Query,
        definition: &'a Definition,
        bm25: Option<&'a Bm25>,
        lists: &'a [Option<PostingList>],
    ) -> Self {
        Self {
            query,
            definition,
            bm25,
            lists,
            doc_id: None,
            rulers: query.ranges.iter().map(Ruler::new).collect(),
            distances: vec![None; query.ranges.len()],
            found_tags: Vec::new(),
        }
    }

    /// Whether even a known match must be judged, for its score or its distances.
    pub const fn needs_rows(&self) -> bool {
        self.bm25.is_some() || !self.rulers.is_empty()
    }

    /// The score of a row, if it matches. Pass its ID only if the postings there are those of this row alone.
    #[inline]
    pub fn judge(&mut self, row: Row<'_>, doc_id: Option<DocId>) -> Option<f64> {
        self.distances.fill(None);
        self.doc_id = doc_id;
        if row.is_rejected() { None } else { self.judge_clause(&self.query.filter, row) }
    }

    pub fn distances(&self) -> &[Option<f32>] {
        &self.distances
    }

    pub fn matches(&mut self, clause: &Clause, row: Row<'_>) -> bool {
        self.judge_clause(clause, row).is_some()
    }

    /// Adds the words and patterns by which a clause matches.
    pub fn add_matched_terms(&mut self, clause: &Clause, row: Row<'_>, terms: &mut BTreeSet<usize>) {
        match clause {
            _ if !self.matches(clause, row) => {}
            Clause::And(clauses) | Clause::Or(clauses) => {
                clauses.iter().for_each(|it| self.add_matched_terms(it, row, terms))
            }
            Clause::Optional(inner) | Clause::Weighted(_, inner) => self.add_matched_terms(inner, row, terms),
            Clause::Text { term, .. } => _ = terms.insert(*term),
            Clause::Phrase { words, .. } => terms.extend(words),
            _ => {}
        }
    }

    /// Those of some terms that match one word of a field.
    pub fn terms_of(&self, word: &[u8], field: usize, terms: &BTreeSet<usize>) -> impl Iterator<Item = usize> {
        const STEM_STEPS: usize = 16;
        let has_stems = !self.definition.fields[field].has(FieldFlag::NoStem);
        let stem = LazyCell::new(move || {
            (word.len() >= STEMMED_BYTES_MIN && meter::spend(STEM_STEPS))
                .then(|| self.definition.language.stem(word))?
        });
        terms.iter().copied().take_while(|_| meter::spend(1)).filter(move |term| match &self.query.terms[*term] {
            Term::Word(wanted) => wanted.forms(has_stems).any(|(form, needle)| match form {
                Form::Spelling => word == needle.term(),
                Form::Stem => stem.as_deref() == Some(needle.term()),
            }),
            Term::Pattern(pattern) => spelling::matches(pattern, word),
            Term::Tag { .. } | Term::TagPattern { .. } => false,
        })
    }

    fn judge_clause(&mut self, clause: &Clause, row: Row<'_>) -> Option<f64> {
        if !meter::spend(1) {
            return None;
        }
        let needs_all = self.needs_rows();
        match clause {
            Clause::And(clauses) => clauses.iter().map(|clause| self.judge_clause(clause, row)).sum(),
            Clause::Or(clauses) => {
                let mut scores = clauses.iter().filter_map(|clause| self.judge_clause(clause, row));
                if needs_all { scores.reduce(|sum, score| sum + score) } else { scores.next() }
            }
            Clause::Not(inner) => self.judge_clause(inner, row).is_none().then_some(0.0),
            Clause::Optional(inner) if needs_all => self.judge_clause(inner, row).or(Some(0.0)),
            Clause::Optional(_) | Clause::All | Clause::Keys => Some(0.0),
            Clause::Nothing => None,
            Clause::Weighted(weight, inner) => self.judge_clause(inner, row).map(|score| score * weight),
            Clause::Text { scope, term } => {
                let known = self.occurrences(*term);
                let is_in = |field: &usize| self.count(*term, known, row, *field, 1) > 0;
                scope.iter().any(is_in).then(|| self.score(*term, known, row))
            }
            Clause::Phrase { scope, words, needle } => {
                let mut texts = scope.iter().map(|field| TextValues::of(paid_values(row, *field, FAST_BYTES)));
                texts
                    .any(|text| count_needle(text.list(Form::Spelling), needle, 1) > 0)
                    .then(|| words.iter().fold(0.0, |sum, word| sum + self.score(*word, self.occurrences(*word), row)))
            }
            Clause::Tags { field, terms } => {
                matching_tags(&self.query.terms[terms.clone()], row, *field, &mut self.found_tags);
                let scores = self.found_tags.iter().map(|at| self.bm25.map_or(0.0, |bm25| bm25.idf(terms.start + at)));
                scores.reduce(|sum, score| sum + score)
            }
            Clause::Numbers { field, range } => {
                numbers(paid_values(row, *field, FAST_BYTES)).any(|number| range.contains(&number)).then_some(0.0)
            }
            &Clause::Circle { field, longitude, latitude, radius_m } => {
                let mut coordinates = numbers(paid_values(row, field, SLOW_BYTES / 4));
                let mut points = std::iter::from_fn(|| {
                    Some(GeoPoint { latitude: coordinates.next()?, longitude: coordinates.next()? })
                });
                points.any(|point| point.distance_m(GeoPoint { longitude, latitude }) <= radius_m).then_some(0.0)
            }
            Clause::Missing { field } => {
                (meter::spend(field / 8) && row.fields().nth(*field).flatten().is_none()).then_some(0.0)
            }
            Clause::Near { range, radius } => {
                let ruler = &self.rulers[*range];
                self.distances[*range] = ruler
                    .distance(paid_values(row, ruler.probe.field, FAST_BYTES))
                    .filter(|distance| distance <= radius);
                self.distances[*range].map(|_| 0.0)
            }
        }
    }

    /// A term's postings in the current row, if they are known.
    fn occurrences(&self, term: usize) -> Option<&'a [Occurrence]> {
        Some(self.lists.get(term)?.as_ref()?.at(self.doc_id?))
    }

    fn count(&self, term: usize, known: Option<&[Occurrence]>, row: Row<'_>, field: usize, count_max: usize) -> usize {
        let by_postings = known.filter(|known| meter::spend(1 + known.len() / SLOW_BYTES)).and_then(|known| {
            known.iter().filter(|it| usize::from(it.field) == field).map(|it| it.count().map(usize::from)).sum()
        });
        by_postings.unwrap_or_else(|| count_term(&self.query.terms[term], row, field, self.definition, count_max))
    }

    /// As in Redis, a word that matches counts in all text fields of its document.
    fn score(&self, term: usize, known: Option<&[Occurrence]>, row: Row<'_>) -> f64 {
        let Some(bm25) = self.bm25.filter(|bm25| bm25.idf(term) > 0.0 && meter::spend(1)) else { return 0.0 };
        let weighted =
            bm25.fields().map(|(field, weight)| weight * self.count(term, known, row, field, usize::MAX) as f64);
        bm25.score(term, weighted.fold(0.0, |sum, count| sum + count), document_length(row, bm25.fields()))
    }
}
