//! Score ranges and lexicographic ranges for sorted set queries.

use std::cmp::Ordering;

/// A range of scores. Each bound is inclusive unless marked otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreRange {
    /// The lowest score.
    pub min: f64,
    /// Whether `min` is exclusive.
    pub without_min: bool,
    /// The highest score.
    pub max: f64,
    /// Whether `max` is exclusive.
    pub without_max: bool,
}

/// One end of a range of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexBound<'a> {
    /// Before all members.
    Lowest,
    /// After all members.
    Highest,
    /// An inclusive bound.
    Including(&'a [u8]),
    /// An exclusive bound.
    Excluding(&'a [u8]),
}

impl LexBound<'_> {
    /// Compares `member` with the bound. A member equal to an exclusive bound gives `excluded`.
    fn order_of(self, member: &[u8], excluded: Ordering) -> Ordering {
        match self {
            Self::Lowest => Ordering::Greater,
            Self::Highest => Ordering::Less,
            Self::Including(bound) => member.cmp(bound),
            Self::Excluding(bound) => member.cmp(bound).then(excluded),
        }
    }
}

/// A range of members in byte order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LexRange<'a> {
    /// The lower bound.
    pub min: LexBound<'a>,
    /// The upper bound.
    pub max: LexBound<'a>,
}

impl LexRange<'_> {
    /// Whether `member` satisfies the lower bound.
    pub fn reaches(&self, member: &[u8]) -> bool {
        self.min.order_of(member, Ordering::Less).is_ge()
    }

    /// Whether `member` satisfies the upper bound.
    pub fn lasts_to(&self, member: &[u8]) -> bool {
        self.max.order_of(member, Ordering::Greater).is_le()
    }
}
