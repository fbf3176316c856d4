//! Orders one client's requests to the local replicas.
//!
//! A replica answers reads as soon as it can, and writes when they are committed. So a read that follows an unanswered write is marked
//! to be answered after it. A write that follows an unanswered read waits here, with all later requests, or the read could see it.
//!
//! Nothing is retried on this port, so replies are bounded by sending only some of the requests that may return much data.

use std::collections::VecDeque;

use crate::proxy::clients::RequestKey;
use crate::proxy::process::{SlowStart, Window};
use crate::topology::{LogIndex, ShardId};

/// Maximum number of one client's in-flight requests that may return any amount of data.
const UNBOUNDED_REPLIES_MAX: u32 = 256;

/// The queue and ordering state of one client.
#[derive(Debug, Default)]
pub struct SendQueue {
    /// Unsent requests, each with whether it is a write.
    waiting: VecDeque<(RequestKey, bool)>,
    /// Unanswered writes, and reads that follow them.
    unanswered_in_log: usize,
    /// Unanswered reads that follow no write.
    unanswered_reads: usize,
    /// Unanswered requests that may return any amount of data.
    unbounded: u32,
    slow_start: SlowStart,
    /// Whether the next request waits for earlier replies to arrive, or to be read.
    is_paused: bool,
    /// The minimum read index of each shard: the highest index of any reply. Indexes of different shards are not comparable.
    floors: Vec<(ShardId, LogIndex)>,
}

/// How a request is ordered relative to its client's other requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Follows {
    /// It is a read that follows no unanswered write.
    #[default]
    Nothing,
    /// It is a write.
    Reads,
    /// It is a read that follows an unanswered write.
    Writes,
}

impl SendQueue {
    /// Enqueues a request. Returns whether it is the only one waiting.
    pub fn enter(&mut self, request: RequestKey, write: bool) -> bool {
        self.waiting.push_back((request, write));
        self.waiting.len() == 1
    }

    pub fn front(&self) -> Option<RequestKey> {
        self.waiting.front().map(|(request, _)| *request)
    }

    /// Whether that request has to wait so that replies do not pile up. `is_unbounded`: it may return any amount of data.
    pub fn pauses(&mut self, is_unbounded: bool, window: &Window, has_output_room: bool) -> bool {
        let undelivered = window.in_flight.saturating_sub(self.waiting.len() as u32);
        self.is_paused = !has_output_room
            || window.is_overfull() && undelivered >= window.depth() && !self.is_idle()
            || self.slow_start.holds(self.unbounded, || is_unbounded)
            || is_unbounded && self.unbounded >= UNBOUNDED_REPLIES_MAX;
        self.is_paused
    }

    /// Counts a request that may return any amount of data, when it is sent and when it is answered.
    pub const fn count_unbounded(&mut self, is_sent: bool) {
        self.unbounded = if is_sent { self.unbounded + 1 } else { self.unbounded - 1 };
    }

    /// Ends a pause if everything that was sent is answered. Returns whether it did.
    pub fn resume(&mut self) -> bool {
        let resumes = self.is_paused && self.is_idle();
        if resumes {
            self.is_paused = false;
            self.slow_start.end_round();
        }
        resumes
    }

    const fn is_idle(&self) -> bool {
        self.unanswered_in_log + self.unanswered_reads == 0
    }

    /// Takes the next request that may be sent.
    pub fn next(&mut self) -> Option<(RequestKey, Follows)> {
        let may_go = |(_, write): &(RequestKey, bool)| !write || self.unanswered_reads == 0;
        let (request, write) = self.waiting.front().copied().filter(may_go)?;
        self.waiting.pop_front();
        let follows = match write {
            true => Follows::Reads,
            false if self.unanswered_in_log > 0 => Follows::Writes,
            false => Follows::Nothing,
        };
        *self.unanswered(follows) += 1;
        Some((request, follows))
    }

    /// Records that a request was answered. Returns whether that unblocks waiting requests.
    pub fn answered(&mut self, follows: Follows) -> bool {
        *self.unanswered(follows) -= 1;
        self.resume() || follows == Follows::Nothing && self.unanswered_reads == 0 && !self.waiting.is_empty()
    }

    const fn unanswered(&mut self, follows: Follows) -> &mut usize {
        match follows {
            Follows::Nothing => &mut self.unanswered_reads,
            Follows::Reads | Follows::Writes => &mut self.unanswered_in_log,
        }
    }

    /// The index that a replica of this shard must have applied for the client's reads to be monotonic.
    pub fn floor(&self, shard: ShardId) -> LogIndex {
        self.floors.iter().find(|(s, _)| *s == shard).map_or(LogIndex(0), |(_, floor)| *floor)
    }

    /// Records that the client has seen a shard's state at this index.
    pub fn saw(&mut self, shard: ShardId, index: LogIndex) {
        match self.floors.iter_mut().find(|(s, _)| *s == shard) {
            Some((_, floor)) => *floor = (*floor).max(index),
            None => self.floors.push((shard, index)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_for_the_reads_before_it_and_reads_follow_writes() {
        let mut queue = SendQueue::default();
        let [get, set, later, last] = [0, 1, 2, 3].map(RequestKey);
        assert!(queue.enter(get, false));
        assert!(!queue.enter(set, true) && !queue.enter(later, false) && !queue.enter(last, true));
        assert_eq!(queue.next(), Some((get, Follows::Nothing)));
        assert_eq!(queue.next(), None, "the read would show the write");
        assert!(queue.answered(Follows::Nothing));
        assert_eq!(queue.next(), Some((set, Follows::Reads)));
        assert_eq!(queue.next(), Some((later, Follows::Writes)));
        assert_eq!(queue.next(), Some((last, Follows::Reads)), "it is behind the read in the log");
        assert!(!queue.answered(Follows::Reads) && !queue.answered(Follows::Writes) && !queue.answered(Follows::Reads));
        assert!(queue.enter(get, false));
        assert_eq!(queue.next(), Some((get, Follows::Nothing)), "all before it is answered");
    }

    #[test]
    fn what_a_client_saw_is_told_apart_by_shards() {
        let mut queue = SendQueue::default();
        queue.saw(ShardId(1), LogIndex(7));
        queue.saw(ShardId(1), LogIndex(5));
        queue.saw(ShardId(2), LogIndex(3));
        assert_eq!([1, 2, 3].map(|shard| queue.floor(ShardId(shard)).0), [7, 3, 0]);
    }
}
