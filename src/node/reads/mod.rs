//! Pending reads: `strong` reads that wait for a ReadIndex response, and reads that wait for a log index to be applied.
//!
//! Invariants:
//! - A ReadIndex request serves only the reads that arrived before it was sent. An older response could miss a later write.
//! - No request context is ever reused, even across restarts. So a response, however late, comes from a leader that a majority confirmed
//!   after the request was sent. Its index is valid for every read that arrived before that, and for none that arrived after.
//! - An unanswered request is retried under a new context. A response to the old one still counts, or no read would complete when the
//!   round trip is longer than the retry timeout.
//! - A leader executes reads speculatively while its request is in flight. Such a reply is used only if its state includes the confirmed
//!   index. Once one is discarded, so are those of all later reads: coming from an older state, they would break monotonic reads.
//! - Every read is removed by its deadline.

pub(super) mod lease;

use std::collections::VecDeque;
use std::time::Duration;

use super::answers::Ticket;
use crate::consensus::Reign;
use crate::keyspace::{Keyspace, SourcePin};
use crate::net::Moment;
use crate::node::memory::permits::Permit;
use crate::planted::{self, Bug};
use crate::topology::{LogIndex, Selection, SlotEpoch};

/// An unanswered ReadIndex request is retried after this time plus two round trips.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The most recent ("young") ReadIndex requests in flight at once. Each costs a round of heartbeats.
const YOUNG_REQUESTS_MAX: usize = 2;
/// On a local network a request is young until it is retried. On a slow link it is young for this fraction of a round trip. Otherwise a
/// read would wait for an earlier response before its own request could be sent.
const YOUNG_PART_OF_ROUND_TRIP: u32 = 8;
/// The most outstanding ReadIndex requests. Beyond that, the oldest is dropped and its reads join the next one.
const REQUESTS_MAX: usize = 64;

/// A read that could not be answered at once.
#[derive(Debug)]
pub struct WaitingRead {
    pub ticket: Ticket,
    /// The RESP bytes.
    pub request: Vec<u8>,
    pub resp3: bool,
    pub selection: Selection,
    /// Whether its read level is below `strong`.
    pub is_weak: bool,
    /// Whether the read is over all keys. If so, `request` starts with the slots that it must cover.
    pub covers: bool,
    /// The slot of its first key, with the epoch that its proxy knows, if any.
    pub at: Option<SlotEpoch>,
    /// Whether it follows writes of its client that this leader accepted. If so, it is invalid after a leader change.
    pub after_writes: bool,
    /// The minimum read index.
    pub floor: LogIndex,
    /// For a checked read, the index after which a change of its keys flags it.
    pub since: Option<LogIndex>,
    /// When the read arrived.
    pub came: Moment,
    pub deadline: Moment,
    /// The source of a script call that must not be refused for lack of it, and the permit of a long request.
    pub held: (Vec<SourcePin>, Permit),
}

#[derive(Debug)]
struct ReadIndexRequest {
    context: u64,
    asked: Moment,
    /// This replica's leadership when the request was sent, if it led.
    reign: Option<Reign>,
    reads: Vec<WaitingRead>,
    ahead: Option<Ahead>,
}

/// Speculative replies to the first reads of a ReadIndex request, computed while it was in flight.
#[derive(Debug)]
pub struct Ahead {
    /// The applied index at which they were computed.
    pub index: LogIndex,
    /// The replies, concatenated.
    pub replies: Vec<u8>,
    /// The end offset of each reply, and the index for its head.
    pub ends: Vec<(usize, LogIndex)>,
}

/// Prefetches the keys of the first few reads into the CPU cache.
pub fn prefetch<'a>(keyspace: Option<&Keyspace>, reads: impl ExactSizeIterator<Item = &'a WaitingRead>) {
    if let Some(keyspace) = keyspace {
        keyspace.prefetch_reads(reads.map(|read| (read.selection.database, &read.request[..])));
    }
}

impl Ahead {
    fn reply(&self, number: usize) -> Option<(LogIndex, &[u8])> {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before].0);
        self.ends.get(number).map(|&(end, index)| (index, &self.replies[start..end]))
    }
}

/// A confirmed ReadIndex request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// When the request was sent.
    pub asked: Moment,
    /// This replica's leadership at that time, if it led.
    pub reign: Option<Reign>,
}

/// The waiting reads of one replica.
#[derive(Debug, Default)]
pub struct Reads {
    unsent: Vec<WaitingRead>,
    requests: VecDeque<ReadIndexRequest>,
    applied: VecDeque<(LogIndex, WaitingRead)>,
    next_context: u64,
    probe_wanted: bool,
    /// The allowance for one round trip to another node.
    pub round_trip: Duration,
}

