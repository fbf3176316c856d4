//! The counts of the dense sketches that this thread has estimated last.
//!
//! An entry has a copy of its registers, and is used only if they are equal. So nothing invalidates it, and it changes no result.
//!
//! `PFCOUNT` is a read, so it cannot cache its count in the value. A hit is charged the same steps as a miss.

use std::cell::RefCell;
use std::collections::VecDeque;

use super::dense;
use super::registers::{REGISTERS, count_ranks, estimate};

const ENTRIES_MAX: usize = 16;

thread_local! {
    static NEWEST_FIRST: RefCell<VecDeque<(Vec<u8>, i64)>> = const { RefCell::new(VecDeque::new()) };
}

pub fn count(registers: &[u8]) -> i64 {
    NEWEST_FIRST.with_borrow_mut(|recent| {
        if let Some((_, count)) = recent.iter().find(|(known, _)| known == registers) {
            return *count;
        }
        let mut ranks = [0; REGISTERS];
        dense::unite_into(registers, &mut ranks);
        let count = estimate(&count_ranks(&ranks));
        let (mut copy, _) = recent.remove(ENTRIES_MAX - 1).unwrap_or_default();
        registers.clone_into(&mut copy);
        recent.push_front((copy, count));
        count
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn blocks_and_remembered_counts_agree_with_single_registers() {
        let mut random = Random::new(1);
        let mut bytes = vec![0; dense::BYTES];
        for _ in 0..2 * ENTRIES_MAX {
            for _ in 0..500 {
                bytes[random.next() as usize % dense::BYTES] = random.next() as u8;
            }
            let ranks = std::array::from_fn(|index| dense::get(&bytes, index));
            let mut counts = [0; 64];
            ranks.iter().for_each(|rank| counts[usize::from(*rank)] += 1);
            assert_eq!(count_ranks(&ranks), counts);
            assert_eq!([count(&bytes), count(&bytes)], [estimate(&counts); 2]);
            let mut packed = vec![0; dense::BYTES];
            dense::overwrite(&mut packed, &ranks);
            assert_eq!(packed, bytes);
        }
    }
}
