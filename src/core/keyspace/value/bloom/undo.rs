//! Takes back the insertion of a few items. Keeping a copy of the filter instead would copy a path of its tree for every bit.

use super::{Bloom, ItemHash, PAGE_BYTES, page_prefix, place_of};

/// With more bits, the copy is soon the cheaper way.
const BITS_MAX: u64 = 4096;
/// A script does not pay for saving bits, so each item may have only a few.
const HASHES_MAX: u64 = 32;

/// What some items may change in a filter's last layer.
#[derive(Debug)]
pub struct BeforeInsertion {
    layers: usize,
    items: u64,
    /// Those of their bits that are zero.
    unset_bits: Vec<u64>,
}

impl Bloom {
    /// Returns `None` if the items have many bits, or may need a new layer.
    pub fn before_insertion<'a>(&self, items: impl ExactSizeIterator<Item = &'a [u8]>) -> Option<BeforeInsertion> {
        let layer = self.layers().next_back()?;
        let count = items.len() as u64;
        if layer.hashes > HASHES_MAX || count * layer.hashes > BITS_MAX || layer.items + count > layer.capacity {
            return None;
        }
        let layers = self.totals.layers;
        let bits =
            items.map(ItemHash::of).inspect(|item| self.prefetch_bits(*item)).flat_map(|item| layer.bits_of(item));
        let unset_bits = bits.filter(|bit| !self.has_bit(layers - 1, *bit)).collect();
        Some(BeforeInsertion { layers, items: layer.items, unset_bits })
    }

    /// Any other filter stays valid, but gets meaningless contents.
    pub fn undo_insertion(&mut self, before: &BeforeInsertion) {
        let Some(mut layer) = self.layers().next_back().filter(|_| self.totals.layers == before.layers) else { return };
        let index = before.layers - 1;
        for bit in &before.unset_bits {
            let (page, byte, mask) = place_of(*bit);
            let Some(bytes) = self.rows.find_mut(page_prefix(index, page), b"", 1) else { continue };
            bytes[byte] &= !mask;
            if *bytes == [0; PAGE_BYTES] {
                self.rows.remove_found(page_prefix(index, page), b"");
            }
        }
        layer.items = before.items.min(layer.capacity);
        self.rows.overwrite(index, 1, layer.encode().as_flattened());
    }
}
