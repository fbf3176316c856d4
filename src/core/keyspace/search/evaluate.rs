//! Decides whether a row matches a query, and with which score. Scores are BM25 (Robertson and Zaragoza, 2009).
//!
//! Once the meter has run out, verdicts are arbitrary. The search then fails or starts again.

use memchr::memmem;

use super::distance::Ruler;
use super::row::{Row, TextValues, numbers, terms};
use super::spelling;
use crate::keyspace::call::meter;
use crate::keyspace::commands::geo::GeoPoint;
use crate::protocol::search::query::{Clause, Form, Needle, Query, Word};
use crate::protocol::search::{Definition, FieldFlag, Statistics};

const K1: f64 = 1.2;
const B: f64 = 0.75;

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

fn count_needle(mut list: &[u8], needle: &Needle) -> usize {
    let needle = needle.delimited();
    let mut count = 0;
    while needle.len() <= list.len()
        && meter::spend(2)
        && let Some(start) = memmem::find(list, needle)
    {
        // The next term starts with this one's last delimiter.
        list = &list[start + needle.len() - 1..];
        count += 1;
    }
    count
}

/// How often a word occurs in a field.
pub fn count_word(word: &Word, row: Row<'_>, field: usize, definition: &Definition) -> usize {
    let text = TextValues::of(paid_values(row, field, FAST_BYTES));
    word.forms(!definition.fields[field].has(FieldFlag::NoStem))
        .map(|(form, needle)| count_needle(text.list(form), needle))
        .sum()
}

/// Whether a clause looks at text.
pub fn reads_words(clause: &Clause) -> bool {
    match clause {
        Clause::And(clauses) | Clause::Or(clauses) => clauses.iter().any(reads_words),
        Clause::Not(inner) | Clause::Optional(inner) | Clause::Weighted(_, inner) => reads_words(inner),
        _ => matches!(clause, Clause::Word { .. } | Clause::Phrase { .. } | Clause::Spelling { .. }),
    }
}

struct Scorer {
    /// The inverse document frequency of each word.
    rarities: Vec<f64>,
    mean_length: f64,
    /// The text fields with their weights.
    fields: Vec<(usize, f64)>,
}

impl Scorer {
    fn new(statistics: &Statistics, definition: &Definition) -> Self {
        let fields = Vec::from_iter(definition.text_fields());
        let rarity = |&count: &u64| {
            libm::log(1.0 + (statistics.documents.saturating_sub(count) as f64 + 0.5) / (count as f64 + 0.5))
        };
        let length: f64 = fields.iter().map(|(field, weight)| weight * statistics.lengths[*field] as f64).sum();
        // The first document may have been written after the statistics were taken.
        let mean_length = if length > 0.0 { length / statistics.documents as f64 } else { 1.0 };
        Self { rarities: statistics.frequencies.iter().map(rarity).collect(), mean_length, fields }
    }
}

pub struct Evaluator<'a> {
    query: &'a Query,
    definition: &'a Definition,
    scorer: Option<Scorer>,
    rulers: Vec<Ruler<'a>>,
    /// For the last row, its distance in each vector range that it is in.
    distances: Vec<Option<f32>>,
}

impl<'a> Evaluator<'a> {
    /// Without statistics, all scores are zero.
    pub fn new(query: &'a Query, definition: &'a Definition, statistics: Option<&Statistics>) -> Self {
        Self {
            query,
            definition,
            scorer: statistics.map(|it| Scorer::new(it, definition)),
            rulers: query.ranges.iter().map(Ruler::new).collect(),
            distances: vec![None; query.ranges.len()],
        }
    }

    /// The score of a row, if it matches.
    #[inline]
    pub fn judge(&mut self, row: Row<'_>) -> Option<f64> {
        self.distances.fill(None);
        if row.is_rejected() { None } else { self.judge_clause(&self.query.filter, row) }
    }

    pub fn distances(&self) -> &[Option<f32>] {
        &self.distances
    }

    fn judge_clause(&mut self, clause: &Clause, row: Row<'_>) -> Option<f64> {
        if !meter::spend(1) {
            return None;
        }
        let needs_all = self.scorer.is_some() || !self.rulers.is_empty();
        match clause {
            Clause::And(clauses) => clauses.iter().map(|clause| self.judge_clause(clause, row)).sum(),
            Clause::Or(clauses) => {
                let mut scores = clauses.iter().filter_map(|clause| self.judge_clause(clause, row));
                if needs_all { scores.reduce(|sum, score| sum + score) } else { scores.next() }
            }
            Clause::Not(inner) => self.judge_clause(inner, row).is_none().then_some(0.0),
            Clause::Optional(inner) if needs_all => self.judge_clause(inner, row).or(Some(0.0)),
            Clause::Optional(_) | Clause::All => Some(0.0),
            Clause::Nothing => None,
            Clause::Weighted(weight, inner) => self.judge_clause(inner, row).map(|score| score * weight),
            Clause::Word { scope, word } => scope
                .iter()
                .any(|field| count_word(&self.query.words[*word], row, *field, self.definition) > 0)
                .then(|| self.score(*word, row)),
            Clause::Phrase { scope, words, needle } => {
                let mut texts = scope.iter().map(|field| TextValues::of(paid_values(row, *field, FAST_BYTES)));
                texts
                    .any(|text| count_needle(text.list(Form::Spelling), needle) > 0)
                    .then(|| words.iter().fold(0.0, |sum, word| sum + self.score(*word, row)))
            }
            Clause::Spelling { scope, pattern } => {
                let texts = scope.iter().map(|field| TextValues::of(paid_values(row, *field, SLOW_BYTES)));
                texts
                    .flat_map(|text| terms(text.list(Form::Spelling)))
                    .any(|word| spelling::matches(pattern, word))
                    .then_some(0.0)
            }
            Clause::Tags { field, exact, patterns } => {
                let fits_pattern = |tag: &[u8]| {
                    patterns.iter().any(|it| meter::spend(1 + tag.len() / FAST_BYTES) && spelling::matches(it, tag))
                };
                terms(paid_values(row, *field, SLOW_BYTES))
                    .any(|tag| exact.binary_search_by(|it| it[..].cmp(tag)).is_ok() || fits_pattern(tag))
                    .then_some(0.0)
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

    /// As in Redis, a word that matches counts in all text fields of its document.
    fn score(&self, word: usize, row: Row<'_>) -> f64 {
        let Some(scorer) = self.scorer.as_ref().filter(|_| meter::spend(1)) else { return 0.0 };
        let mut frequency = 0.0;
        let mut length = 0.0;
        for &(field, weight) in &scorer.fields {
            frequency += weight * count_word(&self.query.words[word], row, field, self.definition) as f64;
            length += weight * TextValues::of(row.values(field)).word_count as f64;
        }
        scorer.rarities[word] * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * length / scorer.mean_length))
    }
}
