//! Counts the memory of one search, and the work of its aggregation.

use super::errors::{self, SearchResult};

/// A proxy's worker serves no other client while it merges, so it stops after about a second.
const PROXY_STEPS_MAX: usize = 50_000_000;

/// The bytes that a search holds, and their limit.
#[derive(Debug)]
pub struct Allowance {
    held_bytes: usize,
    peak_bytes: usize,
    limit_bytes: usize,
    is_exceeded: bool,
    /// Is told by how much the peak rises, and returns whether it may.
    hold: fn(usize) -> bool,
    steps_left: usize,
    /// The same for steps.
    spend: fn(usize) -> bool,
}

impl Allowance {
    pub const fn new(limit_bytes: usize) -> Self {
        Self {
            held_bytes: 0,
            peak_bytes: 0,
            limit_bytes,
            is_exceeded: false,
            hold: |_| true,
            steps_left: PROXY_STEPS_MAX,
            spend: |_| true,
        }
    }

    /// For a shard, whose meter has the limit on steps.
    pub const fn reporting_to(self, hold: fn(usize) -> bool, spend: fn(usize) -> bool) -> Self {
        Self { hold, spend, steps_left: usize::MAX, ..self }
    }

    /// Whether it has refused any memory.
    pub const fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    pub const fn peak_bytes(&self) -> usize {
        self.peak_bytes
    }

    pub fn spend(&mut self, steps: usize) -> SearchResult {
        self.steps_left = self.steps_left.checked_sub(steps).filter(|_| (self.spend)(steps)).ok_or(errors::TIMEOUT)?;
        Ok(())
    }

    /// Counts memory that is freed again before the next call.
    pub fn borrow(&mut self, bytes: usize) -> SearchResult {
        let total_bytes = self.held_bytes + bytes;
        if total_bytes > self.peak_bytes {
            if total_bytes > self.limit_bytes || !(self.hold)(total_bytes - self.peak_bytes) {
                self.is_exceeded = true;
                return Err(errors::TOO_LARGE.into());
            }
            self.peak_bytes = total_bytes;
        }
        Ok(())
    }

    pub fn add(&mut self, bytes: usize) -> SearchResult {
        self.borrow(bytes)?;
        self.held_bytes += bytes;
        Ok(())
    }

    /// Runs work that frees all the memory that it adds.
    #[inline]
    pub fn scoped<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        let held_bytes = self.held_bytes;
        let result = work(self);
        self.held_bytes = held_bytes;
        result
    }

    pub const fn release(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
    }
}
