//! Parses ranges of ranks, scores and members.

use std::ops::Range;

use super::super::arguments::index_range;
use crate::keyspace::call::{ErrorReply, integer};
use crate::keyspace::value::{LexBound, LexRange, ScoreRange, SortedSet};
use crate::protocol::numbers::parse_bound;
use crate::protocol::resp::request::Args;

const NOT_SCORES: &str = "ERR min or max is not a float";
const NOT_MEMBERS: &str = "ERR min or max not valid string range item";

/// What a range's bounds refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    Rank,
    Score,
    /// Members, by their bytes.
    Member,
}

/// A range of a sorted set.
#[derive(Clone, Copy, Debug)]
pub enum Interval<'a> {
    /// An inclusive range of ranks. Negative ones count from the end.
    Ranks(i64, i64),
    Scores(ScoreRange),
    Members(LexRange<'a>),
}

impl<'a> Interval<'a> {
    /// The range from the argument at `min` to the one at `max`.
    pub fn parse(args: Args<'a>, measure: Measure, min: usize, max: usize) -> Result<Self, ErrorReply> {
        Ok(match measure {
            Measure::Rank => Self::Ranks(integer(args, min)?, integer(args, max)?),
            Measure::Score => {
                let (min, without_min) = score_bound(args.get(min)).ok_or(NOT_SCORES)?;
                let (max, without_max) = score_bound(args.get(max)).ok_or(NOT_SCORES)?;
                Self::Scores(ScoreRange { min, without_min, max, without_max })
            }
            Measure::Member => {
                let min = member_bound(args.get(min)).ok_or(NOT_MEMBERS)?;
                Self::Members(LexRange { min, max: member_bound(args.get(max)).ok_or(NOT_MEMBERS)? })
            }
        })
    }

    /// The selected ranks, lowest first. If `reverse`, rank bounds count from the highest.
    pub fn ranks(&self, set: &SortedSet, reverse: bool) -> Range<usize> {
        match self {
            Self::Ranks(first, last) => {
                let Range { start, end } = index_range(*first, *last, set.len());
                if reverse && start < end { set.len() - end..set.len() - start } else { start..end }
            }
            Self::Scores(range) => set.ranks_of_scores(range),
            Self::Members(range) => set.ranks_of_members(range, reverse),
        }
    }
}

fn score_bound(text: &[u8]) -> Option<(f64, bool)> {
    match text {
        [b'(', score @ ..] => parse_bound(score).map(|score| (score, true)),
        score => parse_bound(score).map(|score| (score, false)),
    }
}

fn member_bound(text: &[u8]) -> Option<LexBound<'_>> {
    match text {
        // Redis stops reading at a zero byte here.
        [b'-'] | [b'-', 0, ..] => Some(LexBound::Lowest),
        [b'+'] | [b'+', 0, ..] => Some(LexBound::Highest),
        [b'[', member @ ..] => Some(LexBound::Including(member)),
        [b'(', member @ ..] => Some(LexBound::Excluding(member)),
        _ => None,
    }
}
