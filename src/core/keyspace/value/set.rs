//! Sets: unique members in an [`ItemOrder`]. An `intset` is stored in hash order, and sorted when it is read.
//!
//! Invariant: only a `listpack` is in insertion order.

use std::cmp::Ordering;

use super::{ItemOrder, element_position};
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::numbers::parse_i64;

/// Larger sets of integers are not an `intset` (Redis's `set-max-intset-entries`).
const INTSET_ENTRIES_MAX: usize = 512;
/// Larger sets are not a `listpack` (Redis's `set-max-listpack-entries`).
const LISTPACK_ENTRIES_MAX: usize = 128;
/// Sets with longer members are not a `listpack` (Redis's `set-max-listpack-value`).
const LISTPACK_VALUE_BYTES_MAX: usize = 64;
/// If more than one in this many members is removed at once, the set is rebuilt from the remaining ones.
const REBUILD_FACTOR: usize = 4;
/// Passing this many members costs about as much as one search.
const MERGE_FACTOR: usize = 6;

/// A set's encoding, as `OBJECT ENCODING` reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum SetEncoding {
    /// A small one with only integers.
    #[default]
    IntSet = 0,
    ListPack = 1,
    HashTable = 2,
}

impl SetEncoding {
    /// The name that `OBJECT ENCODING` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::IntSet => "intset",
            Self::ListPack => "listpack",
            Self::HashTable => "hashtable",
        }
    }

    /// The encoding that Redis gives a set when these members are added one by one.
    pub fn of_members<'a>(count: usize, members: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        if count <= INTSET_ENTRIES_MAX && members.clone().all(|member| parse_i64(member).is_some()) {
            Self::IntSet
        } else if Self::is_short(count, members) {
            Self::ListPack
        } else {
            Self::HashTable
        }
    }

    fn is_short<'a>(count: usize, mut members: impl Iterator<Item = &'a [u8]>) -> bool {
        count <= LISTPACK_ENTRIES_MAX && members.all(|member| member.len() <= LISTPACK_VALUE_BYTES_MAX)
    }

    fn expected(first: &[u8], count: usize) -> Self {
        if count <= INTSET_ENTRIES_MAX && parse_i64(first).is_some() {
            Self::IntSet
        } else if count <= LISTPACK_ENTRIES_MAX {
            Self::ListPack
        } else {
            Self::HashTable
        }
    }

    const fn entries_max(self) -> usize {
        match self {
            Self::IntSet => INTSET_ENTRIES_MAX,
            Self::ListPack => LISTPACK_ENTRIES_MAX,
            Self::HashTable => usize::MAX,
        }
    }
}

/// Sorts the members of an `intset` numerically.
pub fn sort_numbers(members: &mut [&[u8]]) {
    members.sort_by_cached_key(|member| parse_i64(member));
}

#[derive(Clone, Debug, Default)]
pub struct Set {
    members: Packed<4, 1>,
    encoding: SetEncoding,
    order: ItemOrder,
}

impl Set {
    /// An empty set that uses `order` while it is small.
    pub fn new(order: ItemOrder) -> Self {
        let encoding = if order == ItemOrder::Inserted { SetEncoding::ListPack } else { SetEncoding::IntSet };
        Self { members: Packed::default(), encoding, order }
    }

    pub const fn order(&self) -> ItemOrder {
        self.order
    }

    pub const fn len(&self) -> usize {
        self.members.len()
    }

