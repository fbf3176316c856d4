//! Sorted sets: a tree in (score, member) order for ranks, and an index in hash order for lookups. A small set has no index, and is
//! searched linearly.
//!
//! Invariants: the tree and the index have the same members with the same scores. Whether a set has an index depends on its history, so
//! no reply, stream or accounted size depends on it.

mod bounds;
mod index;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::Range;

use super::element_position;
use crate::keyspace::collections::packed::{Packed, PackedItem, PackedPart};
use crate::keyspace::collections::relocation::Relocation;
pub use bounds::{LexBound, LexRange, ScoreRange};
use index::{MemberIndex, Placed, in_hash_order};

/// Larger sorted sets are not a `listpack` (Redis's `zset-max-listpack-entries`).
const LISTPACK_ENTRIES_MAX: usize = 128;
/// Sorted sets with longer members are not a `listpack` (Redis's `zset-max-listpack-value`).
const LISTPACK_VALUE_BYTES_MAX: usize = 64;

/// A sorted set's encoding, as `OBJECT ENCODING` reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum SortedSetEncoding {
    #[default]
    ListPack = 0,
    SkipList = 1,
}

impl SortedSetEncoding {
    /// The name that `OBJECT ENCODING` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ListPack => "listpack",
            Self::SkipList => "skiplist",
        }
    }
}

/// The effect of an update on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Updated {
    Added,
    /// Its score changed.
    Moved,
    /// It is unchanged, or still absent.
    Nothing,
}

#[derive(Clone, Debug, Default)]
pub struct SortedSet {
    index: Option<Box<MemberIndex>>,
    /// Score as encoded by [`sortable`], member.
    scores: Packed<8, 1>,

    encoding: SortedSetEncoding,
}

impl SortedSet {
    /// Builds a sorted set from unique members in (score, member) order. `is_large` forces the `skiplist` encoding.
    pub fn of_ordered(members: &[(&[u8], f64)], is_large: bool) -> Self {
        let mut set = Self::default();
        if is_large || members.len() > LISTPACK_ENTRIES_MAX {
            set.encoding = SortedSetEncoding::SkipList;
        }
        members.iter().for_each(|(member, _)| set.note_member(member));
        if members.iter().any(|(member, score)| needs_index(members.len(), member, set.kept_score(*score))) {
            let kept = members.iter().map(|(member, score)| (*member, set.kept_score(*score)));
            set.index = Some(Box::new(MemberIndex::of(kept)));
        }
        for (member, score) in members {
            let part = set.index.as_ref().map_or(PackedPart::Bytes(member), |index| index.share(member));
            set.scores.push(sortable(*score), &[part]);
        }
        set
    }

    pub const fn len(&self) -> usize {
        self.scores.len()
    }

    /// Approximate memory usage.
    pub const fn heap_bytes(&self) -> u64 {
        self.scores.heap_bytes_with(index::EXTRA_BYTES) + self.scores.heap_bytes()
    }

    /// The memory that is not shared with `other`, an earlier or later version of this set.
    pub fn unshared_bytes(&self, other: &Self) -> u64 {
        let of_index = match (&self.index, &other.index) {
            (Some(own), Some(other)) => own.tree().unshared_bytes(other.tree()),
            _ => self.scores.heap_bytes_with(index::EXTRA_BYTES),
        };
        of_index + self.scores.unshared_bytes(&other.scores)
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub const fn encoding(&self) -> SortedSetEncoding {
        self.encoding
    }

    /// Whether it is so large that no addition changes its encoding.
    pub fn is_large(&self) -> bool {
        self.len() > LISTPACK_ENTRIES_MAX && self.encoding == SortedSetEncoding::SkipList
    }

    /// Restores the encoding that the set had on another replica.
    pub(super) const fn set_encoding(&mut self, encoding: SortedSetEncoding) {
        self.encoding = encoding;
    }

    /// Updates the encoding for the number of members that a command expects the set to hold.
    pub const fn expect(&mut self, members: usize) {
        if members > LISTPACK_ENTRIES_MAX {
            self.encoding = SortedSetEncoding::SkipList;
        }
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.index {
            Some(index) => index.score(member),
            None => self.search(member).ok().map(|(_, score)| score),
        }
    }

    /// The rank and score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        let score = self.score(member)?;
        self.scores.search(sortable(score), member).ok().map(|rank| (rank, score))
    }

