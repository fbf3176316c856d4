//! Sets of unique members. An `intset` is binary (`numbers`), and a small `listpack` is [flat](crate::keyspace::collections::flat).
//!
//! Invariant: flat members are a `listpack`, and are in insertion order unless there are none.

mod numbers;
mod texts;
mod tree;

use std::borrow::Cow;
use std::cmp::Ordering;

use super::{ItemOrder, element_position};
use crate::keyspace::collections::flat::{Flat, Form, Items};
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::numbers::parse_i64;
use numbers::Numbers;
pub use texts::SetTexts;
pub(super) use tree::SetTree;

/// Larger sets of integers are not an `intset` (Redis's `set-max-intset-entries`).
const INTSET_ENTRIES_MAX: usize = 512;
/// Larger sets are not a `listpack` (Redis's `set-max-listpack-entries`).
const LISTPACK_ENTRIES_MAX: usize = 128;
/// Sets with longer members are not a `listpack` (Redis's `set-max-listpack-value`).
const LISTPACK_VALUE_BYTES_MAX: usize = 64;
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

#[derive(Clone, Debug)]
pub struct Set(Members);

#[derive(Clone, Debug)]
enum Members {
    Numbers(Numbers),
    Texts {
        items: Items<SetTree, 1>,
        /// The order while they are flat. A tree has its own.
        flat_order: ItemOrder,
    },
}

