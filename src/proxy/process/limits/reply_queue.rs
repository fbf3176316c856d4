//! Decides which long replies a worker keeps, and in which order it asks again for the others (docs/internals/containers.md).
//!
//! A proxy never stops reading from a node, so it drops a reply that does not fit. It then knows the length. The whole request joins this
//! queue, and is sent again only when that length is reserved for it.
//!
//! Some request always finishes. The parts of requests without a reservation are kept only up to [`Mark::Tight`], and reservations end at
//! [`Mark::Full`], or for writes at [`Mark::Reserve`].
//! So neither takes the memory up to [`Mark::Last`], which the oldest request whose client can receive it gets to itself.
//! If even that has no room for [`JAM_MAX`], it fails, and the next one gets its turn.

use std::collections::BTreeMap;

use super::COPY_BYTES_MAX;
use super::memory::{JAM_MAX, Mark};
use crate::net::Moment;

/// A reply is in memory twice: in its parts, and merged.
const COPIES: usize = 2;

/// When a reply can be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyRoom {
    Now,
    /// Its request is queued.
    Later,
    Never,
}

/// Identifies a client's request, and orders it by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    pub accepted_at: Moment,
    pub key: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    Read,
    /// It holds up its shard until it is received, so it may use the reserve. It is asked for again under the same write ID.
    Write,
    /// It cannot wait, because it keeps other memory or requests from ending. It may use the reserve too.
    Impatient,
}

/// A reply, or one shard's part of it.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub position: QueuePosition,
    pub kind: ReplyKind,
    pub bytes: usize,
    /// The parts of the same reply that were kept earlier.
    pub kept_bytes: usize,
    /// The number of parts that are not kept yet, including this one.
    pub missing: usize,
    /// Whether its client would get it at once.
    pub is_deliverable: bool,
    /// Whether it was already dropped while it arrived.
    pub is_lost: bool,
}

/// The memory of the process's clients.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub capacity_bytes: usize,
    pub held_bytes: usize,
    /// What the queues of all workers have reserved.
    pub reserved_bytes: usize,
}

impl Usage {
    const fn bytes_at(self, mark: Mark) -> usize {
        mark.of(self.capacity_bytes)
    }

    const fn fits(self, bytes: usize, mark: Mark) -> bool {
        self.held_bytes + self.reserved_bytes + bytes <= self.bytes_at(mark)
    }

    /// For a request that has a reservation, or the right to the last memory.
    const fn fits_at_all(self, bytes: usize) -> bool {
        self.held_bytes + bytes <= self.bytes_at(Mark::Last)
    }
}

#[derive(Debug, Default)]
struct Queued {
    /// The expected length of what is missing.
    wanted_bytes: usize,
    is_write: bool,
    is_granted: bool,
    /// Since when it has been the one that may use the last memory.
    first_since: Option<Moment>,
    is_last_try: bool,
}

#[derive(Debug, Default)]
pub struct ReplyQueue {
    queued: BTreeMap<QueuePosition, Queued>,
    reserved_bytes: usize,
}