    /// Sets a member's score exactly, including the sign of zero. The score must not be NaN. Returns whether the member is new.
    pub fn put(&mut self, member: &[u8], score: f64) -> bool {
        debug_assert!(!score.is_nan(), "a score is a number");
        match self.search(member) {
            Ok((index, old)) => {
                self.change_score(index, member, old, score);
                false
            }
            Err(index) => {
                self.note_growth(member);
                self.add(index, member, score);
                true
            }
        }
    }

    /// Sets a member's score to what `decide` computes from the current one, unless that is `None` or unchanged.
    pub fn update(&mut self, member: &[u8], decide: impl FnOnce(Option<f64>) -> Option<f64>) -> Updated {
        match self.search(member) {
            Ok((index, old)) => {
                // 0 and -0 count as the same score.
                let Some(score) = decide(Some(old)).filter(|score| *score != old) else { return Updated::Nothing };
                self.change_score(index, member, old, self.kept_score(score));
                Updated::Moved
            }
            Err(index) => {
                let Some(score) = decide(None) else { return Updated::Nothing };
                self.note_growth(member);
                self.add(index, member, self.kept_score(score));
                Updated::Added
            }
        }
    }

    /// Removes a member. Returns its score if it existed.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let score = match &mut self.index {
            Some(index) => index.remove(member)?,
            None => self.score(member)?,
        };
        self.scores.remove_found(sortable(score), member);
        self.drop_needless_index();
        Some(score)
    }

    pub fn remove_range(&mut self, range: Range<usize>) {
        if let Some(index) = &mut self.index {
            for item in self.scores.range(range.clone()) {
                index.remove(item.part(0));
            }
        }
        self.scores.remove_range(range);
        self.drop_needless_index();
    }

    /// Frees the index of a set that would not need one at twice its length.
    #[inline]
    fn drop_needless_index(&mut self) {
        let is_small = self.index.is_some() && !needs_index(2 * self.len(), b"", 0.0);
        if is_small && !self.iter().any(|(member, score)| needs_index(0, member, score)) {
            self.index = None;
        }
    }

    /// Has the effect of [`Self::remove_range`], but builds what remains, and so copies nothing else of a shared set.
    pub fn rebuild_without(&mut self, range: Range<usize>) {
        let left = Vec::from_iter(self.range(0..range.start).chain(self.range(range.end..self.len())));
        *self = Self::of_ordered(&left, self.encoding == SortedSetEncoding::SkipList);
    }

    /// The members of a range of ranks with their scores, from either end.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.scores.range(range).map(|item| self.member_of(item))
    }

    /// All members in order of score.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.range(0..self.len())
    }

    /// The ranks of the members with scores in a range.
    pub fn ranks_of_scores(&self, range: &ScoreRange) -> Range<usize> {
        let before = |score| self.scores.search(sortable(score), b"").unwrap_or_else(|rank| rank);
        let up_to = |score| self.scores.search(sortable(score) + 1, b"").unwrap_or_else(|rank| rank);
        let start = if range.without_min { up_to(range.min) } else { before(range.min) };
        let end = if range.without_max { before(range.max) } else { up_to(range.max) };
        start..end.max(start)
    }

    /// The ranks of the members in a lexicographic range. This is meaningful only if all scores are equal. Otherwise a small sorted set
    /// behaves as in Redis: it starts at the first member in the range (the last, if `reverse`), and stops at the first one outside it.
    pub fn ranks_of_members(&self, range: &LexRange<'_>, reverse: bool) -> Range<usize> {
        let (Some(first), Some(last)) = (self.scores.get(0), self.scores.last()) else { return 0..0 };
        let ranks = if first.prefix() == last.prefix() {
            self.ranks_where_scores_are_equal(range, first.prefix())
        } else if self.encoding == SortedSetEncoding::SkipList {
            let start = self.partition_point(|member| !range.reaches(member));
            start..self.partition_point(|member| range.lasts_to(member))
        } else if !range.reaches(last.part(0)) || !range.lasts_to(first.part(0)) {
            0..0
        } else if reverse {
            let end = self.iter().rposition(|(member, _)| range.lasts_to(member)).map_or(0, |last| last + 1);
            end - self.range(0..end).rev().take_while(|(member, _)| range.reaches(member)).count()..end
        } else {
            let start = self.iter().position(|(member, _)| range.reaches(member)).unwrap_or(self.len());
            start..start + self.range(start..self.len()).take_while(|(member, _)| range.lasts_to(member)).count()
        };
        ranks.start..ranks.end.max(ranks.start)
    }

    fn ranks_where_scores_are_equal(&self, range: &LexRange<'_>, score: u64) -> Range<usize> {
        let before = |member: &[u8]| self.scores.search(score, member).unwrap_or_else(|rank| rank);
        let up_to = |member: &[u8]| self.scores.search(score, member).map_or_else(|rank| rank, |rank| rank + 1);
        let start = match range.min {
            LexBound::Lowest => 0,
            LexBound::Highest => self.len(),
            LexBound::Including(member) => before(member),
            LexBound::Excluding(member) => up_to(member),
        };
        let end = match range.max {
            LexBound::Lowest => 0,
            LexBound::Highest => self.len(),
            LexBound::Including(member) => up_to(member),
            LexBound::Excluding(member) => before(member),
        };
        start..end
    }

    /// The rank of the first member for which `is_before` is false. The members must be partitioned by that predicate.
    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.scores.get(middle).is_some_and(|item| is_before(item.part(0))) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The member with this rank.
    pub fn nth(&self, rank: usize) -> Option<(&[u8], f64)> {
        self.scores.get(rank).map(|item| self.member_of(item))
    }

    /// The members at or after `position` in hash order, each with its position (see [`element_position`]) and score.
    pub fn iter_from_position(&self, position: u64) -> impl Iterator<Item = (u64, &[u8], f64)> {
        let first = self.index.as_ref().map_or(0, |index| index.tree().search(position, b"").unwrap_or_else(|at| at));
        self.iter_from_item(first).skip_while(move |(place, ..)| *place < position)
    }

    /// The members in hash order, which is that of serialization, without the first `skipped` ones.
    pub(super) fn iter_from_item(&self, skipped: usize) -> impl Iterator<Item = Placed<'_>> {
        let small = if self.index.is_none() { in_hash_order(self.iter()) } else { Vec::new() };
        small.into_iter().skip(skipped).chain(self.index.iter().flat_map(move |index| index.iter_from(skipped)))
    }

    /// The items in serialization order. A small set builds them.
    pub(super) fn tree(&self) -> Cow<'_, Packed<4, 2>> {
        match &self.index {
            Some(index) => Cow::Borrowed(index.tree()),
            None => Cow::Owned(MemberIndex::of(self.iter()).tree().clone()),
        }
    }

    pub(super) fn stored_tree(&self) -> Option<&Packed<4, 2>> {
        self.index.as_ref().map(|index| index.tree())
    }

    /// The members that only one of the sets has, or whose scores differ, in hash order. It visits all members.
    pub(super) fn differing_members<'a>(&'a self, other: &'a Self) -> Vec<&'a [u8]> {
        let changed =
            self.iter().filter(|(member, score)| other.score(member).map(f64::to_bits) != Some(score.to_bits()));
        let removed = other.iter().filter(|(member, _)| self.score(member).is_none());
        in_hash_order(changed.chain(removed)).into_iter().map(|(_, member, _)| member).collect()
    }

    /// Like [`MemberIndex::search`]. Without an index, only the score means anything.
    fn search(&self, member: &[u8]) -> Result<(usize, f64), usize> {
        match &self.index {
            Some(index) => index.search(member),
            None => self.scores.scan_part(member).map(|(_, item)| (0, unsortable(item.prefix()))).ok_or(0),
        }
    }

    /// Builds the index if the set is about to need it. Returns the member's place in it, which was `at` before.
    fn prepare_index(&mut self, at: usize, len: usize, member: &[u8], score: f64) -> usize {
        if self.index.is_some() || !needs_index(len, member, score) {
            return at;
        }
        self.index = Some(Box::new(MemberIndex::of(self.iter())));
        let (Ok((at, _)) | Err(at)) = self.search(member);
        at
    }

    /// The score to store. In Redis, a listpack drops the sign of zero.
    fn kept_score(&self, score: f64) -> f64 {
        if self.encoding == SortedSetEncoding::ListPack { score + 0.0 } else { score }
    }

    fn note_growth(&mut self, member: &[u8]) {
        self.expect(self.len() + 1);
        self.note_member(member);
    }

    fn note_member(&mut self, member: &[u8]) {
        if member.len() > LISTPACK_VALUE_BYTES_MAX {
            self.encoding = SortedSetEncoding::SkipList;
        }
    }

    fn add(&mut self, at: usize, member: &[u8], score: f64) {
        let at = self.prepare_index(at, self.len() + 1, member, score);
        let part = PackedPart::to_share(member);
        if let Some(index) = &mut self.index {
            index.insert(at, element_position(member), part.clone(), score);
        }
        self.scores.put(sortable(score), &[part]);
    }

    fn change_score(&mut self, at: usize, member: &[u8], old: f64, score: f64) {
        let at = self.prepare_index(at, self.len(), member, score);
        if let Some(index) = &mut self.index {
            index.change_score(at, old, score);
        }
        let (old, new) = (sortable(old), sortable(score));
        let Ok(rank) = self.scores.search(old, member) else { return };
        if old == new || self.scores.change_prefix(rank, new) {
            return;
        }
        let part = self.index.as_ref().map_or(PackedPart::Bytes(member), |index| index.share(member));
        self.scores.remove(rank);
        self.scores.put(new, &[part]);
    }

    fn member_of<'a>(&'a self, item: PackedItem<'a, 8>) -> (&'a [u8], f64) {
        let member = item.part(0);
        let score = match unsortable(item.prefix()) {
            0.0 if self.index.as_ref().is_some_and(|index| index.negative_zeros() > 0) => {
                self.score(member).unwrap_or_default()
            }
            score => score,
        };
        (member, score)
    }

    pub fn footprint(&self) -> u64 {
        self.scores.footprint() + self.index.as_ref().map_or(0, |index| index.footprint())
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        if let Some(index) = &mut self.index {
            index.relocate(step);
        }
        self.scores.relocate(step);
    }
}

fn needs_index(len: usize, member: &[u8], score: f64) -> bool {
    len > LISTPACK_ENTRIES_MAX || member.len() > LISTPACK_VALUE_BYTES_MAX || is_negative_zero(score)
}

fn is_negative_zero(score: f64) -> bool {
    score == 0.0 && score.is_sign_negative()
}

/// An order-preserving integer encoding of a score, in which 0 and -0 are equal. At most `u64::MAX - 1`, since no score is NaN.
pub(in crate::keyspace) fn sortable(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

pub(in crate::keyspace) fn unsortable(number: u64) -> f64 {
    f64::from_bits(if number >> 63 == 1 { number & !(1 << 63) } else { !number })
}
