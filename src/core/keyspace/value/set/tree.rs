//! A set of any size, with its members in an [`ItemOrder`].
//!
//! Invariant: only a `listpack` is in insertion order.

use super::{INTSET_ENTRIES_MAX, LISTPACK_ENTRIES_MAX, LISTPACK_VALUE_BYTES_MAX, SetEncoding};
use crate::keyspace::collections::flat::{Items, Tree};
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::{ItemOrder, element_position};
use crate::protocol::numbers::parse_i64;

/// If more than one in this many members is removed at once, the set is rebuilt from the remaining ones.
const REBUILD_FACTOR: usize = 4;

#[derive(Clone, Debug, Default)]
pub struct SetTree {
    members: Packed<4, 1>,
    encoding: SetEncoding,
    order: ItemOrder,
}

impl SetTree {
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

    /// Chooses the encoding of an empty set, before a command adds `count` members, starting with `first`.
    pub fn expect(&mut self, first: &[u8], count: usize) {
        debug_assert_eq!(self.len(), 0, "the encoding of other sets can only grow");
        self.encoding = SetEncoding::expected(first, count);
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

    /// Makes a hash table a listpack, if its members fit one.
    pub fn pack(&mut self) {
        if SetEncoding::is_short(self.len(), self.iter()) {
            self.encoding = SetEncoding::ListPack;
        }
    }

    /// The index of a member, or `None` if it is absent.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        self.order.search(&self.members, element_position(member), member).ok()
    }

    /// All members in storage order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator + Clone {
        self.members.iter().map(|item| item.part(0))
    }

    /// The items in serialization order.
    pub const fn members(&self) -> &Packed<4, 1> {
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
}

impl Tree<1> for SetTree {
    const FLAT_ITEMS_MAX: usize = LISTPACK_ENTRIES_MAX;

    fn size_if_plain(&self) -> Option<(usize, u64)> {
        ((self.order, self.encoding) == (ItemOrder::Inserted, SetEncoding::ListPack)).then_some(self.members.size())
    }

    fn copy_to(&self, flat: &mut Items<Self, 1>) -> bool {
        self.iter().all(|member| flat.try_push([member]))
    }

    fn footprint(&self) -> u64 {
        self.members.footprint()
    }

    fn defragment(&mut self, step: &mut Relocation) {
        self.members.relocate(step);
    }
}
