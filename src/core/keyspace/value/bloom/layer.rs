//! One layer of a filter: its parameters, and the bits that an item picks. The arithmetic is that of Redis, so that imported filters work.
//!
//! Each layer has half the error rate of the one before. Logarithms come from `libm`, so all replicas compute the same
//! sizes.

use super::BloomError;
use crate::keyspace::value::murmur_64a;

/// ln(2) and its square, rounded as in Redis.
#[allow(clippy::approx_constant, reason = "the exact constant could give another number of hashes")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
const SEED: u64 = 0xc6a4_a793_5bd1_e995;
const HASHES_MAX: u64 = 1024;
const BITS_MAX: u64 = 8 * super::FILTER_BYTES_MAX;
/// So the capacities of all layers add up to an `i64`.
const CAPACITY_MAX: u64 = 1 << 50;
const FIELDS: usize = 8;

/// How a filter grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    pub is_scaling: bool,
    /// The factor between the capacities of two layers.
    pub expansion: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Layer {
    pub capacity: u64,
    pub error: f64,
    pub bits_per_item: f64,
    pub hashes: u64,
    pub bits: u64,
    pub items: u64,
    pub growth: Growth,
}

/// The two hashes of an item, from which all layers derive their bits.
#[derive(Clone, Copy, Debug)]
pub struct ItemHash {
    start: u64,
    step: u64,
}

impl ItemHash {
    pub fn of(item: &[u8]) -> Self {
        let start = murmur_64a(item, SEED);
        Self { start, step: murmur_64a(item, start) }
    }
}

impl Layer {
    /// The first layer of a filter with this overall error rate.
    pub fn first(capacity: u64, error: f64, growth: Growth) -> Result<Self, BloomError> {
        Self::new(capacity, if growth.is_scaling { error / 2.0 } else { error }, growth)
    }

    pub fn next(&self) -> Result<Self, BloomError> {
        if !self.growth.is_scaling {
            return Err(BloomError::Full);
        }
        Self::new(self.capacity.saturating_mul(self.growth.expansion), self.error / 2.0, self.growth)
    }

    fn new(capacity: u64, error: f64, growth: Growth) -> Result<Self, BloomError> {
        let bits_per_item = -libm::log(error) / LN_2_SQUARED;
        let hashes = hashes_for(bits_per_item);
        if hashes > HASHES_MAX {
            return Err(BloomError::TooManyHashes);
        }
        let bits = ((capacity as f64 * bits_per_item) as u64).clamp(1, BITS_MAX + 1).next_multiple_of(64);
        let layer = Self { capacity, error, bits_per_item, hashes, bits, items: 0, growth };
        if layer.is_valid() { Ok(layer) } else { Err(BloomError::TooLarge) }
    }

    pub fn is_valid(&self) -> bool {
        (1..=CAPACITY_MAX).contains(&self.capacity)
            && self.items <= self.capacity
            && self.error > 0.0
            && self.error < 1.0
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.hashes == hashes_for(self.bits_per_item)
            && (1..=BITS_MAX).contains(&self.bits)
            && self.bits.is_multiple_of(64)
            && (u64::from(self.growth.is_scaling)..=u64::from(u32::MAX)).contains(&self.growth.expansion)
    }

    pub const fn bytes(&self) -> u64 {
        self.bits / 8
    }

    #[inline]
    pub(super) fn bits_of(&self, item: ItemHash) -> impl Iterator<Item = u64> + use<> {
        let bits = self.bits;
        (0..self.hashes).map(move |number| item.start.wrapping_add(number.wrapping_mul(item.step)) % bits)
    }

    /// Its row: eight numbers of eight bytes, little endian.
    pub(super) fn encode(&self) -> [[u8; 8]; FIELDS] {
        let Self { capacity, error, bits_per_item, hashes, bits, items, growth } = *self;
        let Growth { is_scaling, expansion } = growth;
        [capacity, error.to_bits(), bits_per_item.to_bits(), hashes, bits, items, is_scaling.into(), expansion]
            .map(u64::to_le_bytes)
    }

    #[inline]
    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let (fields, []) = row.as_chunks::<8>() else { return None };
        let fields: [[u8; 8]; FIELDS] = fields.try_into().ok()?;
        let [capacity, error, bits_per_item, hashes, bits, items, is_scaling, expansion] =
            fields.map(u64::from_le_bytes);
        let [error, bits_per_item] = [error, bits_per_item].map(f64::from_bits);
        let growth = Growth { is_scaling: is_scaling != 0, expansion };
        Some(Self { capacity, error, bits_per_item, hashes, bits, items, growth })
    }
}

fn hashes_for(bits_per_item: f64) -> u64 {
    libm::ceil(LN_2 * bits_per_item) as u64
}
