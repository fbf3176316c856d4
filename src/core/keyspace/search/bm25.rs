//! BM25 scores (Robertson and Zaragoza, 2009). A field's weight multiplies both its term frequencies and its length.

use super::row::{Row, TextValues};
use crate::planted::{self, Bug};
use crate::protocol::search::query::Query;
use crate::protocol::search::{Definition, Statistics};

const K1: f64 = 1.2;
const B: f64 = 0.75;

/// The weighted number of words in some text fields, which are in order.
pub fn document_length(row: Row<'_>, fields: impl Iterator<Item = (usize, f64)>) -> f64 {
    let mut all = row.fields().enumerate();
    fields.fold(0.0, |sum, (field, weight)| {
        let values = all.find(|(number, _)| *number == field).and_then(|(_, values)| values);
        sum + weight * TextValues::of(values.unwrap_or_default()).word_count as f64
    })
}

/// A document's length in one byte, rounded down by up to 8 words or 2%. So it gives an upper bound on a score (I10), and
/// most edits leave it unchanged, and with it the postings of the other words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LengthNorm(pub u8);

impl LengthNorm {
    const LENGTHS: [u16; 256] = {
        let mut lengths = [0; 256];
        let mut at = 1;
        while at < lengths.len() {
            let step = match lengths[at - 1] {
                ..4 => 1,
                length @ 4..32 => length / 4,
                32..400 => 8,
                length => length / 50,
            };
            lengths[at] = lengths[at - 1] + step;
            at += 1;
        }
        lengths
    };

    pub fn of(length: f64) -> Self {
        let at = Self::LENGTHS[1..].partition_point(|it| f64::from(*it) <= length) as u8;
        Self(at.saturating_add(planted::is(Bug::ScoreBoundTooLow).into()))
    }
}

pub struct Bm25 {
    /// The inverse document frequency of each term, or zero if it has no score.
    idfs: Vec<f64>,
    mean_length: f64,
    /// The text fields with their weights.
    fields: Vec<(usize, f64)>,
    /// The [`Self::damping`] for the shortest length of each [`LengthNorm`].
    dampings: [f64; 256],
}

impl Bm25 {
    pub fn new(statistics: &Statistics, query: &Query, definition: &Definition) -> Self {
        let fields = Vec::from_iter(definition.text_fields());
        let mut idfs = vec![0.0; query.terms.len()];
        for (term, &count) in query.counted_terms().zip(&statistics.frequencies) {
            idfs[term] =
                libm::log(1.0 + (statistics.documents.saturating_sub(count) as f64 + 0.5) / (count as f64 + 0.5));
        }
        let mean_length = statistics.mean_length(definition);
        let dampings = LengthNorm::LENGTHS.map(|length| Self::damping(length.into(), mean_length));
        Self { idfs, mean_length, fields, dampings }
    }

    /// The frequency at which a term gets half of its highest score.
    #[inline]
    fn damping(length: f64, mean_length: f64) -> f64 {
        K1 * (1.0 - B + B * length / mean_length)
    }

    pub fn fields(&self) -> impl Iterator<Item = (usize, f64)> {
        self.fields.iter().copied()
    }

    /// This is also the score of a tag, which counts as one occurrence in a document of the mean length.
    #[inline]
    pub fn idf(&self, term: usize) -> f64 {
        self.idfs[term]
    }

    #[inline]
    pub fn score(&self, term: usize, frequency: f64, length: f64) -> f64 {
        self.damped(term, frequency, Self::damping(length, self.mean_length))
    }

    /// An upper bound on the score of a document with this norm.
    #[inline]
    pub fn score_max(&self, term: usize, frequency: f64, length: LengthNorm) -> f64 {
        self.damped(term, frequency, self.dampings[usize::from(length.0)])
    }

    #[inline]
    fn damped(&self, term: usize, frequency: f64, damping: f64) -> f64 {
        self.idfs[term] * frequency * (K1 + 1.0) / (frequency + damping)
    }
}