/// The form that a set has at present.
enum SetForm<'a> {
    Numbers(&'a Numbers),
    Flat(Flat<'a, 1>),
    Tree(&'a SetTree),
}

impl Default for Set {
    fn default() -> Self {
        Self(Members::Numbers(Numbers::default()))
    }
}

impl Set {
    /// An empty set that uses `order` while it is small.
    pub fn new(order: ItemOrder) -> Self {
        if order == ItemOrder::Inserted { Self::empty_listpack(order) } else { Self::default() }
    }

    fn empty_listpack(flat_order: ItemOrder) -> Self {
        Self(Members::Texts { items: Items::default(), flat_order })
    }

    /// Builds a set from unique members and their positions, which must already be in `order`.
    pub fn of_ordered<'a>(
        members: impl Iterator<Item = (u64, &'a [u8])>,
        order: ItemOrder,
        encoding: SetEncoding,
    ) -> Self {
        let mut set = Self::empty_listpack(order);
        set.edit(|tree| *tree = SetTree::of_ordered(members, order, encoding));
        set
    }

    #[inline]
    fn form(&self) -> SetForm<'_> {
        match &self.0 {
            Members::Numbers(numbers) => SetForm::Numbers(numbers),
            Members::Texts { items, .. } => match items.form() {
                Form::Flat(flat) => SetForm::Flat(flat),
                Form::Tree(tree) => SetForm::Tree(tree),
            },
        }
    }

    pub fn order(&self) -> ItemOrder {
        match &self.0 {
            Members::Numbers(_) => ItemOrder::Hashed,
            Members::Texts { items, flat_order } => items.tree().map_or(*flat_order, SetTree::order),
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self.form() {
            SetForm::Numbers(numbers) => numbers.len(),
            SetForm::Flat(flat) => flat.len(),
            SetForm::Tree(tree) => tree.len(),
        }
    }

    /// Its part of a record's price.
    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        match self.form() {
            SetForm::Numbers(numbers) => numbers.heap_bytes(),
            SetForm::Flat(flat) => Packed::<4, 1>::price_of(flat.len(), flat.part_bytes()),
            SetForm::Tree(tree) => tree.members().heap_bytes(),
        }
    }

    /// The encoding that `OBJECT ENCODING` reports.
    #[inline]
    pub fn encoding(&self) -> SetEncoding {
        match self.form() {
            SetForm::Numbers(_) => SetEncoding::IntSet,
            SetForm::Flat(_) => SetEncoding::ListPack,
            SetForm::Tree(tree) => tree.encoding(),
        }
    }

    /// Sets the encoding, and switches to hash order unless it is `listpack`.
    pub fn set_encoding(&mut self, encoding: SetEncoding) {
        if encoding != self.encoding() {
            self.edit(|tree| tree.set_encoding(encoding));
        }
    }

    /// A reader of its members.
    pub const fn texts(&self) -> SetTexts<'_> {
        SetTexts::new(self)
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        match self.form() {
            SetForm::Tree(tree) => tree.contains(member),
            _ => self.rank(member).is_some(),
        }
    }

    /// The index of a member, or `None` if it is absent.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        match self.form() {
            SetForm::Numbers(numbers) => numbers.rank(parse_i64(member)?),
            SetForm::Flat(flat) => flat.named(member).map(|(index, _)| index),
            SetForm::Tree(tree) => tree.rank(member),
        }
    }

    /// Calls `read` with the member at `index`, if there is one.
    pub fn with_nth<R>(&self, index: usize, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        match self.form() {
            SetForm::Numbers(numbers) => {
                (index < numbers.len()).then(|| read(itoa::Buffer::new().format(numbers.get(index)).as_bytes()))
            }
            SetForm::Flat(flat) => flat.get(index).map(|[member]| read(member)),
            SetForm::Tree(tree) => tree.members().get(index).map(|item| read(item.part(0))),
        }
    }

    /// Like `contains`, for members of `smaller` with their positions, in its storage order. Trees of similar size are merged.
    pub fn finder_for<'a>(&'a self, smaller: &Self) -> impl FnMut(u64, &[u8]) -> bool + use<'a> {
        let merges = [self, smaller].iter().all(|set| set.order() == ItemOrder::Hashed)
            && self.len() <= smaller.len() * MERGE_FACTOR;
        let mut items = self.stored_tree().filter(|_| merges).map(|tree| tree.iter().peekable());
        move |position, member| {
            let Some(items) = &mut items else { return self.contains(member) };
            while let Some(item) = items.peek() {
                match item.prefix().cmp(&position).then_with(|| item.part(0).cmp(member)) {
                    Ordering::Less => items.next(),
                    order => return order.is_eq(),
                };
            }
            false
        }
    }

    /// For a `hashtable`: the members at or after `position`, each with its position (see [`element_position`]).
    pub fn iter_from_position(&self, position: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let members = self.stored_tree().expect("a hashtable is a tree");
        let (Ok(index) | Err(index)) = members.search(position, b"");
        members.iter_from(index).map(|item| (item.prefix(), item.part(0)))
    }

    /// The items in serialization order. A small set builds them.
    pub(super) fn tree(&self) -> Cow<'_, Packed<4, 1>> {
        self.stored_tree().map_or_else(|| Cow::Owned(self.to_tree().members().clone()), Cow::Borrowed)
    }

    fn stored_tree(&self) -> Option<&Packed<4, 1>> {
        if let SetForm::Tree(tree) = self.form() { Some(tree.members()) } else { None }
    }

    fn to_tree(&self) -> SetTree {
        SetTree::of_ordered(self.texts().positioned(), self.order(), self.encoding())
    }

    /// Adds a member. Returns whether it is new.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        match &mut self.0 {
            // A stream brings the members in hash order, so they need no search.
            Members::Numbers(numbers) if numbers.len() < INTSET_ENTRIES_MAX => {
                parse_i64(member).is_some_and(|number| numbers.push_if_last(number, member))
                    || self.add(member, ItemOrder::Hashed)
            }
            Members::Texts { items, .. } if items.tree().is_some() => self.edit(|tree| tree.insert(member)),
            _ => self.add(member, self.order()),
        }
    }

    /// Like `insert`, for commands. `order` comes from the shard's feature level.
    pub fn add(&mut self, member: &[u8], order: ItemOrder) -> bool {
        match &mut self.0 {
            Members::Numbers(numbers) => match parse_i64(member) {
                Some(number) if numbers.len() < INTSET_ENTRIES_MAX => return numbers.insert(number, member),
                Some(number) if numbers.rank(number).is_some() => return false,
                _ => {}
            },
            Members::Texts { items, flat_order } => {
                if items.flat().is_some_and(|flat| flat.named(member).is_some()) {
                    return false;
                }
                if order == ItemOrder::Inserted && member.len() <= LISTPACK_VALUE_BYTES_MAX && items.try_push([member])
                {
                    *flat_order = order;
                    return true;
                }
            }
        }
        self.edit(|tree| tree.add(member, order))
    }

    /// Chooses the encoding before a command adds `count` members, starting with `first`. As in Redis, this depends on how many members the
    /// command passes, not on how many are new.
    pub fn expect(&mut self, first: &[u8], count: usize) {
        if self.len() > 0 {
            if count > self.encoding().entries_max() {
                self.set_encoding(SetEncoding::HashTable);
            }
            return;
        }
        match (SetEncoding::expected(first, count), self.order()) {
            (SetEncoding::IntSet, ItemOrder::Hashed) => *self = Self::default(),
            (SetEncoding::ListPack, order) => *self = Self::empty_listpack(order),
            _ => self.edit(|tree| tree.expect(first, count)),
        }
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        if self.stored_tree().is_some() {
            return self.edit(|tree| tree.remove(member));
        }
        self.rank(member).map(|rank| self.remove_ranks(&[rank])).is_some()
    }

    /// Removes the members with these ranks, which must be ascending and in bounds.
    pub fn remove_ranks(&mut self, ranks: &[usize]) {
        match &mut self.0 {
            Members::Numbers(numbers) => ranks.iter().rev().for_each(|&rank| numbers.remove(rank)),
            Members::Texts { items, .. } if items.tree().is_none() => {
                ranks.iter().rev().for_each(|&rank| items.remove(rank..rank + 1));
            }
            Members::Texts { .. } => self.edit(|tree| tree.remove_ranks(ranks)),
        }
    }

    /// Recomputes the encoding after a command removed most members, because Redis rebuilds the set in that case.
    pub fn pack(&mut self) {
        if self.encoding() == SetEncoding::HashTable {
            self.edit(SetTree::pack);
        }
    }

    /// Applies a change to a tree of its members, and then takes the smallest form that fits.
    #[inline]
    fn edit<R>(&mut self, change: impl FnOnce(&mut SetTree) -> R) -> R {
        if let Members::Numbers(_) = self.0 {
            self.0 = Members::Texts { items: Items::of_tree(self.to_tree()), flat_order: ItemOrder::Inserted };
        }
        let Members::Texts { items, flat_order } = &mut self.0 else { unreachable!("numbers have become a tree") };
        // Only a tree in insertion order becomes flat again.
        let order = std::mem::replace(flat_order, ItemOrder::Inserted);
        let build = |flat: Flat<'_, 1>| {
            SetTree::of_ordered(flat.map(|[member]| (element_position(member), member)), order, SetEncoding::ListPack)
        };
        let result = items.edit_tree(build, change);
        if let Some(numbers) = items.tree().filter(|tree| tree.encoding() == SetEncoding::IntSet).and_then(numbers_of) {
            self.0 = Members::Numbers(numbers);
        }
        result
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        match &self.0 {
            Members::Numbers(numbers) => numbers.footprint(),
            Members::Texts { items, .. } => items.footprint(),
        }
    }

    pub(super) fn flat_bytes(&self) -> Option<&[u8]> {
        match &self.0 {
            Members::Numbers(numbers) => Some(numbers.allocated()),
            Members::Texts { items, .. } => items.flat_bytes(),
        }
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        match &mut self.0 {
            Members::Numbers(numbers) => numbers.defragment(step),
            Members::Texts { items, .. } => items.defragment(step),
        }
    }
}

