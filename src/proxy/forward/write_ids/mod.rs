//! Write IDs for exactly-once writes. Each worker is a session, and each write gets the session's next sequence number.
//!
//! A write keeps its ID across retries, so its shard executes it only once. The ID is released when the write is answered or has finally
//! failed. [`WriteIds::low`] is the lowest ID still in use. It is sent with every write, so that shards can drop the cached replies below
//! it (docs/internals/consistency.md: named writes, R9).
//!
//! Invariant: `open` is empty or starts with an ID that is in use.

pub mod large_replies;

use std::collections::VecDeque;

/// Allocates sequence numbers, and tracks which are still in use.
#[derive(Debug)]
pub struct WriteIds {
    low: u64,
    /// Whether each number from `low` on is in use.
    open: VecDeque<bool>,
}

impl WriteIds {
    pub const fn new() -> Self {
        Self { low: 1, open: VecDeque::new() }
    }

    /// Allocates `count` consecutive numbers, and returns the first.
    pub fn take(&mut self, count: usize) -> u64 {
        debug_assert_ne!(self.open.front(), Some(&false), "the lowest ID is in use");
        let first = self.low + self.open.len() as u64;
        (0..count).for_each(|_| self.open.push_back(true));
        first
    }

    /// Releases `count` numbers, starting at `first`.
    pub fn give_back(&mut self, first: u64, count: usize) {
        debug_assert!(first + count as u64 <= self.low + self.open.len() as u64, "only allocated IDs are released");
        for number in first..first + count as u64 {
            if let Some(open) = number.checked_sub(self.low).and_then(|at| self.open.get_mut(at as usize)) {
                *open = false;
            }
        }
        while self.open.front() == Some(&false) {
            self.open.pop_front();
            self.low += 1;
        }
    }

    /// The lowest number in use, or the next one to be allocated.
    pub const fn low(&self) -> u64 {
        self.low
    }

    /// The size of the range from `low` to the newest number.
    pub fn span(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_is_the_lowest_that_is_needed() {
        let mut names = WriteIds::new();
        assert_eq!((names.take(1), names.take(3), names.take(1), names.low()), (1, 2, 5, 1));
        names.give_back(2, 3);
        assert_eq!((names.low(), names.span()), (1, 5));
        names.give_back(1, 1);
        assert_eq!((names.low(), names.span()), (5, 1));
        names.give_back(5, 1);
        assert_eq!((names.low(), names.span(), names.take(2)), (6, 0, 6));
        names.give_back(5, 1);
        assert_eq!(names.low(), 6, "given back twice");
    }
}
