//! Scalable Bloom filters (Almeida et al., 2007), with the layout of Redis (docs/internals/documents.md).
//!
//! A filter is a sorted packed tree: a row for each layer, and then the pages of all layers' bits. So a snapshot or an undo log shares all
//! but the pages that change. A page exists only once it has a bit set, which makes a new layer of any size cheap to add. Its whole size
//! counts as memory from the start.
//!
//! Invariant: any ordered sequence of valid rows is safe to use, because a filter is loaded and patched row by row.
//!
//! There is no head row. The totals are derived from the layers' rows, so they cannot disagree with them meanwhile.

mod layer;
#[cfg(test)]
mod tests;
mod undo;

use std::ops::Range;

pub use layer::{Growth, ItemHash, Layer};
pub use undo::BeforeInsertion;

use crate::keyspace::collections::cache_lines::prefetch;
use crate::keyspace::collections::packed::{Packed, PackedPart, TOGETHER_MAX};
use crate::keyspace::collections::relocation::Relocation;

pub const FILTER_BYTES_MAX: u64 = 64 << 20;
const LAYERS_MAX: usize = 1024;
pub const PAGE_BYTES: usize = 256;
/// A layer's row has its index as the prefix. A page's has its number in these low bits, below the layer's index plus one.
const PAGE_NUMBER_BITS: u32 = 18;
/// A filter with fewer rows is likely to be in the CPU's caches.
const UNCACHED_ROWS_MIN: usize = 2048;
/// What `BF.INFO` adds to the bits, for the filter and for each layer. A `DUMP` payload adds less.
const FILTER_HEAD_BYTES: u64 = 32;
const LAYER_HEAD_BYTES: u64 = 64;
/// What the tree takes by itself, and for each kind of row.
const TREE_BYTES: u64 = 200;
const LAYER_ROW_BYTES: u64 = 92;
const PAGE_ROW_BYTES: u64 = 331;

const _: () = assert!(FILTER_BYTES_MAX == (PAGE_BYTES as u64) << PAGE_NUMBER_BITS);

/// Each text is the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BloomError {
    #[error("ERR non scaling filter is full")]
    Full,
    #[error("ERR the filter would exceed 64 MiB; spread its items over several keys")]
    TooLarge,
    #[error("ERR the filter would need too many hashes or layers; reserve one with a higher error rate or capacity")]
    TooManyHashes,
}

/// Sums over the layers.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    layers: usize,
    bytes: u64,
    pages: u64,
    hashes: u64,
}

/// The sizes that decide how long an item takes.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The most bits that a lookup tests.
    pub hashes: u64,
    /// The bits that an insertion sets.
    pub last_hashes: u64,
    pub pages: u64,
}

/// The default filter has no layer. No key holds one.
#[derive(Clone, Debug, Default)]
pub struct Bloom {
    /// The first part of each row is empty, so that rows are found and matched by their prefix alone.
    rows: Packed<4, 2>,
    totals: Totals,
}

const fn page_prefix(layer: usize, page: u64) -> u64 {
    (layer as u64 + 1) << PAGE_NUMBER_BITS | page
}

/// The page of a bit, its byte in that page, and its mask.
const fn place_of(bit: u64) -> (u64, usize, u8) {
    (bit / 8 / PAGE_BYTES as u64, (bit / 8) as usize % PAGE_BYTES, 1 << (bit % 8))
}

const fn row(bytes: &[u8]) -> [PackedPart<'_>; 2] {
    [PackedPart::Bytes(b""), PackedPart::Bytes(bytes)]
}

impl Totals {
    const fn with(self, layer: &Layer) -> Self {
        Self {
            layers: self.layers + 1,
            bytes: self.bytes + layer.bytes(),
            pages: self.pages + layer.bytes().div_ceil(PAGE_BYTES as u64),
            hashes: self.hashes + layer.hashes,
        }
    }

