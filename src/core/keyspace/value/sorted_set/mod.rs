//! Sorted sets. A small one is [flat](crate::keyspace::collections::flat): its members with their scores, in (score, member) order.
//!
//! Invariant: a flat sorted set is a `listpack`, and has no score of -0.

mod bounds;
mod index;
#[cfg(test)]
mod tests;
mod tree;

use std::borrow::Cow;
use std::ops::Range;

use either::Either::{Left, Right};

use crate::keyspace::collections::flat::{Flat, Form, Items, Tree};
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
pub use bounds::{LexBound, LexRange, ScoreRange};
use index::{MemberIndex, Placed, in_hash_order};
pub(super) use tree::SortedTree;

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
pub struct SortedSet(Items<SortedTree, 2>);

impl SortedSet {
    /// Builds a sorted set from unique members in (score, member) order. `is_large` forces the `skiplist` encoding.
    pub fn of_ordered(members: &[(&[u8], f64)], is_large: bool) -> Self {
        let mut set = Self::default();
        let push = |&(member, score): &(&[u8], f64)| {
            member.len() <= LISTPACK_VALUE_BYTES_MAX
                && set.0.try_push([member, ShortScore::of(sortable(score)).bytes()])
        };
        let is_flat = !is_large && members.len() <= SortedTree::FLAT_ITEMS_MAX && members.iter().all(push);
        if is_flat { set } else { Self(Items::of_tree(SortedTree::of_ordered(members, is_large))) }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self.0.form() {
            Form::Flat(flat) => flat.len(),
            Form::Tree(tree) => tree.len(),
        }
    }

