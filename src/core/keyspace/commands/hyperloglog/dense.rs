//! The dense encoding: six bits per register, lowest bits first, so four registers take three bytes.

use super::registers::Ranks;
use super::registers::{Observation, REGISTERS};
use crate::keyspace::collections::vectors::with_wide_vectors;

/// The size of all registers.
pub const BYTES: usize = REGISTERS / 4 * 3;

const fn word_of(bytes: [u8; 3]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0])
}

const fn rank_in(word: u32, place: usize) -> u8 {
    (word >> (6 * place)) as u8 & 63
}

pub fn get(bytes: &[u8], index: usize) -> u8 {
    rank_in(word_of(bytes.as_chunks().0[index / 4]), index % 4)
}

/// Raises each of `ranks` to its register.
pub fn unite_into(bytes: &[u8], ranks: &mut Ranks) {
    with_wide_vectors(
        #[inline(always)]
        || {
            for (&[a, b, c], four) in bytes.as_chunks::<3>().0.iter().zip(ranks.as_chunks_mut::<4>().0) {
                four[0] = four[0].max(a & 63);
                four[1] = four[1].max((a >> 6 | b << 2) & 63);
                four[2] = four[2].max((b >> 4 | c << 4) & 63);
                four[3] = four[3].max(c >> 2);
            }
        },
    );
}

/// Sets all registers.
pub fn overwrite(bytes: &mut [u8], ranks: &Ranks) {
    with_wide_vectors(
        #[inline(always)]
        || {
            for (three, &[a, b, c, d]) in bytes.as_chunks_mut::<3>().0.iter_mut().zip(ranks.as_chunks::<4>().0) {
                three[0] = a | b << 6;
                three[1] = b >> 2 | c << 4;
                three[2] = c >> 4 | d << 2;
            }
        },
    );
}

/// Raises a register to at least this rank.
pub fn raise(bytes: &mut [u8], Observation { index, rank }: Observation) {
    let (four, place) = (&mut bytes.as_chunks_mut().0[index / 4], index % 4);
    let word = word_of(*four);
    if rank > rank_in(word, place) {
        let raised = word & !(63 << (6 * place)) | u32::from(rank) << (6 * place);
        four.copy_from_slice(&raised.to_le_bytes()[..3]);
    }
}
