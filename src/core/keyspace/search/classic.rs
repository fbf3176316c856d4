//! The scorers that Redis had before standard BM25. They read the row of every match.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use super::bm25::document_length;
use super::evaluate::{Evaluator, count_term, matching_tags, paid_values};
use super::row::{Row, TextValues, terms};
use crate::keyspace::call::meter;
use crate::protocol::search::query::{Clause, Form, Query};
use crate::protocol::search::{Allowance, Definition, FieldFlag, Scorer, SearchResult, Statistics};

/// Clients compare scores exactly, and Redis has this as a 32-bit float.
const K1: f64 = 1.2_f32 as f64;
/// The memory for each word of a row while it is scored.
const WORD_BYTES: usize = 64;

pub struct ClassicScorer<'a> {
    scorer: Scorer,
    query: &'a Query,
    definition: &'a Definition,
    evaluator: Evaluator<'a>,
    /// The inverse document frequency of each term, or zero if it has no score.
    idfs: Vec<f64>,
    mean_length: f64,
    /// The text fields with their weights.
    fields: Vec<(usize, f64)>,
    all_terms: BTreeSet<usize>,
    recent: RecentWords,
}

/// A set of terms, by their numbers modulo its width.
type TermMask = u64;

fn mask_of(terms: impl Iterator<Item = usize>) -> TermMask {
    terms.fold(0, |mask, term| mask | 1 << (term % TermMask::BITS as usize))
}

/// The terms that recent words match, so that those need not be stemmed again.
#[derive(Default)]
struct RecentWords(Vec<([u8; 16], TermMask)>);

impl RecentWords {
    const COUNT: usize = 16 << 10;

    /// The terms that a word matches. `find` is called if they are not known.
    fn terms_of(&mut self, word: &[u8], has_stems: bool, find: impl FnOnce() -> TermMask) -> TermMask {
        let mut key = [0; 16];
        let Some(bytes) = key.get_mut(1..=word.len()) else { return find() };
        bytes.copy_from_slice(word);
        // An unused entry starts with zero.
        key[0] = 1 + 2 * word.len() as u8 + u8::from(has_stems);
        if self.0.is_empty() {
            self.0 = vec![([0; 16], 0); Self::COUNT];
        }
        let entry = &mut self.0[xxh3_64(word) as usize % Self::COUNT];
        if entry.0 != key {
            *entry = (key, find());
        }
        entry.1
    }
}

fn words_of(row: Row<'_>, field: usize) -> impl Iterator<Item = &[u8]> {
    terms(TextValues::of(paid_values(row, field, 2)).list(Form::Spelling))
}

impl<'a> ClassicScorer<'a> {
    pub fn new(scorer: Scorer, statistics: &Statistics, query: &'a Query, definition: &'a Definition) -> Self {
        let mut idfs = vec![0.0; query.terms.len()];
        for (term, count) in query.counted_terms().zip(&statistics.frequencies) {
            idfs[term] = (1 + statistics.documents / count.max(&1)).ilog2().into();
        }
        let evaluator = Evaluator::new(query, definition, None, &[]);
        let mean_length = statistics.mean_length(definition);
        let (fields, all_terms) = (definition.text_fields().collect(), (0..query.terms.len()).collect());
        let recent = RecentWords::default();
        Self { scorer, query, definition, evaluator, idfs, mean_length, fields, all_terms, recent }
    }

    /// The score of a row that matches.
    pub fn score(&mut self, row: Row<'_>, allowance: &mut Allowance) -> SearchResult<f64> {
        let words = document_length(row, self.fields.iter().map(|(field, _)| (*field, 1.0)));
        allowance.borrow(words as usize * WORD_BYTES)?;
        let filter = &self.query.filter;
        let divisor = match self.scorer {
            Scorer::DocumentScore => return Ok(1.0),
            Scorer::Hamming => return Ok(0.0),
            Scorer::DisjunctionMax => return Ok(self.sum(filter, row)),
            Scorer::TfIdf => self.highest_frequency(row),
            Scorer::TfIdfByLength => document_length(row, self.fields.iter().copied()),
            _ => 1.0,
        };
        Ok(if divisor > 0.0 { self.sum(filter, row) / divisor / self.slop(filter, row) as f64 } else { 0.0 })
    }

    fn of_term(&self, frequency: f64, idf: f64) -> f64 {
        match self.scorer {
            Scorer::DisjunctionMax if idf > 0.0 => frequency,
            Scorer::OldBm25 => idf * frequency / (frequency + K1 * (0.5 + 0.5 * self.mean_length)),
            _ => frequency * idf,
        }
    }