    /// Its part of a record's price.
    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        match self.0.form() {
            Form::Flat(flat) => {
                let member_bytes = flat.name_bytes();
                let in_index = member_bytes + flat.len() * index::EXTRA_BYTES as usize;
                Packed::<8, 1>::price_of(flat.len(), in_index) + Packed::<8, 1>::price_of(flat.len(), member_bytes)
            }
            Form::Tree(tree) => tree.heap_bytes(),
        }
    }

    /// The memory that is not shared with `other`, an earlier or later version of this set.
    pub fn unshared_bytes(&self, other: &Self) -> u64 {
        self.0.tree().zip(other.0.tree()).map_or_else(|| self.heap_bytes(), |(own, other)| own.unshared_bytes(other))
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> SortedSetEncoding {
        self.0.tree().map_or(SortedSetEncoding::ListPack, SortedTree::encoding)
    }

    /// Whether it is so large that no addition changes its encoding.
    pub fn is_large(&self) -> bool {
        self.len() > LISTPACK_ENTRIES_MAX && self.encoding() == SortedSetEncoding::SkipList
    }

    /// Restores the encoding that the set had on another replica.
    pub(super) fn set_encoding(&mut self, encoding: SortedSetEncoding) {
        if encoding != self.encoding() {
            self.edit(|tree| tree.set_encoding(encoding));
        }
    }

    /// Updates the encoding for the number of members that a command expects the set to hold.
    pub fn expect(&mut self, members: usize) {
        if members > LISTPACK_ENTRIES_MAX {
            self.set_encoding(SortedSetEncoding::SkipList);
        }
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.0.form() {
            Form::Flat(flat) => flat_rank(flat, member).map(|(_, score)| score),
            Form::Tree(tree) => tree.score(member),
        }
    }

    /// The rank and score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match self.0.form() {
            Form::Flat(flat) => flat_rank(flat, member),
            Form::Tree(tree) => tree.rank(member),
        }
    }

    /// Sets a member's score exactly, including the sign of zero. The score must not be NaN. Returns whether the member is new.
    pub fn put(&mut self, member: &[u8], score: f64) -> bool {
        if self.0.tree().is_some() || is_negative_zero(score) {
            return self.edit(|tree| tree.put(member, score));
        }
        self.update(member, |_| Some(score)) == Updated::Added
    }

    /// Sets a member's score to what `decide` computes from the current one, unless that is `None` or unchanged.
    pub fn update(&mut self, member: &[u8], decide: impl FnOnce(Option<f64>) -> Option<f64>) -> Updated {
        let Some(flat) = self.0.flat() else { return self.edit(|tree| tree.update(member, decide)) };
        let (old_rank, old) = flat_rank(flat, member).unzip();
        // 0 and -0 count as the same score.
        let Some(score) = decide(old).filter(|score| Some(*score) != old) else { return Updated::Nothing };
        self.place_flat(old_rank, member, score);
        if old.is_some() { Updated::Moved } else { Updated::Added }
    }

    /// Gives a score to a member of a flat set. `old_rank` is where the member is now.
    fn place_flat(&mut self, old_rank: Option<usize>, member: &[u8], score: f64) {
        let (Ok(rank) | Err(rank)) = self.search(sortable(score), member);
        let short = ShortScore::of(sortable(score));
        let item = [member, short.bytes()];
        let fits = match old_rank {
            None => member.len() <= LISTPACK_VALUE_BYTES_MAX && self.0.try_insert(rank, item),
            Some(old) if rank == old || rank == old + 1 => self.0.try_replace(old, item),
            Some(old) => {
                self.0.remove(old..old + 1);
                self.0.try_insert(rank - usize::from(rank > old), item)
            }
        };
        if !fits {
            self.edit(|tree| tree.update(member, |_| Some(score)));
        }
    }

    /// Removes a member. Returns its score if it existed.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let Some(flat) = self.0.flat() else { return self.edit(|tree| tree.remove(member)) };
        let (rank, score) = flat_rank(flat, member)?;
        self.0.remove(rank..rank + 1);
        Some(score)
    }

    pub fn remove_range(&mut self, range: Range<usize>) {
        if self.0.tree().is_some() {
            self.edit(|tree| tree.remove_range(range));
        } else if !range.is_empty() {
            self.0.remove(range);
        }
    }

    /// Has the effect of [`Self::remove_range`], but builds what remains, and so copies nothing else of a shared set.
    pub fn rebuild_without(&mut self, range: Range<usize>) {
        let left = Vec::from_iter(self.range(0..range.start).chain(self.range(range.end..self.len())));
        *self = Self::of_ordered(&left, self.encoding() == SortedSetEncoding::SkipList);
    }

    /// The members of a range of ranks with their scores, from either end.
    #[inline]
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        match self.0.form() {
            Form::Flat(flat) => Left(flat.range(range).map(scored)),
            Form::Tree(tree) => Right(tree.range(range)),
        }
    }

    /// All members in order of score.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.range(0..self.len())
    }

    /// The member with this rank.
    pub fn nth(&self, rank: usize) -> Option<(&[u8], f64)> {
        match self.0.form() {
            Form::Flat(flat) => flat.get(rank).map(scored),
            Form::Tree(tree) => tree.nth(rank),
        }
    }

    /// The rank of a member with this [`sortable`] score, or else the rank that it would have.
    fn search(&self, score: u64, member: &[u8]) -> Result<usize, usize> {
        let flat = match self.0.form() {
            Form::Flat(flat) => flat,
            Form::Tree(tree) => return tree.scores().search(score, member),
        };
        // From the end, because scores are often times.
        let orders = flat.map(|[other, short]| (ShortScore::decode(short), other).cmp(&(score, member)));
        match orders.enumerate().rfind(|(_, order)| order.is_le()) {
            Some((rank, order)) if order.is_eq() => Ok(rank),
            below => Err(below.map_or(0, |(rank, _)| rank + 1)),
        }
    }

    /// The ranks of the members with scores in a range.
    pub fn ranks_of_scores(&self, range: &ScoreRange) -> Range<usize> {
        let before = |score| self.search(sortable(score), b"").unwrap_or_else(|rank| rank);
        let up_to = |score| self.search(sortable(score) + 1, b"").unwrap_or_else(|rank| rank);
        let start = if range.without_min { up_to(range.min) } else { before(range.min) };
        let end = if range.without_max { before(range.max) } else { up_to(range.max) };
        start..end.max(start)
    }

    /// The ranks of the members in a lexicographic range. This is meaningful only if all scores are equal. Otherwise a small sorted set
    /// behaves as in Redis: it starts at the first member in the range (the last, if `reverse`), and stops at the first one outside it.
    pub fn ranks_of_members(&self, range: &LexRange<'_>, reverse: bool) -> Range<usize> {
        let Some(((first, first_score), (last, last_score))) = self.nth(0).zip(self.iter().next_back()) else {
            return 0..0;
        };
        let ranks = if first_score == last_score {
            self.ranks_where_scores_are_equal(range, sortable(first_score))
        } else if self.encoding() == SortedSetEncoding::SkipList {
            let start = self.partition_point(|member| !range.reaches(member));
            start..self.partition_point(|member| range.lasts_to(member))
        } else if !range.reaches(last) || !range.lasts_to(first) {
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
        let before = |member: &[u8]| self.search(score, member).unwrap_or_else(|rank| rank);
        let up_to = |member: &[u8]| self.search(score, member).map_or_else(|rank| rank, |rank| rank + 1);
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
            if self.nth(middle).is_some_and(|(member, _)| is_before(member)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The members at or after `position` in hash order, each with its position (see [`element_position`]) and score.
    pub fn iter_from_position(&self, position: u64) -> impl Iterator<Item = (u64, &[u8], f64)> {
        let first = self.index().map_or(0, |index| index.tree().search(position, b"").unwrap_or_else(|at| at));
        self.iter_from_item(first).skip_while(move |(place, ..)| *place < position)
    }

    /// The members in hash order, which is that of serialization, without the first `skipped` ones.
    pub(super) fn iter_from_item(&self, skipped: usize) -> impl Iterator<Item = Placed<'_>> {
        let small = if self.index().is_none() { in_hash_order(self.iter()) } else { Vec::new() };
        small.into_iter().skip(skipped).chain(self.index().into_iter().flat_map(move |index| index.iter_from(skipped)))
    }

    /// The items in serialization order. A small set builds them.
    pub(super) fn tree(&self) -> Cow<'_, Packed<4, 2>> {
        match self.index() {
            Some(index) => Cow::Borrowed(index.tree()),
            None => Cow::Owned(MemberIndex::of(self.iter()).tree().clone()),
        }
    }

    pub(super) fn stored_tree(&self) -> Option<&Packed<4, 2>> {
        self.index().map(MemberIndex::tree)
    }

    /// The members that only one of the sets has, or whose scores differ, in hash order. It visits all members.
    pub(super) fn differing_members<'a>(&'a self, other: &'a Self) -> Vec<&'a [u8]> {
        let changed =
            self.iter().filter(|(member, score)| other.score(member).map(f64::to_bits) != Some(score.to_bits()));
        let removed = other.iter().filter(|(member, _)| self.score(member).is_none());
        in_hash_order(changed.chain(removed)).into_iter().map(|(_, member, _)| member).collect()
    }

    fn index(&self) -> Option<&MemberIndex> {
        self.0.tree()?.index()
    }

    #[inline]
    fn edit<R>(&mut self, change: impl FnOnce(&mut SortedTree) -> R) -> R {
        self.0.edit_tree(SortedTree::of_flat, change)
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        self.0.footprint()
    }

    pub(super) const fn flat_bytes(&self) -> Option<&[u8]> {
        self.0.flat_bytes()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.0.defragment(step);
    }
}

/// A [`sortable`] score as a flat part: big endian, without trailing zero bytes. A small integer takes two or three bytes.
struct ShortScore {
    bytes: [u8; 8],
    len: usize,
}

impl ShortScore {
    const fn of(score: u64) -> Self {
        Self { bytes: score.to_be_bytes(), len: 8 - score.trailing_zeros() as usize / 8 }
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    #[inline]
    fn decode(bytes: &[u8]) -> u64 {
        bytes.iter().rev().fold(0, |score, byte| score >> 8 | u64::from(*byte) << 56)
    }
}

#[inline]
fn scored([member, score]: [&[u8]; 2]) -> (&[u8], f64) {
    (member, unsortable(ShortScore::decode(score)))
}

#[inline]
fn flat_rank(flat: Flat<'_, 2>, member: &[u8]) -> Option<(usize, f64)> {
    flat.named(member).map(|(rank, item)| (rank, scored(item).1))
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