impl Reads {
    /// Queues a read for the next ReadIndex request.
    pub fn ask(&mut self, read: WaitingRead) {
        if planted::is(Bug::ReadIndexJoinedLate)
            && let Some(request) = self.requests.back_mut()
        {
            return request.reads.push(read);
        }
        self.unsent.push(read);
    }

    pub const fn unsent(&self) -> usize {
        self.unsent.len()
    }

    /// Schedules a ReadIndex request even if no read waits, to measure this replica's staleness.
    pub fn probe(&mut self) {
        self.probe_wanted = true;
    }

    /// Queues a read until `index` is applied. It is answered before any later entry is applied. Reads that wait for the same index keep
    /// their order.
    pub fn wait_for(&mut self, index: LogIndex, read: WaitingRead) {
        if self.applied.back().is_none_or(|(last, _)| *last <= index) {
            return self.applied.push_back((index, read));
        }
        let place = self.applied.partition_point(|(other, _)| *other <= index);
        self.applied.insert(place, (index, read));
    }

    /// Sets the first context, which should be random: a replica that is recreated in the same process must not accept a response meant
    /// for its predecessor.
    pub fn begin_at(&mut self, context: u64) {
        debug_assert!(self.requests.is_empty(), "contexts start before the first request");
        self.next_context = context;
    }

    /// Returns the context of the next ReadIndex request, if one is due. `reign` is this replica's current leadership, if it leads.
    pub fn next_request(&mut self, now: Moment, reign: Option<Reign>) -> Option<u64> {
        let is_due = if !self.unsent.is_empty() || self.probe_wanted {
            let mut newest_first = self.requests.iter().rev();
            newest_first.nth(YOUNG_REQUESTS_MAX - 1).is_none_or(|it| now.since(it.asked) >= self.young_for())
        } else {
            self.requests.back().is_some_and(|it| now.since(it.asked) >= RETRY_AFTER + self.round_trip * 2)
        };
        if !is_due {
            return None;
        }
        if self.requests.len() >= REQUESTS_MAX
            && let Some(oldest) = self.requests.pop_front()
        {
            self.requests[0].reads.splice(0..0, oldest.reads);
            self.requests[0].ahead = None;
        }
        self.probe_wanted = false;
        self.next_context = self.next_context.wrapping_add(1);
        debug_assert!(self.requests.iter().all(|it| it.context != self.next_context), "no context is reused");
        debug_assert!(self.requests.len() < REQUESTS_MAX, "the requests in flight are bounded");
        let reads = std::mem::take(&mut self.unsent);
        self.requests.push_back(ReadIndexRequest { context: self.next_context, asked: now, reign, reads, ahead: None });
        Some(self.next_context)
    }

    fn young_for(&self) -> Duration {
        // Answers are late: more requests would push out those that are about to be answered.
        let is_backed_up = self.requests.len() >= REQUESTS_MAX / 2;
        if self.round_trip.is_zero() || is_backed_up { RETRY_AFTER } else { self.round_trip / YOUNG_PART_OF_ROUND_TRIP }
    }

    /// The reads of the newest ReadIndex request, unless it already has speculative replies.
    pub fn newest_reads(&self) -> Option<&[WaitingRead]> {
        self.requests.back().filter(|request| request.ahead.is_none()).map(|request| &request.reads[..])
    }

    /// Stores speculative replies to the first reads of the newest ReadIndex request.
    pub fn keep_ahead(&mut self, ahead: Ahead) {
        if let Some(request) = self.requests.back_mut() {
            request.ahead = Some(ahead);
        }
    }

    /// Handles the ReadIndex response for `context`. The reads of that request, and of all earlier ones, now wait for `index`. Those with a
    /// valid speculative reply are passed to `answer` instead.
    pub fn confirmed(
        &mut self,
        context: u64,
        index: LogIndex,
        mut answer: impl FnMut(&WaitingRead, LogIndex, &[u8]),
    ) -> Option<Confirmed> {
        let position = self.requests.iter().position(|it| it.context == context)?;
        let answered = &self.requests[position];
        let confirmed = Confirmed { asked: answered.asked, reign: answered.reign };
        if self.applied.is_empty() {
            // This returns to the start of the ring buffer, which is still in the CPU cache.
            self.applied.clear();
        }
        let mut is_ahead = true;
        for _ in 0..=position {
            let ReadIndexRequest { reads, ahead, .. } = self.requests.pop_front().expect("its position was found");
            debug_assert!(ahead.as_ref().is_none_or(|it| it.ends.len() <= reads.len()), "each reply has its read");
            let ahead = ahead.filter(|ahead| ahead.index >= index);
            for (number, read) in reads.into_iter().enumerate() {
                let ahead = ahead.as_ref().filter(|ahead| is_ahead && ahead.index >= read.floor);
                if let Some((index, reply)) = ahead.and_then(|ahead| ahead.reply(number)) {
                    answer(&read, index, reply);
                } else {
                    is_ahead = false;
                    self.wait_for(index.max(read.floor), read);
                }
            }
        }
        if !is_ahead {
            self.forget_ahead();
        }
        Some(confirmed)
    }

