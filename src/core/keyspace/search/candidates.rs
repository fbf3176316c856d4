//! What the postings say about each document, and the Boolean operations on that.
//!
//! The logic has three values (Kleene's), because postings cannot decide every clause. So any clause may be left to the rows, without
//! affecting the result.

use super::doc_id::DocId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Matches {
    No,
    /// Its row decides.
    Maybe,
    Yes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Verdict {
    pub matches: Matches,
    /// An upper bound on its score, apart from rounding. Zero if it does not match.
    pub score_max: f64,
}

impl Verdict {
    pub const NO: Self = Self::unscored(Matches::No);

    pub const fn unscored(matches: Matches) -> Self {
        Self { matches, score_max: 0.0 }
    }

    #[inline]
    pub fn and(self, other: Self) -> Self {
        match self.matches.min(other.matches) {
            Matches::No => Self::NO,
            matches => Self { matches, score_max: self.score_max + other.score_max },
        }
    }

    #[inline]
    pub fn or(self, other: Self) -> Self {
        Self { matches: self.matches.max(other.matches), score_max: self.score_max + other.score_max }
    }

    pub const fn negated(self) -> Self {
        Self::unscored(match self.matches {
            Matches::No => Matches::Yes,
            Matches::Maybe => Matches::Maybe,
            Matches::Yes => Matches::No,
        })
    }

    /// Whether it is known to match, and to score less than this.
    #[inline]
    pub fn is_match_below(self, score: f64) -> bool {
        /// The bound and the exact score add their terms in different orders.
        const ROUNDING: f64 = 1.0 + 1e-9;
        self.matches == Matches::Yes && self.score_max * ROUNDING < score
    }
}

/// A verdict for every document of an index, including the stale ones.
#[derive(Debug)]
pub struct Candidates {
    /// Sorted and distinct.
    listed: Vec<(DocId, Verdict)>,
    others: Verdict,
}

impl Candidates {
    pub const fn all(verdict: Verdict) -> Self {
        Self { listed: Vec::new(), others: verdict }
    }

    pub fn only(listed: Vec<(DocId, Verdict)>) -> Self {
        debug_assert!(listed.is_sorted_by(|one, other| one.0 < other.0));
        Self { listed, others: Verdict::NO }
    }

    /// Only these IDs, in any order.
    pub fn unscored(mut doc_ids: Vec<DocId>, matches: Matches) -> Self {
        doc_ids.sort_unstable();
        doc_ids.dedup();
        Self::only(doc_ids.into_iter().map(|doc_id| (doc_id, Verdict::unscored(matches))).collect())
    }

    /// The candidates, unless all unlisted documents are candidates too.
    pub fn as_list(&self) -> Option<&[(DocId, Verdict)]> {
        (self.others.matches == Matches::No).then_some(&self.listed)
    }

    pub const fn listed_count(&self) -> usize {
        self.listed.len()
    }

    /// At most how many of so many documents may match. `counts` is asked about listed IDs, in order.
    pub fn count_among(&self, documents: usize, mut counts: impl FnMut(DocId) -> bool) -> usize {
        match self.as_list() {
            Some(listed) => listed.iter().filter(|it| counts(it.0)).count(),
            None => documents - self.listed.iter().filter(|it| it.1.matches == Matches::No).count(),
        }
    }

    pub fn lookup(&self) -> Lookup<'_> {
        Lookup { candidates: self, listed: IdFilter::of(&self.listed) }
    }

    /// Returns a function that gives the verdicts of IDs in ascending order.
    pub fn cursor(&self) -> impl FnMut(DocId) -> Verdict {
        let mut rest = &self.listed[..];
        move |doc_id| {
            rest = &rest[rest.iter().take_while(|it| it.0 < doc_id).count()..];
            rest.first().filter(|it| it.0 == doc_id).map_or(self.others, |it| it.1)
        }
    }

    pub fn map(mut self, change: impl Fn(Verdict) -> Verdict) -> Self {
        self.others = change(self.others);
        self.listed.retain_mut(|(_, verdict)| {
            *verdict = change(*verdict);
            *verdict != self.others
        });
        self
    }

    /// The intersection or the union, in one pass over both lists.
    #[inline]
    pub fn merge(self, other: Self, join: impl Fn(Verdict, Verdict) -> Verdict) -> Self {
        let others = join(self.others, other.others);
        let mut listed = Vec::with_capacity(self.listed.len() + other.listed.len());
        let mut add = |doc_id, verdict| {
            if verdict != others {
                listed.push((doc_id, verdict));
            }
        };
        let mut left = &self.listed[..];
        let mut right = &other.listed[..];
        while let (Some(one), Some(two)) = (left.first(), right.first()) {
            // IDs are hashes, so a branch on their order would be mispredicted half of the time.
            let is_left = one.0 <= two.0;
            let is_right = two.0 <= one.0;
            let first = [&self.others, &one.1][usize::from(is_left)];
            let second = [&other.others, &two.1][usize::from(is_right)];
            add(one.0.min(two.0), join(*first, *second));
            left = &left[usize::from(is_left)..];
            right = &right[usize::from(is_right)..];
        }
        left.iter().for_each(|(doc_id, verdict)| add(*doc_id, join(*verdict, other.others)));
        right.iter().for_each(|(doc_id, verdict)| add(*doc_id, join(self.others, *verdict)));
        Self { listed, others }
    }
}

/// A Bloom filter of IDs, whose low bits are a hash.
pub struct IdFilter {
    bits: Vec<u64>,
    count: usize,
}

impl IdFilter {
    pub fn of(listed: &[(DocId, Verdict)]) -> Self {
        let mut filter = Self { bits: vec![0; (listed.len() / 4).next_power_of_two()], count: listed.len() };
        for (doc_id, _) in listed {
            let (word, mask) = filter.bit_of(*doc_id);
            filter.bits[word] |= mask;
        }
        filter
    }

    /// How many IDs it was made of.
    pub const fn count(&self) -> usize {
        self.count
    }

    #[inline]
    const fn bit_of(&self, doc_id: DocId) -> (usize, u64) {
        ((doc_id / 64) as usize & (self.bits.len() - 1), 1 << (doc_id % 64))
    }

    #[inline]
    pub fn may_have(&self, doc_id: DocId) -> bool {
        let (word, mask) = self.bit_of(doc_id);
        self.bits[word] & mask != 0
    }
}

/// Gives the verdicts of IDs in any order.
pub struct Lookup<'a> {
    candidates: &'a Candidates,
    listed: IdFilter,
}

impl Lookup<'_> {
    /// A faster test than [`Self::matches`], which passes some more documents.
    #[inline]
    pub fn may_match(&self, doc_id: DocId) -> bool {
        self.candidates.others.matches != Matches::No || self.listed.may_have(doc_id)
    }

    #[inline]
    pub fn matches(&self, doc_id: DocId) -> Matches {
        let Candidates { listed, others } = self.candidates;
        let listed = if self.listed.may_have(doc_id) { &listed[..] } else { &[] };
        listed.binary_search_by_key(&doc_id, |it| it.0).map_or(others.matches, |at| listed[at].1.matches)
    }
}
