//! Maps elements to registers, and estimates the cardinality from the registers.
//!
//! The estimator is the improved raw one of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017). It needs
//! only operations that IEEE 754 rounds exactly, so all replicas agree.

use crate::keyspace::collections::vectors::with_wide_vectors;
use crate::keyspace::value::murmur_64a;

/// How many bits of a hash select the register.
const INDEX_BITS: u32 = 14;
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest rank that an element can have.
const RANK_MAX: usize = (u64::BITS - INDEX_BITS + 1) as usize;
/// 1 / (2 ln 2).
const ALPHA: f64 = 0.721_347_520_444_481_7;
/// The hash seed that Redis uses.
const SEED: u64 = 0xadc8_3b19;

/// All registers, a byte each.
pub type Ranks = [u8; REGISTERS];
/// How many registers have each rank that six bits can hold.
pub type RankCounts = [u32; 64];

/// The effect of one element: a register must have at least this rank.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    pub index: usize,
    /// The number of trailing zeros in the rest of the hash, plus one.
    pub rank: u8,
}

impl Observation {
    pub fn of(element: &[u8]) -> Self {
        let hash = murmur_64a(element, SEED);
        let rest = hash >> INDEX_BITS | 1 << (RANK_MAX - 1);
        Self { index: hash as usize % REGISTERS, rank: rest.trailing_zeros() as u8 + 1 }
    }
}

/// Builds a histogram of the ranks.
pub fn count_ranks(ranks: &Ranks) -> RankCounts {
    let mut counts = [0; 64];
    // A block has few distinct ranks, and comparing all its bytes with each of them is faster than counting byte by byte.
    with_wide_vectors(
        #[inline(always)]
        || {
            for block in ranks.as_chunks::<128>().0 {
                let lowest = block.iter().copied().fold(u8::MAX, u8::min);
                let highest = block.iter().copied().fold(0, u8::max);
                for rank in lowest..highest + 1 {
                    let equal = block.iter().fold(0_u8, |sum, other| sum.wrapping_add(u8::from(*other == rank)));
                    counts[usize::from(rank & 63)] += u32::from(equal);
                }
            }
        },
    );
    counts
}

/// Estimates the number of distinct elements.
pub fn estimate(counts: &RankCounts) -> i64 {
    let all = REGISTERS as f64;
    let full = all * tau((all - f64::from(counts[RANK_MAX])) / all);
    let sum = counts[1..RANK_MAX].iter().rev().fold(full, |sum, count| (sum + f64::from(*count)) * 0.5);
    (ALPHA * all * all / (sum + all * sigma(f64::from(counts[0]) / all))).round() as i64
}

/// The correction for this fraction of empty registers.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut weight) = (share, 1.0);
    loop {
        share *= share;
        let next = sum + share * weight;
        if next == sum {
            return sum;
        }
        (sum, weight) = (next, weight * 2.0);
    }
}

/// The correction for this fraction of registers that are not full.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut sum, mut weight) = (1.0 - share, 0.5);
    loop {
        share = share.sqrt();
        let next = sum - (1.0 - share) * (1.0 - share) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, weight) = (next, weight * 0.5);
    }
}
