//! When a request fails for lack of a reply, and every rule that moves that time (docs/internals/proxy.md: flow control).
//!
//! A deadline limits how long a request waits for its shard, not how long it waits behind other requests. So it restarts whenever the
//! request's queue makes [progress](QueueProgress), while all requests for a shard that is down still fail together.

use std::time::Duration;

use crate::net::Moment;
use crate::protocol::deadlines;

/// A timeout that is never reached in practice.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

#[derive(Clone, Copy, Debug, Default)]
pub struct Deadline {
    at: Moment,
    /// Whether its queue's progress has extended it, so that a node may enforce an earlier one.
    is_extended: bool,
}

impl Deadline {
    #[inline]
    pub fn after(start: Moment, timeout: Duration) -> Self {
        Self { at: start + timeout, is_extended: false }
    }

    /// For a record that is sent to no shard.
    #[inline]
    pub const fn unused() -> Self {
        Self { at: Moment::at(Duration::ZERO), is_extended: false }
    }

    /// For a part of this request, which no node has seen yet.
    pub const fn for_part(self) -> Self {
        Self { at: self.at, is_extended: false }
    }

    #[inline]
    pub fn has_passed(self, now: Moment) -> bool {
        now >= self.at
    }

    /// The same deadline with a grace period, such as the time that a reply needs to arrive.
    #[inline]
    pub fn with_grace(self, grace: Duration) -> Self {
        Self { at: self.at + grace, ..self }
    }

    /// Whether it had passed at the time up to which a connection has delivered all replies, or has been overdue for the longest timeout.
    pub fn has_passed_for_good(self, caught_up: Moment, now: Moment) -> bool {
        self.has_passed(caught_up) || self.with_grace(deadlines::LONGEST).has_passed(now)
    }

    /// The time that is left, which is what a node is sent.
    #[inline]
    pub fn remaining(self, now: Moment) -> Duration {
        self.at.since(now)
    }

    /// A blocked client waits until its own timeout, which is a cancellation through the log.
    pub fn suspend(&mut self, now: Moment) {
        self.restart(now, FOREVER);
    }

    /// Begins a new wait, for a step that has a timeout of its own.
    pub fn restart(&mut self, now: Moment, timeout: Duration) {
        *self = Self::after(now, timeout);
    }

    /// Makes a part end with its whole request.
    pub const fn end_with(&mut self, parent: Self) {
        *self = parent.for_part();
    }

    /// Leaves at most `timeout`.
    pub fn shorten(&mut self, now: Moment, timeout: Duration) {
        self.at = self.at.min(now + timeout);
    }

    /// Ends the wait of a request that will not be sent again.
    pub const fn expire(&mut self, now: Moment) {
        self.at = now;
    }

    /// Allows a request that has become larger the timeout for its new size, counted from its arrival at `accepted_at`.
    pub fn allow(&mut self, accepted_at: Moment, timeout: Duration) {
        *self = Self { at: self.at.max(accepted_at + timeout), is_extended: false };
    }

    /// Does not count the time that the request has waited behind others of its client's batch.
    pub fn discount(&mut self, waited: Duration) {
        self.at = self.at + waited;
    }

    /// Restarts from the last progress of the request's queue, if that came after its arrival at `accepted_at`. This never shortens it.
    pub fn follow(&mut self, progress: QueueProgress, accepted_at: Moment, timeout: Duration) {
        let at = progress.0 + timeout;
        if progress.0 > accepted_at && at > self.at {
            *self = Self { at, is_extended: true };
        }
    }

    /// Called when a node has enforced the deadline that it was sent. Returns whether to retry, because it has been extended since.
    pub fn outlasts_refusal(&mut self, now: Moment) -> bool {
        std::mem::take(&mut self.is_extended) && !self.has_passed(now)
    }
}

/// When a queue last got a reply, or was seen to wait for something other than its shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueProgress(Moment);

impl QueueProgress {
    /// The queue, or the request that all of its client's queues wait for, has got a reply.
    #[inline]
    pub const fn note_reply(&mut self, now: Moment) {
        self.0 = now;
    }

    /// The queue waits for its client to read. That has no limit.
    pub const fn note_pacing(&mut self, now: Moment) {
        self.0 = now;
    }

    /// The queue waits behind other clients' data or slow commands. That counts for a limited time after a request
    /// arrived at `accepted_at`.
    pub fn note_congestion(&mut self, accepted_at: Moment, now: Moment) {
        if now < accepted_at + deadlines::LONGEST {
            self.0 = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    fn at(seconds: u64) -> Moment {
        Moment::at(Duration::from_secs(seconds))
    }

    #[test]
    fn progress_after_the_arrival_extends_a_deadline_and_earns_one_retry() {
        let mut deadline = Deadline::after(at(10), TIMEOUT);
        let mut progress = QueueProgress::default();
        progress.note_reply(at(10));
        deadline.follow(progress, at(10), TIMEOUT * 2);
        assert!(deadline.has_passed(at(12)) && !deadline.outlasts_refusal(at(11)));
        progress.note_reply(at(11));
        deadline.follow(progress, at(10), TIMEOUT);
        assert_eq!(deadline.remaining(at(12)), Duration::from_secs(1));
        assert!(!deadline.for_part().outlasts_refusal(at(12)));
        assert!(deadline.outlasts_refusal(at(12)) && !deadline.outlasts_refusal(at(12)));
    }

    #[test]
    fn congestion_counts_for_a_limited_time_and_pacing_for_any() {
        let (mut deadline, mut progress) = (Deadline::after(at(0), TIMEOUT), QueueProgress::default());
        for second in 1..100 {
            progress.note_congestion(at(0), at(second));
            deadline.follow(progress, at(0), TIMEOUT);
        }
        assert!(!deadline.has_passed(at(30)) && deadline.has_passed(at(31)));
        progress.note_pacing(at(100));
        deadline.follow(progress, at(0), TIMEOUT);
        assert!(!deadline.has_passed(at(101)));
    }

    #[test]
    fn progress_does_not_end_a_suspension() {
        let mut deadline = Deadline::after(at(0), TIMEOUT);
        deadline.suspend(at(0));
        deadline.follow(QueueProgress(at(1)), at(0), TIMEOUT);
        assert!(!deadline.has_passed(at(1_000_000)));
        deadline.shorten(at(5), TIMEOUT);
        assert!(deadline.has_passed(at(7)));
    }
}