    /// Discards all speculative replies.
    pub fn forget_ahead(&mut self) {
        self.requests.iter_mut().for_each(|request| request.ahead = None);
    }

    /// The next read that may be answered at `applied`.
    pub fn pop_ready(&mut self, applied: LogIndex) -> Option<WaitingRead> {
        self.applied.front().is_some_and(|(index, _)| *index <= applied).then(|| self.applied.pop_front())?.map(|r| r.1)
    }

    /// The reads that [`pop_ready`](Self::pop_ready) will return.
    pub fn ready(&self, applied: LogIndex) -> impl ExactSizeIterator<Item = &WaitingRead> {
        self.applied.range(..self.applied.partition_point(|(index, _)| *index <= applied)).map(|(_, read)| read)
    }

    /// Returns a read from [`pop_ready`](Self::pop_ready) to the front of the queue.
    pub fn put_back(&mut self, read: WaitingRead) {
        self.applied.push_front((LogIndex(0), read));
    }

    /// Removes and returns the reads for which `gone` is true.
    pub fn remove(&mut self, mut gone: impl FnMut(&WaitingRead) -> bool) -> Vec<WaitingRead> {
        let mut removed: Vec<WaitingRead> = self.unsent.extract_if(.., |r| gone(r)).collect();
        for request in &mut self.requests {
            removed.extend(request.reads.extract_if(.., |r| gone(r)));
        }
        let (out, stay): (Vec<_>, Vec<_>) = std::mem::take(&mut self.applied).into_iter().partition(|(_, r)| gone(r));
        self.applied = stay.into();
        removed.extend(out.into_iter().map(|(_, read)| read));
        if !removed.is_empty() {
            self.forget_ahead();
        }
        removed
    }

    /// Whether any waiting read follows writes of its client.
    pub fn follow_writes(&self) -> bool {
        self.any(|read| read.after_writes)
    }

    pub fn any(&self, is_it: impl FnMut(&WaitingRead) -> bool) -> bool {
        let asked = self.requests.iter().flat_map(|it| &it.reads);
        self.unsent.iter().chain(asked).chain(self.applied.iter().map(|(_, read)| read)).any(is_it)
    }