    /// Approximate memory usage.
    pub const fn heap_bytes(&self) -> u64 {
        self.members.heap_bytes()
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub const fn encoding(&self) -> SetEncoding {
        self.encoding
    }

    /// Sets the encoding, and switches to hash order unless it is `listpack`.
    pub fn set_encoding(&mut self, encoding: SetEncoding) {
        self.encoding = encoding;
        if encoding != SetEncoding::ListPack {
            self.order.make_hashed(&mut self.members);
        }
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        self.order.find(&self.members, member).is_some()
    }

    /// Like `contains`, for members of `smaller` with their positions, in its storage order. Sets of similar size are merged.
    pub fn finder_for<'a>(&'a self, smaller: &Self) -> impl FnMut(u64, &[u8]) -> bool + use<'a> {
        let merges = self.order == ItemOrder::Hashed
            && smaller.order == self.order
            && self.len() <= smaller.len() * MERGE_FACTOR;
        let mut items = self.members.iter().peekable();
        move |position, member| {
            if !merges {
                return self.contains(member);
            }
            while let Some(item) = items.peek() {
                match item.prefix().cmp(&position).then_with(|| item.part(0).cmp(member)) {
                    Ordering::Less => items.next(),
                    order => return order.is_eq(),
                };
            }
            false
        }
    }

    /// Adds a member. Returns whether it is new.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        // A stream brings the members in hash order, so they need no search.
        if self.encoding == SetEncoding::HashTable {
            let position = element_position(member);
            if self.members.last().is_some_and(|last| last.prefix() < position) {
                self.members.push(position, &[member.into()]);
                return true;
            }
        }
        self.add(member, self.order)
    }

    /// Like `insert`, for commands. `order` comes from the shard's feature level.
    pub fn add(&mut self, member: &[u8], order: ItemOrder) -> bool {
        let position = element_position(member);
        let Err(mut index) = self.order.search(&self.members, position, member) else { return false };
        let encoding = self.encoding_with(member);
        if (encoding, order) == (SetEncoding::ListPack, ItemOrder::Inserted) {
            if self.encoding == SetEncoding::IntSet {
                self.members = self.members.sorted_by_key(|item| parse_i64(item.part(0)));
            }
            (self.order, index) = (order, self.len());
        }
        self.members.insert(index, position, &[member.into()]);
        self.set_encoding(encoding);
        true
    }

    /// Builds a set from unique members and their positions, which must already be in `order`.
    pub fn of_ordered<'a>(
        members: impl Iterator<Item = (u64, &'a [u8])>,
        order: ItemOrder,
        encoding: SetEncoding,
    ) -> Self {
        let mut set = Self::new(order);
        members.for_each(|(position, member)| set.members.push(position, &[member.into()]));
        set.set_encoding(encoding);
        set
    }

    /// Chooses the encoding before a command adds `count` members, starting with `first`. As in Redis, this depends on how many members the
    /// command passes, not on how many are new.
    pub fn expect(&mut self, first: &[u8], count: usize) {
        if self.len() == 0 {
            self.encoding = SetEncoding::expected(first, count);
        } else if count > self.encoding.entries_max() {
            self.set_encoding(SetEncoding::HashTable);
        }
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.rank(member).map(|rank| self.members.remove(rank)).is_some()
    }

    /// Removes the members with these ranks, which must be ascending and in bounds.
    pub fn remove_ranks(&mut self, ranks: &[usize]) {
        if ranks.len() * REBUILD_FACTOR < self.len() {
            return ranks.iter().rev().for_each(|&rank| self.members.remove(rank));
        }
        let (mut kept, mut gone) = (Packed::default(), ranks.iter().peekable());
        for (rank, item) in self.members.iter().enumerate() {
            if gone.next_if_eq(&&rank).is_none() {
                kept.push(item.prefix(), &[item.share(0)]);
            }
        }
        self.members = kept;
    }

    /// Recomputes the encoding after a command removed most members, because Redis rebuilds the set in that case.
    pub fn pack(&mut self) {
        if self.encoding == SetEncoding::HashTable && SetEncoding::is_short(self.len(), self.iter()) {
            self.encoding = SetEncoding::ListPack;
        }
    }

    /// The index of a member, or `None` if it is absent.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        self.order.search(&self.members, element_position(member), member).ok()
    }

    pub fn nth(&self, index: usize) -> Option<&[u8]> {
        self.members.get(index).map(|item| item.part(0))
    }

    /// All members in storage order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator + Clone {
        self.members.iter().map(|item| item.part(0))
    }

    /// All members in storage order, with their positions.
    pub fn positioned(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.members.iter().map(|item| (item.prefix(), item.part(0)))
    }

    /// All members with their positions in hash order, regardless of the storage order.
    pub fn in_hash_order(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let (mut kept, mut sorted) = (self.positioned(), Vec::new());
        if self.order == ItemOrder::Inserted {
            sorted.extend(&mut kept);
            sorted.sort_unstable();
        }
        sorted.into_iter().chain(kept)
    }

    /// For a `hashtable`: the members at or after `position`, each with its position (see [`element_position`]).
    pub fn iter_from_position(&self, position: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let (Ok(index) | Err(index)) = self.members.search(position, b"");
        self.members.iter_from(index).map(|item| (item.prefix(), item.part(0)))
    }

    /// All members: in numeric order for an `intset`, and otherwise in storage order.
    pub fn in_order(&self) -> impl Iterator<Item = &[u8]> {
        let is_intset = self.encoding == SetEncoding::IntSet;
        let mut numbers: Vec<&[u8]> = is_intset.then(|| self.iter()).into_iter().flatten().collect();
        sort_numbers(&mut numbers);
        numbers.into_iter().chain((!is_intset).then(|| self.iter()).into_iter().flatten())
    }

    /// The items in serialization order.
    pub(super) const fn tree(&self) -> &Packed<4, 1> {
        &self.members
    }

    /// The encoding after `member` is added.
    fn encoding_with(&self, member: &[u8]) -> SetEncoding {
        let is_short = self.len() < LISTPACK_ENTRIES_MAX && member.len() <= LISTPACK_VALUE_BYTES_MAX;
        match self.encoding {
            SetEncoding::IntSet if self.len() < INTSET_ENTRIES_MAX && parse_i64(member).is_some() => {
                SetEncoding::IntSet
            }
            SetEncoding::IntSet | SetEncoding::ListPack if is_short => SetEncoding::ListPack,
            _ => SetEncoding::HashTable,
        }
    }

    pub fn footprint(&self) -> u64 {
        self.members.footprint()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.members.relocate(step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(range: std::ops::Range<u32>) -> Set {
        let mut set = Set::default();
        range.for_each(|number| assert!(set.insert(number.to_string().as_bytes())));
        set
    }

    #[test]
    fn few_and_many_ranks_are_taken_out_alike() {
        for step in [2, 3, 50] {
            let (mut set, before) = (numbered(0..1000), numbered(0..1000));
            let ranks: Vec<usize> = (0..1000).step_by(step).collect();
            set.remove_ranks(&ranks);
            let left: Vec<&[u8]> =
                before.iter().enumerate().filter(|(rank, _)| rank % step != 0).map(|m| m.1).collect();
            assert!(set.iter().eq(left.iter().copied()), "every {step}.");
            assert!(left.iter().all(|member| set.contains(member)));
        }
    }

    #[test]
    fn numbers_are_visited_in_order_while_the_set_is_an_intset() {
        let mut set = numbered(0..300);
        set.insert(b"-7");
        let in_order: Vec<i64> = set.in_order().filter_map(parse_i64).collect();
        assert!(in_order.is_sorted() && in_order.len() == 301 && in_order[0] == -7);
        set.insert(b"x");
        assert!(set.in_order().eq(set.iter()));
        assert!(set.iter().filter_map(|member| set.rank(member)).eq(0..302));
    }

    #[test]
    fn the_encoding_follows_the_members_that_a_command_passes() {
        let encoding = |first: &[u8], count| {
            let mut set = Set::default();
            set.expect(first, count);
            set.insert(first);
            set.encoding()
        };
        assert_eq!(encoding(b"1", 512), SetEncoding::IntSet);
        assert_eq!(encoding(b"1", 513), SetEncoding::HashTable);
        assert_eq!(encoding(b"a", 128), SetEncoding::ListPack);
        assert_eq!(encoding(b"a", 129), SetEncoding::HashTable);
        assert_eq!(encoding(&[b'a'; 65], 1), SetEncoding::HashTable);
        let mut set = numbered(0..2);
        set.expect(b"1", 512);
        assert_eq!(set.encoding(), SetEncoding::IntSet);
        set.expect(b"1", 513);
        assert_eq!(set.encoding(), SetEncoding::HashTable);
    }
}