impl ReplyQueue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub const fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    pub fn positions(&self) -> impl Iterator<Item = QueuePosition> {
        self.queued.keys().copied()
    }

    /// Whether a request must not be sent yet.
    pub fn holds(&self, position: QueuePosition) -> bool {
        self.queued.get(&position).is_some_and(|queued| !queued.is_granted)
    }

    pub fn judge(&mut self, reply: Arrival, usage: Usage) -> ReplyRoom {
        if reply.bytes + reply.kept_bytes > usage.bytes_at(Mark::Message) {
            return ReplyRoom::Never;
        }
        let granted = self.queued.get(&reply.position).filter(|queued| queued.is_granted);
        let fits =
            if granted.is_some() { usage.fits_at_all(reply.kept_bytes) } else { self.has_room_for(reply, usage) };
        if fits && !reply.is_lost {
            return ReplyRoom::Now;
        }
        if reply.kind == ReplyKind::Impatient || granted.is_some_and(|queued| queued.is_last_try) {
            return ReplyRoom::Never;
        }
        let queued = self.queued.entry(reply.position).or_default();
        queued.is_write = reply.kind == ReplyKind::Write;
        if std::mem::take(&mut queued.is_granted) {
            self.reserved_bytes -= COPIES * queued.wanted_bytes;
        }
        // Each missing part is expected to be as long as the longest one so far.
        let bytes_max = usage.bytes_at(Mark::Message) - reply.kept_bytes;
        queued.wanted_bytes = queued.wanted_bytes.max(reply.bytes * reply.missing).min(bytes_max);
        ReplyRoom::Later
    }

    /// Whether a reply without a reservation may stay.
    fn has_room_for(&self, reply: Arrival, usage: Usage) -> bool {
        // Such a reply is not worth a second request.
        let is_short = reply.bytes <= COPY_BYTES_MAX;
        let mark = match reply.kind {
            ReplyKind::Write | ReplyKind::Impatient => Mark::Reserve,
            // It would stay incomplete, or pass those that wait.
            ReplyKind::Read if !is_short && (reply.missing > 1 || !self.is_empty()) => Mark::Tight,
            ReplyKind::Read if reply.is_deliverable => Mark::Reserve,
            ReplyKind::Read => Mark::Full,
        };
        usage.fits(reply.kept_bytes, mark) || is_short && reply.is_deliverable
    }

    /// Forgets the requests that have ended, and reserves memory for the oldest ones. `is_deliverable` returns `None` for one that has
    /// ended.
    pub fn review(&mut self, mut usage: Usage, now: Moment, is_deliverable: impl Fn(QueuePosition) -> Option<bool>) {
        let mut has_progress = false;
        let others_bytes = usage.reserved_bytes.saturating_sub(self.reserved_bytes);
        self.queued.retain(|position, queued| {
            let is_deliverable = is_deliverable(*position);
            has_progress |= queued.is_granted && is_deliverable == Some(true);
            if queued.is_granted && is_deliverable.is_none() {
                self.reserved_bytes -= COPIES * queued.wanted_bytes;
            }
            is_deliverable.is_some()
        });
        for (position, queued) in self.queued.iter_mut().filter(|(_, queued)| !queued.is_granted) {
            usage.reserved_bytes = others_bytes + self.reserved_bytes;
            let is_deliverable = is_deliverable(*position) == Some(true);
            queued.is_granted = match queued.is_write {
                true => usage.fits(queued.wanted_bytes, Mark::Reserve),
                false => usage.fits(COPIES * queued.wanted_bytes, Mark::Full),
            };
            if is_deliverable && !has_progress {
                queued.is_last_try = now.since(*queued.first_since.get_or_insert(now)) >= JAM_MAX;
                queued.is_granted |= queued.is_last_try || usage.fits_at_all(others_bytes + queued.wanted_bytes);
            }
            if queued.is_granted {
                self.reserved_bytes += COPIES * queued.wanted_bytes;
                has_progress |= is_deliverable;
            } else if is_deliverable {
                // Younger requests wait for this one. They do not for one whose client is not ready.
                break;
            }
        }
        debug_assert!(!self.is_empty() || self.reserved_bytes == 0, "only queued requests have reservations");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::random::Random;

    const CAPACITY_BYTES: usize = 64 << 20;
    const REQUESTS: usize = 100;

    struct Request {
        kind: ReplyKind,
        /// The lengths of the parts that are missing.
        missing: Vec<usize>,
        kept_bytes: usize,
        /// It is delivered after this earlier request of its client.
        after: Option<usize>,
        is_delivered: bool,
        has_failed: bool,
    }

    fn draw(number: usize, random: &mut Random) -> Request {
        let kind = [ReplyKind::Read, ReplyKind::Read, ReplyKind::Write, ReplyKind::Impatient][random.below(4)];
        let parts = if kind == ReplyKind::Read { 1 + random.below(6) } else { 1 };
        let missing = Vec::from_iter((0..parts).map(|_| 1000 << random.below(12)));
        let after = (kind == ReplyKind::Read && number > 0 && random.below(3) == 0).then(|| random.below(number));
        Request { kind, missing, kept_bytes: 0, after, is_delivered: false, has_failed: false }
    }

    #[test]
    fn all_requests_end_within_the_limit_and_little_is_fetched_twice() {
        let position = |number: usize| QueuePosition { accepted_at: Moment::default(), key: number as u32 };
        for seed in 0..40 {
            let mut random = Random::new(seed);
            let mut all = Vec::from_iter((0..REQUESTS).map(|number| draw(number, &mut random)));
            let total_bytes: usize = all.iter().flat_map(|request| &request.missing).sum();
            let mut queue = ReplyQueue::default();
            let mut fetched_bytes = 0;
            let mut rounds = 0..2000;
            let is_deliverable =
                |all: &[Request], number: usize| all[number].after.is_none_or(|it| all[it].is_delivered);
            let usage = |all: &[Request], queue: &ReplyQueue| {
                let held_bytes = all.iter().filter(|it| !it.is_delivered).map(|it| it.kept_bytes).sum();
                Usage { capacity_bytes: CAPACITY_BYTES, held_bytes, reserved_bytes: queue.reserved_bytes() }
            };
            while all.iter().any(|request| !request.is_delivered) {
                let round = rounds.next().unwrap_or_else(|| panic!("seed {seed}: some requests never end"));
                // One part of each request arrives in a round, which is the worst order.
                for number in 0..REQUESTS {
                    let Request { kind, kept_bytes, ref missing, .. } = all[number];
                    let Some(&bytes) = missing.last().filter(|_| !queue.holds(position(number))) else { continue };
                    let is_deliverable = is_deliverable(&all, number);
                    let missing = missing.len();
                    let reply = Arrival {
                        position: position(number),
                        kind,
                        bytes,
                        kept_bytes,
                        missing,
                        is_deliverable,
                        is_lost: false,
                    };
                    fetched_bytes += bytes;
                    let mut usage = usage(&all, &queue);
                    usage.held_bytes += bytes;
                    let request = &mut all[number];
                    match queue.judge(reply, usage) {
                        ReplyRoom::Now => {
                            assert!(usage.held_bytes <= CAPACITY_BYTES, "seed {seed}");
                            request.kept_bytes += request.missing.pop().unwrap();
                        }
                        ReplyRoom::Later => assert_ne!(kind, ReplyKind::Impatient),
                        ReplyRoom::Never => {
                            request.missing.clear();
                            request.has_failed = true;
                        }
                    }
                }
                for number in 0..REQUESTS {
                    all[number].is_delivered |= all[number].missing.is_empty() && is_deliverable(&all, number);
                }
                let state = |position: QueuePosition| {
                    let number = position.key as usize;
                    (!all[number].missing.is_empty()).then(|| is_deliverable(&all, number))
                };
                queue.review(usage(&all, &queue), Moment::at(Duration::from_millis(10 * round)), state);
            }
            assert!(all.iter().all(|it| !it.has_failed || it.kind == ReplyKind::Impatient), "seed {seed}");
            assert!(fetched_bytes <= 2 * total_bytes && queue.is_empty(), "seed {seed}");
        }
    }

    #[test]
    fn a_request_that_finds_no_room_for_long_fails() {
        let mut queue = ReplyQueue::default();
        let position = QueuePosition { accepted_at: Moment::default(), key: 0 };
        let kind = ReplyKind::Read;
        let reply =
            Arrival { position, kind, bytes: 1 << 20, kept_bytes: 0, missing: 1, is_deliverable: true, is_lost: false };
        let full = Usage { capacity_bytes: CAPACITY_BYTES, held_bytes: CAPACITY_BYTES, reserved_bytes: 0 };
        assert_eq!(queue.judge(reply, full), ReplyRoom::Later);
        for (waited, is_held) in [(Duration::ZERO, true), (JAM_MAX, false)] {
            queue.review(full, Moment::at(waited), |_| Some(true));
            assert_eq!(queue.holds(position), is_held);
        }
        assert_eq!(queue.judge(reply, full), ReplyRoom::Never);
    }
}