    /// Like `with`, but within the limits of a filter.
    const fn checked_with(self, layer: &Layer) -> Result<Self, BloomError> {
        match self.with(layer) {
            totals if totals.layers > LAYERS_MAX => Err(BloomError::TooManyHashes),
            totals if totals.size() > FILTER_BYTES_MAX => Err(BloomError::TooLarge),
            totals => Ok(totals),
        }
    }

    const fn size(self) -> u64 {
        FILTER_HEAD_BYTES + self.layers as u64 * LAYER_HEAD_BYTES + self.bytes
    }

    const fn heap_bytes(self) -> u64 {
        TREE_BYTES + self.layers as u64 * LAYER_ROW_BYTES + self.pages * PAGE_ROW_BYTES
    }
}

impl Bloom {
    /// Adds a valid layer. `bits` are its first bytes, and the others are zero.
    pub fn push_layer(&mut self, layer: &Layer, bits: &[u8]) -> Result<(), BloomError> {
        debug_assert!(layer.is_valid() && bits.len() as u64 <= layer.bytes());
        let index = self.totals.layers;
        self.totals = self.totals.checked_with(layer)?;
        self.rows.put(index as u64, &row(layer.encode().as_flattened()));
        for (number, bytes) in (0..).zip(bits.chunks(PAGE_BYTES)) {
            let mut page = [0; PAGE_BYTES];
            page[..bytes.len()].copy_from_slice(bytes);
            if page != [0; PAGE_BYTES] {
                self.rows.put(page_prefix(index, number), &row(&page));
            }
        }
        Ok(())
    }

    /// The oldest is first.
    pub fn layers(&self) -> impl DoubleEndedIterator<Item = Layer> + ExactSizeIterator {
        self.rows.range(0..self.totals.layers).map(|row| Layer::decode(row.part(1)).expect("it was checked"))
    }

    /// The bits of a layer of this size, a page at a time.
    pub fn layer_bits(&self, index: usize, layer_bytes: usize) -> impl Iterator<Item = &[u8]> {
        (0..).zip((0..layer_bytes).step_by(PAGE_BYTES)).map(move |(number, start)| {
            let stored = self.rows.find(page_prefix(index, number), b"");
            let page = stored.map_or(&[0; PAGE_BYTES][..], |page| page.part(1));
            &page[..PAGE_BYTES.min(layer_bytes - start)]
        })
    }

    /// Whether some layer has all bits of the item. Counts the bits that it tests.
    pub fn contains(&self, item: ItemHash, tested: &mut usize) -> bool {
        self.layers().enumerate().rev().any(|(index, layer)| {
            layer.bits_of(item).all(|bit| {
                *tested += 1;
                self.has_bit(index, bit)
            })
        })
    }

    #[inline]
    fn has_bit(&self, layer: usize, bit: u64) -> bool {
        let (page, byte, mask) = place_of(bit);
        self.rows.find(page_prefix(layer, page), b"").is_some_and(|page| page.part(1)[byte] & mask != 0)
    }

    /// Loads an item's first bits in the last layer into the CPU's caches.
    fn prefetch_bits(&self, item: ItemHash) {
        let Some(layer) = self.layers().next_back().filter(|_| self.rows.len() >= UNCACHED_ROWS_MIN) else { return };
        let (mut pages, mut bytes, mut count) = ([0; TOGETHER_MAX], [0; TOGETHER_MAX], 0);
        for (page, byte, _) in layer.bits_of(item).take(TOGETHER_MAX).map(place_of) {
            pages[count] = page_prefix(self.totals.layers - 1, page);
            bytes[count] = byte;
            count += 1;
        }
        self.rows.find_together(&pages[..count], |at, page| prefetch(&page.part(1)[bytes[at]]));
    }