/// The members of an `intset` in hash order. A damaged stream can give that encoding to other members, which stay in their tree.
#[inline(never)]
fn numbers_of(tree: &SetTree) -> Option<Numbers> {
    let mut numbers = Numbers::default();
    let push = |member| parse_i64(member).is_some_and(|number| numbers.push_if_last(number, member));
    (tree.order() == ItemOrder::Hashed && tree.len() <= INTSET_ENTRIES_MAX && tree.iter().all(push)).then_some(numbers)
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
            let before = before.texts();
            let ranks: Vec<usize> = (0..1000).step_by(step).collect();
            set.remove_ranks(&ranks);
            let left: Vec<&[u8]> =
                before.iter().enumerate().filter(|(rank, _)| rank % step != 0).map(|m| m.1).collect();
            assert!(set.texts().iter().eq(left.iter().copied()), "every {step}.");
            assert!(left.iter().all(|member| set.contains(member)));
        }
    }

    #[test]
    fn numbers_are_visited_in_order_while_the_set_is_an_intset() {
        let mut set = numbered(0..300);
        set.insert(b"-7");
        let in_order: Vec<i64> = set.texts().in_order().filter_map(parse_i64).collect();
        assert!(in_order.is_sorted() && in_order.len() == 301 && in_order[0] == -7);
        set.insert(b"x");
        assert!(set.texts().in_order().eq(set.texts().iter()));
        assert!(set.texts().iter().filter_map(|member| set.rank(member)).eq(0..302));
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
