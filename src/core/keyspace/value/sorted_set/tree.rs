//! A sorted set of any size: a tree in (score, member) order for ranks, and an index in hash order for lookups. A small set has no index,
//! and is searched linearly.
//!
//! Invariants: the tree and the index have the same members with the same scores. Whether a set has an index depends on its history, so
//! no reply, stream or accounted size depends on it.
//!
//! A set gets its index with its 129th member, a member above 64 bytes, or a score of -0, and keeps it when it shrinks.

use std::ops::Range;

use super::index::{self, MemberIndex};
use super::{
    LISTPACK_ENTRIES_MAX, LISTPACK_VALUE_BYTES_MAX, ShortScore, SortedSetEncoding, Updated, is_negative_zero, sortable,
    unsortable,
};
use crate::keyspace::collections::flat::{Flat, Items, Tree};
use crate::keyspace::collections::packed::{Packed, PackedItem, PackedPart};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::element_position;

#[derive(Clone, Debug, Default)]
pub struct SortedTree {
    index: Option<Box<MemberIndex>>,
    /// Score as encoded by [`sortable`], member.
    scores: Packed<8, 1>,

    encoding: SortedSetEncoding,
}

impl SortedTree {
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

    pub fn of_flat(flat: Flat<'_, 2>) -> Self {
        let mut scores = Packed::default();
        flat.for_each(|[member, score]| scores.push(ShortScore::decode(score), &[member.into()]));
        Self { scores, ..Self::default() }
    }

    pub const fn scores(&self) -> &Packed<8, 1> {
        &self.scores
    }

    pub fn index(&self) -> Option<&MemberIndex> {
        self.index.as_deref()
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

    /// Restores the encoding that the set had on another replica.
    pub const fn set_encoding(&mut self, encoding: SortedSetEncoding) {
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

    /// The members of a range of ranks with their scores, from either end.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.scores.range(range).map(|item| self.member_of(item))
    }

    /// All members in order of score.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.range(0..self.len())
    }

    /// The member with this rank.
    pub fn nth(&self, rank: usize) -> Option<(&[u8], f64)> {
        self.scores.get(rank).map(|item| self.member_of(item))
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
}

impl Tree<2> for SortedTree {
    /// Each comparison of a linear search has to decode a score.
    const FLAT_ITEMS_MAX: usize = 32;

    fn size_if_plain(&self) -> Option<(usize, u64)> {
        (self.index.is_none() && self.encoding == SortedSetEncoding::ListPack).then_some(self.scores.size())
    }

    fn copy_to(&self, flat: &mut Items<Self, 2>) -> bool {
        self.scores.iter().all(|item| flat.try_push([item.part(0), ShortScore::of(item.prefix()).bytes()]))
    }

    fn footprint(&self) -> u64 {
        self.scores.footprint() + self.index.as_ref().map_or(0, |index| index.footprint())
    }

    fn defragment(&mut self, step: &mut Relocation) {
        let Some(index) = &mut self.index else { return self.scores.relocate(step) };
        step.boxed(index);
        index.relocate(step);
        self.scores.relocate_with(step, &mut |step, member| index.relocate_member(step, member));
    }
}

fn needs_index(len: usize, member: &[u8], score: f64) -> bool {
    len > LISTPACK_ENTRIES_MAX || member.len() > LISTPACK_VALUE_BYTES_MAX || is_negative_zero(score)
}