    /// Adds an item unless it seems to be there, and returns whether it did. Counts the bits that it tests or sets.
    pub fn add(&mut self, item: ItemHash, tested: &mut usize) -> Result<bool, BloomError> {
        self.prefetch_bits(item);
        if self.contains(item, tested) {
            return Ok(false);
        }
        let mut layer = self.layers().next_back().ok_or(BloomError::Full)?;
        if layer.items >= layer.capacity {
            layer = layer.next()?;
            self.push_layer(&layer, b"")?;
        }
        let index = self.totals.layers - 1;
        for bit in layer.bits_of(item) {
            *tested += 1;
            let (page, byte, mask) = place_of(bit);
            if let Some(bytes) = self.rows.find_mut(page_prefix(index, page), b"", 1) {
                bytes[byte] |= mask;
            } else {
                let mut bytes = [0; PAGE_BYTES];
                bytes[byte] = mask;
                self.rows.put(page_prefix(index, page), &row(&bytes));
            }
        }
        layer.items += 1;
        self.rows.overwrite(index, 1, layer.encode().as_flattened());
        Ok(true)
    }

    pub fn items(&self) -> u64 {
        self.layers().map(|layer| layer.items).sum()
    }

    /// The size that `BF.INFO` reports, and that the limit applies to.
    pub const fn size(&self) -> u64 {
        self.totals.size()
    }

    /// The pages of all layers, including those that do not exist yet.
    pub const fn pages(&self) -> u64 {
        self.totals.pages
    }

    /// What an item's work depends on, after adding so many new items.
    pub fn shape_after(&self, items: u64) -> Shape {
        let (Totals { hashes, pages, .. }, last) = self.grown_by(items);
        Shape { hashes, last_hashes: last.map_or(0, |layer| layer.hashes), pages }
    }

    /// Its memory once all pages exist.
    pub const fn heap_bytes(&self) -> u64 {
        self.totals.heap_bytes()
    }

    /// Pages that are still empty count too. Adding items allocates them without raising the price, so no ceiling would stop that.
    pub fn footprint(&self) -> u64 {
        let empty_pages = self.totals.pages + self.totals.layers as u64 - self.rows.len() as u64;
        self.rows.footprint() + empty_pages * PAGE_BYTES as u64
    }

    /// The same after adding so many new items, if they need another layer.
    pub fn heap_bytes_after(&self, items: u64) -> Option<u64> {
        let (totals, _) = self.grown_by(items);
        (totals.layers > self.totals.layers).then(|| totals.heap_bytes())
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.rows.relocate(step);
    }

    /// The totals and the last layer after adding so many new items, or as many as fit.
    fn grown_by(&self, items: u64) -> (Totals, Option<Layer>) {
        let mut totals = self.totals;
        let Some(mut last) = self.layers().next_back() else { return (totals, None) };
        let mut left = items.saturating_sub(last.capacity - last.items);
        while left > 0
            && let Ok(next) = last.next()
            && let Ok(grown) = totals.checked_with(&next)
        {
            left = left.saturating_sub(next.capacity);
            totals = grown;
            last = next;
        }
        (totals, Some(last))
    }

    /// The number of rows.
    pub(super) const fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) const fn tree(&self) -> &Packed<4, 2> {
        &self.rows
    }

    /// Inserts a row from a stream or a patch.
    pub(super) fn insert_item(&mut self, at: usize, [prefix, key, bytes]: [&[u8]; 3]) -> Result<(), &'static str> {
        const INVALID: &str = "an invalid row of a filter";
        let prefix = prefix.try_into().map(u64::from_be_bytes).map_err(|_| INVALID)?;
        if !key.is_empty() || prefix >= page_prefix(LAYERS_MAX, 0) || self.rows.search(prefix, b"") != Err(at) {
            return Err(INVALID);
        }
        if prefix < page_prefix(0, 0) {
            let layer = Layer::decode(bytes).filter(Layer::is_valid).ok_or(INVALID)?;
            self.totals = self.totals.checked_with(&layer).map_err(|_| INVALID)?;
        } else if bytes.len() != PAGE_BYTES {
            return Err(INVALID);
        }
        self.rows.insert(at, prefix, &row(bytes));
        Ok(())
    }

    pub(super) fn remove_items(&mut self, range: Range<usize>) {
        let layers = self.totals.layers;
        self.rows.remove_range(range.clone());
        if range.start < layers {
            self.totals.layers -= range.end.min(layers) - range.start;
            self.totals = self.layers().fold(Totals::default(), |totals, layer| totals.with(&layer));
        }
    }
}
