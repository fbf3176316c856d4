//! Finds out from a replica's counters whether it has refused a command. It acknowledges such a command like any other. No I/O.
//!
//! Invariant: the replica counts as intact only if its counters were read after each batch, without a reset in between.

use std::ops::RangeInclusive;

/// One reading of a replica's `INFO`.
#[derive(Clone, Debug)]
pub struct Counters {
    /// Changes with each restart.
    pub run_id: String,
    /// Each reading has a connection of its own, so this rises unless `CONFIG RESETSTAT` has cleared the counters.
    pub connections: u64,
    pub errors: u64,
    /// How much of the stream it has applied.
    pub offset: u64,
}

/// The counters were cleared before the errors of a batch had been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountersLost;

/// The state of the check for one replication stream.
#[derive(Debug)]
pub struct Refusals {
    last: Option<Counters>,
    errors: u64,
    /// Covers the end offsets of all batches that no reading has included yet.
    unread: Option<RangeInclusive<u64>>,
    resumed_at: u64,
}

impl Refusals {
    /// `before` was read before the full sync. Without it, all of the replica's errors count.
    pub const fn new(before: Option<Counters>) -> Self {
        Self { last: before, errors: 0, unread: None, resumed_at: 0 }
    }

    pub const fn errors(&self) -> u64 {
        self.errors
    }

    /// Whether the counters have ever been read, which shows that they can be.
    pub const fn is_readable(&self) -> bool {
        self.last.is_some()
    }

    pub fn note_batch(&mut self, end: u64) {
        let first = self.unread.as_ref().map_or(end, |unread| *unread.start());
        assert!(first <= end, "offsets rise");
        self.unread = Some(first..=end);
    }

    pub const fn note_resume(&mut self, offset: u64) {
        self.resumed_at = offset;
    }

    /// Readings must arrive in the order in which they were taken.
    pub fn update(&mut self, now: Counters) -> Result<(), CountersLost> {
        let (errors_before, lost_until) = match &self.last {
            None => (0, 0),
            Some(last) if last.run_id != now.run_id => (0, self.resumed_at),
            Some(last) if last.connections >= now.connections || last.errors > now.errors => (0, now.offset),
            Some(last) => (last.errors, 0),
        };
        if self.unread.as_ref().is_some_and(|unread| *unread.start() <= lost_until) {
            return Err(CountersLost);
        }
        self.errors = self.errors.saturating_add(now.errors - errors_before);
        let rest = |unread: RangeInclusive<u64>| now.offset.saturating_add(1).max(*unread.start())..=*unread.end();
        self.unread = self.unread.take().map(rest).filter(|unread| !unread.is_empty());
        self.last = Some(now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(run_id: &str, connections: u64, errors: u64, offset: u64) -> Counters {
        Counters { run_id: run_id.to_owned(), connections, errors, offset }
    }

    /// The replica had 7 errors with an earlier master. Its batch that ends at 100 has been read, and that at 200 has not.
    fn refusals() -> Refusals {
        let mut refusals = Refusals::new(Some(counters("first", 10, 7, 0)));
        refusals.note_batch(100);
        refusals.update(counters("first", 11, 7, 120)).unwrap();
        refusals.note_batch(200);
        assert_eq!(refusals.errors(), 0);
        refusals
    }

    #[test]
    fn errors_since_the_full_sync_outlast_a_reset() {
        let mut refusals = refusals();
        refusals.update(counters("first", 12, 9, 200)).unwrap();
        refusals.update(counters("first", 1, 0, 220)).unwrap();
        assert_eq!(refusals.errors(), 2);
    }

    #[test]
    fn a_reset_or_a_restart_matters_only_after_an_unread_batch() {
        for (offset, expected) in [(199, Ok(())), (200, Err(CountersLost))] {
            assert_eq!(refusals().update(counters("first", 1, 0, offset)), expected);
            let mut restarted = refusals();
            restarted.note_resume(offset);
            assert_eq!(restarted.update(counters("second", 50, 0, 300)), expected);
        }
    }
}
