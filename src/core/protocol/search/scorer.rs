//! The choices of `SCORER`.

use super::arguments::Arguments;
use super::errors::SearchResult;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scorer {
    Bm25,
    /// Divided by the best score.
    RelativeBm25,
    /// Mapped to the range from 0 to 1.
    SaturatedBm25,
    TfIdf,
    TfIdfByLength,
    /// The variant of older Redis releases, which ignores a document's own length.
    OldBm25,
    DisjunctionMax,
    /// No document has a score or a payload of its own, so these two are constant.
    DocumentScore,
    Hamming,
}

const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25),
    ("BM25STD.NORM", Scorer::RelativeBm25),
    ("BM25STD.TANH", Scorer::SaturatedBm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("BM25", Scorer::OldBm25),
    ("DISMAX", Scorer::DisjunctionMax),
    ("DOCSCORE", Scorer::DocumentScore),
    ("HAMMING", Scorer::Hamming),
];

impl Scorer {
    pub(super) fn named(name: &[u8]) -> SearchResult<Self> {
        Arguments(&[name]).choice("SCORER", SCORERS)
    }

    /// Whether it is not based on standard BM25, so that postings give no bound on its scores.
    pub const fn is_classic(self) -> bool {
        !matches!(self, Self::Bm25 | Self::RelativeBm25 | Self::SaturatedBm25)
    }

    /// By what the proxy divides these scores, which include the best.
    pub(super) fn divisor(self, scores: impl Iterator<Item = f64>) -> f64 {
        if self == Self::RelativeBm25 { scores.fold(f64::MIN_POSITIVE, f64::max) } else { 1.0 }
    }
}