    fn of_text(&self, term: usize, row: Row<'_>) -> f64 {
        let count = |field| count_term(&self.query.terms[term], row, field, self.definition, usize::MAX) as f64;
        self.of_term(self.fields.iter().map(|(field, weight)| weight * count(*field)).sum(), self.idfs[term])
    }

    /// Zero unless the clause matches.
    fn sum(&mut self, clause: &Clause, row: Row<'_>) -> f64 {
        let add = |sum: f64, score: f64| sum + score;
        let unite = if self.scorer == Scorer::DisjunctionMax { f64::max } else { add };
        match clause {
            Clause::Or(clauses) => clauses.iter().map(|it| self.sum(it, row)).fold(0.0, unite),
            Clause::Optional(inner) => self.sum(inner, row),
            Clause::Weighted(weight, inner) => weight * self.sum(inner, row),
            _ if !self.evaluator.matches(clause, row) => 0.0,
            Clause::And(clauses) => clauses.iter().map(|it| self.sum(it, row)).fold(0.0, add),
            Clause::Text { term, .. } => self.of_text(*term, row),
            Clause::Phrase { words, .. } => words.iter().map(|word| self.of_text(*word, row)).fold(0.0, add),
            Clause::Tags { field, terms } => {
                let mut found = Vec::new();
                matching_tags(&self.query.terms[terms.clone()], row, *field, &mut found);
                found.iter().map(|at| self.of_term(1.0, self.idfs[terms.start + at])).fold(0.0, unite)
            }
            Clause::All | Clause::Numbers { .. } | Clause::Circle { .. } if self.query.scores_tags => {
                self.of_term(1.0, 1.0)
            }
            _ => 0.0,
        }
    }

    fn highest_frequency(&self, row: Row<'_>) -> f64 {
        let mut frequencies = BTreeMap::new();
        for (field, weight) in &self.fields {
            // The hashes decide nearly all comparisons.
            words_of(row, *field).for_each(|word| *frequencies.entry((xxh3_64(word), word)).or_insert(0.0) += weight);
        }
        frequencies.into_values().fold(0.0, f64::max)
    }

    /// How far apart the words of the query's top-level operands are: the Euclidean norm of the least distances between
    /// each operand and the next.
    fn slop(&mut self, clause: &Clause, row: Row<'_>) -> usize {
        let operands = match clause {
            Clause::And(clauses) | Clause::Or(clauses) => clauses,
            Clause::Optional(inner) | Clause::Weighted(_, inner) => return self.slop(inner, row),
            Clause::Phrase { words, .. } => return words.len().saturating_sub(1).isqrt().max(1),
            _ => return 1,
        };
        let matching = Vec::from_iter(operands.iter().filter(|it| self.evaluator.matches(it, row)));
        if matching.len() < 2 {
            return 1;
        }
        let mut previous: Vec<usize> = Vec::new();
        let mut squares = 0_usize;
        for positions in matching.iter().map(|it| self.positions(it, row)).filter(|it| !it.is_empty()) {
            let distances = positions.iter().flat_map(|position| {
                let before = previous.partition_point(|it| it < position).saturating_sub(1);
                previous[before..].iter().take(2).map(|it| it.abs_diff(*position))
            });
            squares = squares.saturating_add(distances.min().unwrap_or(0).pow(2));
            previous = positions;
        }
        if squares > 0 { squares.isqrt() } else { matching.len() - 1 }
    }

    /// The positions of the words by which a clause matches. They continue from field to field.
    fn positions(&mut self, clause: &Clause, row: Row<'_>) -> Vec<usize> {
        let mut terms = BTreeSet::new();
        self.evaluator.add_matched_terms(clause, row, &mut terms);
        let words = self.fields.iter().flat_map(|(field, _)| words_of(row, *field).map(|word| (word, *field)));
        let words = words.take_while(|_| !terms.is_empty() && meter::spend(1)).enumerate();
        let wanted = mask_of(terms.iter().copied());
        let are_masks_exact = self.all_terms.len() <= TermMask::BITS as usize;
        let mut matches = |word: &[u8], field: usize| {
            let has_stems = !self.definition.fields[field].has(FieldFlag::NoStem);
            let find = || mask_of(self.evaluator.terms_of(word, field, &self.all_terms));
            self.recent.terms_of(word, has_stems, find) & wanted != 0
                && (are_masks_exact || self.evaluator.terms_of(word, field, &terms).next().is_some())
        };
        words.filter(|(_, (word, field))| matches(word, *field)).map(|(position, _)| position).collect()
    }
}