    /// Whether no read waits, and no ReadIndex request is wanted or unanswered.
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.are_all_sent()
    }

    /// Whether every waiting read belongs to a ReadIndex request that is in flight, and no further request is wanted.
    pub fn are_all_sent(&self) -> bool {
        self.unsent.is_empty() && self.applied.is_empty() && !self.probe_wanted
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn len(&self) -> usize {
        self.unsent.len() + self.applied.len() + self.requests.iter().map(|it| it.reads.len()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::ShardId;

    fn read(id: u64) -> WaitingRead {
        let ticket =
            Ticket { connection: 0, connection_generation: 0, id, client: 0, generation: 0, shard: ShardId(1) };
        let deadline = Moment::at(Duration::from_secs(1));
        let (floor, came) = (LogIndex(0), Moment::default());
        WaitingRead {
            ticket,
            request: Vec::new(),
            since: None,
            selection: Selection::DEFAULT,
            resp3: false,
            is_weak: false,
            covers: false,
            at: None,
            after_writes: false,
            floor,
            came,
            deadline,
            held: Default::default(),
        }
    }

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    #[test]
    fn a_read_that_comes_after_the_request_was_sent_needs_another_one() {
        let mut reads = Reads::default();
        reads.ask(read(1));
        let first = reads.next_request(at(0), None).unwrap();
        reads.ask(read(2));
        assert_eq!(reads.confirmed(first, LogIndex(7), |_, _, _| ()).map(|c| c.asked), Some(at(0)));
        assert_eq!(reads.pop_ready(LogIndex(6)).map(|r| r.ticket.id), None);
        assert_eq!(reads.pop_ready(LogIndex(7)).map(|r| r.ticket.id), Some(1));
        assert_eq!(reads.pop_ready(LogIndex(7)).map(|r| r.ticket.id), None);
        assert!(reads.next_request(at(1), None).is_some());
    }

    #[test]
    fn a_read_is_ready_at_its_own_index_whoever_came_before() {
        let mut reads = Reads::default();
        for (index, id) in [(12, 1), (10, 2), (12, 3), (10, 4)] {
            reads.wait_for(LogIndex(index), read(id));
        }
        let mut ready =
            |applied| std::iter::from_fn(|| reads.pop_ready(LogIndex(applied))).map(|r| r.ticket.id).collect();
        let (at_ten, at_twelve): (Vec<u64>, Vec<u64>) = (ready(10), ready(12));
        assert_eq!((at_ten, at_twelve), (vec![2, 4], vec![1, 3]));
    }

    fn ready(reads: &mut Reads, applied: u64) -> Vec<u64> {
        std::iter::from_fn(|| reads.pop_ready(LogIndex(applied))).map(|r| r.ticket.id).collect()
    }

    #[test]
    fn an_unanswered_request_is_retried_under_a_new_context_and_either_answer_serves() {
        for late in [false, true] {
            let mut reads = Reads::default();
            reads.ask(read(1));
            let first = reads.next_request(at(0), None).unwrap();
            assert_eq!(reads.next_request(at(50), None), None);
            reads.ask(read(2));
            let second = reads.next_request(at(100), None).unwrap();
            assert_ne!(first, second);
            if late {
                assert_eq!(reads.confirmed(first, LogIndex(7), |_, _, _| ()).map(|c| c.asked), Some(at(0)));
                assert_eq!(ready(&mut reads, 9), [1], "the second came after the first request left");
            }
            assert_eq!(reads.confirmed(second, LogIndex(8), |_, _, _| ()).map(|c| c.asked), Some(at(100)));
            assert_eq!(ready(&mut reads, 9), if late { vec![2] } else { vec![1, 2] });
            assert_eq!(reads.confirmed(first, LogIndex(7), |_, _, _| ()), None, "nobody waits for it any more");
            assert!(reads.is_empty());
        }
    }

    #[test]
    fn over_a_long_link_requests_overlap_and_none_is_repeated_before_its_answer_is_due() {
        let mut reads = Reads { round_trip: Duration::from_millis(200), ..Reads::default() };
        let mut asks = |ms, is_wanted: bool| {
            if is_wanted {
                reads.ask(read(ms));
            }
            reads.next_request(at(ms), None).is_some()
        };
        assert_eq!([0, 1, 2, 25, 26].map(|ms| asks(ms, true)), [true, true, false, true, true]);
        assert_eq!([126, 525, 526].map(|ms| asks(ms, false)), [false, false, true]);
    }

    #[test]
    fn without_any_answer_requests_stay_bounded_and_no_read_is_lost() {
        let mut reads = Reads::default();
        let mut last = 0;
        for turn in 0..300 {
            reads.ask(read(turn));
            last = reads.next_request(at(turn * 100), None).unwrap();
        }
        assert_eq!((reads.requests.len(), reads.len()), (REQUESTS_MAX, 300));
        reads.confirmed(last, LogIndex(3), |_, _, _| ()).unwrap();
        assert_eq!(ready(&mut reads, 3), (0..300).collect::<Vec<_>>());
    }

    #[test]
    fn what_was_read_ahead_is_of_use_if_it_has_what_is_confirmed_and_nothing_later_is_older() {
        let ahead = |index, count| Ahead {
            index: LogIndex(index),
            replies: b"abc"[..count].to_vec(),
            ends: (1..=count).map(|end| (end, LogIndex(index))).collect(),
        };
        // The index that is confirmed, how many were read ahead, who is answered at once, who waits, and whether the next are answered.
        for (index, count, answered, waiting, next) in
            [(7, 3, "abc", vec![], true), (7, 1, "a", vec![2, 3], false), (8, 3, "", vec![1, 2, 3], false)]
        {
            let mut reads = Reads::default();
            (1..=3).for_each(|id| reads.ask(read(id)));
            let first = reads.next_request(at(0), None).unwrap();
            assert_eq!(reads.newest_reads().map(<[_]>::len), Some(3));
            reads.keep_ahead(ahead(7, count));
            assert!(reads.newest_reads().is_none(), "once is enough");
            reads.ask(read(4));
            let second = reads.next_request(at(1), None).unwrap();
            reads.keep_ahead(ahead(9, 1));
            let mut got = Vec::new();
            reads.confirmed(first, LogIndex(index), |_, _, reply| got.extend_from_slice(reply)).unwrap();
            assert_eq!((std::str::from_utf8(&got).unwrap(), ready(&mut reads, 9)), (answered, waiting));
            let mut count = 0;
            reads.confirmed(second, LogIndex(9), |_, _, _| count += 1).unwrap();
            assert_eq!(count == 1, next);
        }
    }

    #[test]
    fn a_rebuilt_replica_ignores_responses_to_its_predecessor() {
        let (mut before, mut rebuilt) = (Reads::default(), Reads::default());
        before.begin_at(7);
        rebuilt.begin_at(1 << 60);
        before.ask(read(1));
        rebuilt.ask(read(2));
        let old = before.next_request(at(0), None).unwrap();
        rebuilt.next_request(at(1), None).unwrap();
        assert_eq!(rebuilt.confirmed(old, LogIndex(5), |_, _, _| ()), None);
    }
}
