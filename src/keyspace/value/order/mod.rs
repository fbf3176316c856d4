//! The order in which a hash or a set keeps its items.
//!
//! Redis answers with the items of a `listpack` in the order in which they came, and people see that. So from level 1 on such a collection
//! is kept in this order, and searched from its beginning, as in Redis. That takes no memory, and the order is that of the value's stream:
//! snapshots, moves and digests need not know of it. All other collections are in hash order. So is a `listpack` from before level 1, whose
//! items stay where they are when new ones come behind them.
//!
//! Invariant: in both orders an item's prefix is the [position](element_position) of its first part.

use super::element_position;
use crate::keyspace::collections::packed::{Packed, PackedItem};
use crate::topology::Level;

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ItemOrder {
    /// By position, then by bytes.
    #[default]
    Hashed,
    /// As they came.
    Inserted,
}

impl ItemOrder {
    /// That of a `listpack` which gets an item at this level.
    pub const fn of_level(level: Level) -> Self {
        if level.is_first() { Self::Hashed } else { Self::Inserted }
    }

    /// The index of the wanted item, or the one at which it would have to be put.
    #[inline]
    pub(super) fn search<const PARTS: usize>(
        self,
        tree: &Packed<4, PARTS>,
        position: u64,
        name: &[u8],
    ) -> Result<usize, usize> {
        match self {
            Self::Hashed => tree.search(position, name),
            Self::Inserted => tree.scan(position, name).map(|(index, _)| index).ok_or(tree.len()),
        }
    }

    /// The wanted item.
    #[inline]
    pub(super) fn find<'a, const PARTS: usize>(
        self,
        tree: &'a Packed<4, PARTS>,
        name: &[u8],
    ) -> Option<PackedItem<'a, 4>> {
        let position = element_position(name);
        match self {
            Self::Hashed => tree.find(position, name),
            Self::Inserted => tree.scan(position, name).map(|(_, item)| item),
        }
    }

    /// Becomes hash order, and so does the tree that has this one.
    #[inline]
    pub(super) fn make_hashed<const PARTS: usize>(&mut self, tree: &mut Packed<4, PARTS>) {
        if std::mem::take(self) == Self::Inserted {
            *tree = tree.sorted_by_key(|item| (item.prefix(), item.part(0)));
        }
    }
}

#[cfg(test)]
mod tests;
