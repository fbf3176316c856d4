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

/// A document's length in one byte, rounded down to four steps for each doubling. So it gives an upper bound on a score (I10), and
/// most edits leave it unchanged, and with it the postings of the other words.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LengthNorm(pub u8);

impl LengthNorm {
    /// It keeps the exponent of an `f64`, and two bits of the mantissa.
    const DROPPED_BITS: u32 = 50;
    /// Lengths up to this one count as zero.
    const ZERO: u64 = (1.0_f64 / 1_048_576.0).to_bits() >> Self::DROPPED_BITS;

    pub fn of(length: f64) -> Self {
        let steps = (length.to_bits() >> Self::DROPPED_BITS).saturating_sub(Self::ZERO);
        Self(u8::try_from(steps + u64::from(planted::is(Bug::ScoreBoundTooLow))).unwrap_or(u8::MAX))
    }

    #[inline]
    pub fn lower_bound(self) -> f64 {
        if self.0 == 0 { 0.0 } else { f64::from_bits((Self::ZERO + u64::from(self.0)) << Self::DROPPED_BITS) }
    }
}

pub struct Bm25 {
    /// The inverse document frequency of each term, or zero if it has no score.
    idfs: Vec<f64>,
    mean_length: f64,
    /// The text fields with their weights.
    fields: Vec<(usize, f64)>,
}

impl Bm25 {
    pub fn new(statistics: &Statistics, query: &Query, definition: &Definition) -> Self {
        let fields = Vec::from_iter(definition.text_fields());
        let mut idfs = vec![0.0; query.terms.len()];
        for (term, &count) in query.counted_terms().zip(&statistics.frequencies) {
            idfs[term] =
                libm::log(1.0 + (statistics.documents.saturating_sub(count) as f64 + 0.5) / (count as f64 + 0.5));
        }
        Self { idfs, mean_length: statistics.mean_length(definition), fields }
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
        self.idfs[term] * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * length / self.mean_length))
    }
}
