//! The dense encoding: six bits per register, lowest bits first, so four registers take three bytes.

use super::registers::{Observation, REGISTERS};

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

pub fn ranks(bytes: &[u8]) -> impl Iterator<Item = u8> {
    bytes.as_chunks().0.iter().flat_map(|four| [0, 1, 2, 3].map(|place| rank_in(word_of(*four), place)))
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
