//! The order in which a hash or a set keeps its items.
//!
//! Redis returns the items of a `listpack` in insertion order, and users notice. So from feature level 1, such a collection is kept in
//! insertion order and searched linearly, as in Redis. This costs no memory, and the value's stream has the same order, so snapshots,
//! migrations and digests need no special handling. All other collections are in hash order. So is a `listpack` from before feature level
//! 1, whose existing items stay in place when new ones are appended.
//!
//! Invariant: in both orders an item's prefix is the [position](element_position) of its first part.
//!
//! A slot move sends a collection in insertion order whole, never as a patch.

use super::element_position;
use crate::keyspace::collections::packed::{Packed, PackedItem};
use crate::topology::Level;

/// The storage order of a hash's or set's items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ItemOrder {
    /// By position, then by bytes.
    #[default]
    Hashed,
    Inserted,
}

impl ItemOrder {
    /// The order of a `listpack` that receives an item at this feature level.
    pub const fn of_level(level: Level) -> Self {
        if level.is_first() { Self::Hashed } else { Self::Inserted }
    }

    /// The index of the item, or the index at which to insert it.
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

    /// Looks up an item by name.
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

    /// Switches to hash order, and re-sorts `tree` if necessary.
    #[inline]
    pub(super) fn make_hashed<const PARTS: usize>(&mut self, tree: &mut Packed<4, PARTS>) {
        if std::mem::take(self) == Self::Inserted {
            *tree = tree.sorted_by_key(|item| (item.prefix(), item.part(0)));
        }
    }
}

#[cfg(test)]
mod tests;
