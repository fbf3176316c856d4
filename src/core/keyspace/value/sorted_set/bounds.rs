//! Score ranges and lexicographic ranges for sorted set queries.

use std::cmp::Ordering;

/// A range of scores. Each bound is inclusive unless marked otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreRange {
    pub min: f64,
    pub without_min: bool,
    pub max: f64,
    pub without_max: bool,
}

/// One end of a range of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LexBound<'a> {
    Lowest,
    Highest,
    Including(&'a [u8]),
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
    pub min: LexBound<'a>,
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
