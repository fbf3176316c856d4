//! Decides whether a leader tells its followers of a commit in a message of its own.
//!
//! Such a notice costs each follower a turn, and with many groups nearly every write is a commit. While a group keeps getting writes, the
//! next append carries the commit index anyway, and after the last one the next heartbeat does. A follower's ReadIndex response has it too,
//! so a `strong` read waits for it only if that response overtakes a long append.
//!
//! Only a node that has many replicas or too few CPUs omits notices. `session` reads rarely wait for them, because
//! proxies send those reads to replicas that have caught up.

use super::Group;

/// Proposals count as a stream while they are at most this many ticks apart, which is the heartbeat interval.
const STREAM_TICKS: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct CommitNotices {
    may_defer: bool,
    /// The ticks for which another proposal would continue a stream.
    ticks_left: u8,
}

impl CommitNotices {
    /// Returns whether a stream has ended.
    pub(super) const fn tick(&mut self) -> bool {
        let has_ended = self.ticks_left == 1;
        self.ticks_left = self.ticks_left.saturating_sub(1);
        has_ended
    }

    /// Returns whether the commit of this proposal needs no notice.
    pub(super) const fn note_proposal(&mut self) -> bool {
        std::mem::replace(&mut self.ticks_left, STREAM_TICKS) > 0 && self.may_defer
    }
}

impl Group {
    /// Sets whether followers may learn of a commit up to one heartbeat interval late, during a stream of writes.
    pub const fn defer_commit_notices(&mut self, may_defer: bool) {
        self.commit_notices.may_defer = may_defer;
    }
}
