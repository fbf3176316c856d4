//! The memory for the requests and replies of a process's clients (docs/internals/containers.md). `connection::memory` has the rules.
//!
//! Nothing is counted per request. A worker adds up what its clients hold whenever a certain amount of input has arrived, and assumes
//! that all input since then is still held.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::process_gauge::{ProcessGauge, Scarcity};
use super::reply_queue::{Arrival, QueuePosition, ReplyQueue, ReplyRoom, Usage};
use super::worker_part::WorkerPart;
use crate::net::Moment;

const UNLIMITED: usize = usize::MAX / 2;
/// The input of all workers since they last measured is at most 1/N of the capacity.
const UNMEASURED_ONE_IN: usize = 32;
/// A client that holds no more is never held back.
const PART_BYTES_MIN: usize = 4 << 10;
/// How often a worker measures while memory is tight. Clients that are held back wait for that.
const TIGHT_INTERVAL: Duration = Duration::from_millis(2);
/// If no incomplete request could continue for this long, they block each other.
pub const JAM_MAX: Duration = Duration::from_secs(3);

/// Levels of usage, in eighths of the capacity.
#[derive(Clone, Copy, Debug)]
pub enum Mark {
    /// Above it, clients that hold more than an equal part take turns.
    Tight = 2,
    /// The longest request or reply. It is in memory twice while its buffer grows.
    Message = 3,
    /// Above it, stalled clients are closed.
    Full = 4,
    /// Only requests and replies whose clients can make no progress without them go up to here.
    Reserve = 6,
    /// Above it, any client may be closed.
    Last = 7,
}

impl Mark {
    pub const fn of(self, capacity_bytes: usize) -> usize {
        capacity_bytes / 8 * self as usize
    }
}

/// The total of all workers, and its limit.
#[derive(Debug)]
pub struct ClientMemory {
    capacity_bytes: AtomicUsize,
    held_bytes: AtomicUsize,
    /// What the workers have reserved for replies that they ask for again.
    reserved_bytes: AtomicUsize,
    /// What subscriptions and tracked keys take. Waiting does not free it, so it lowers all marks instead of counting as held.
    listener_bytes: AtomicUsize,
    /// The totals of the workers' tracked keys, and of their searches' requests.
    tracked_bytes: Arc<AtomicUsize>,
    search_bytes: Arc<AtomicUsize>,
    /// Held by the worker whose search merges more than an equal part.
    large_merge: Mutex<()>,
    /// Returns free pages to the system if the process takes more than so many bytes.
    purge_above: fn(usize),
    gauge: ProcessGauge,
}

impl Default for ClientMemory {
    fn default() -> Self {
        Self::new(None, |_| ())
    }
}

impl ClientMemory {
    pub fn new(capacity_bytes: Option<usize>, purge_above: fn(usize)) -> Self {
        Self {
            capacity_bytes: capacity_bytes.unwrap_or(UNLIMITED).into(),
            held_bytes: 0.into(),
            reserved_bytes: 0.into(),
            listener_bytes: 0.into(),
            tracked_bytes: Arc::default(),
            search_bytes: Arc::default(),
            large_merge: Mutex::default(),
            purge_above,
            gauge: ProcessGauge::default(),
        }
    }

    #[must_use]
    pub fn with_gauge(self, gauge: ProcessGauge) -> Self {
        Self { gauge, ..self }
    }

    pub const fn gauge(&self) -> &ProcessGauge {
        &self.gauge
    }

    pub fn limit(&self, capacity_bytes: Option<usize>) {
        self.capacity_bytes.store(capacity_bytes.unwrap_or(UNLIMITED), Relaxed);
    }

    pub fn capacity_bytes(&self) -> Option<usize> {
        Some(self.capacity_bytes.load(Relaxed)).filter(|bytes| *bytes != UNLIMITED)
    }

    /// What requests, replies, subscriptions and tracked keys take.
    pub fn used_bytes(&self) -> usize {
        self.capacity_bytes().map_or(0, |_| self.held_bytes() + self.listener_bytes.load(Relaxed))
    }

    /// It is measured only if there is a limit.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.load(Relaxed)
    }
}

/// One worker's account.
#[derive(Debug)]
pub struct WorkerMemory {
    shared: Arc<ClientMemory>,
    workers: usize,
    /// Its part of the shared total.
    published_bytes: usize,
    listener_bytes: usize,
    tracked: WorkerPart,
    searches: WorkerPart,
    replies: ReplyQueue,
    /// The input since then, and the amount at which it measures again.
    unmeasured_bytes: usize,
    step_bytes: usize,
    /// The input since free pages were last considered.
    unpurged_bytes: usize,
    /// The partly received replies.
    arriving_bytes: usize,
    /// While memory is tight, what each client may hold without waiting for its turn.
    part_bytes: Option<usize>,
    measured_at: Moment,
    jammed_since: Option<Moment>,
}

impl WorkerMemory {
    pub fn new(shared: Arc<ClientMemory>, workers: usize) -> Self {
        Self {
            tracked: WorkerPart::new(Arc::clone(&shared.tracked_bytes), workers),
            searches: WorkerPart::new(Arc::clone(&shared.search_bytes), workers),
            shared,
            workers: workers.max(1),
            published_bytes: 0,
            listener_bytes: 0,
            replies: ReplyQueue::default(),
            unmeasured_bytes: 0,
            step_bytes: 0,
            unpurged_bytes: 0,
            arriving_bytes: 0,
            part_bytes: None,
            measured_at: Moment::default(),
            jammed_since: None,
        }
    }

    pub fn is_limited(&self) -> bool {
        self.shared.capacity_bytes().is_some()
    }

    pub fn is_short(&self) -> bool {
        self.shared.gauge.scarcity() > Scarcity::Ample
    }

    fn capacity_bytes(&self) -> usize {
        self.shared.capacity_bytes.load(Relaxed).saturating_sub(self.shared.listener_bytes.load(Relaxed))
    }

    pub fn bytes_at(&self, mark: Mark) -> usize {
        mark.of(self.capacity_bytes())
    }

    pub fn set_listener_bytes(&mut self, bytes: usize) {
        if bytes != self.listener_bytes {
            self.shared.listener_bytes.fetch_add(bytes.wrapping_sub(self.listener_bytes), Relaxed);
            self.listener_bytes = bytes;
        }
    }

    /// What new subscriptions may take. All listeners together get half of the capacity.
    pub fn subscription_room_bytes(&self) -> usize {
        if self.is_short() {
            return 0;
        }
        (self.shared.capacity_bytes.load(Relaxed) / 2).saturating_sub(self.shared.listener_bytes.load(Relaxed))
    }

    /// Notes what this worker's tracked keys take, and returns what they may take. They lower the limit on the length of a reply, so all
    /// workers together get only a quarter of the capacity.
    pub fn limit_tracked(&mut self, bytes: usize) -> usize {
        self.tracked.set(bytes);
        self.tracked.bytes_max(self.shared.capacity_bytes.load(Relaxed) / 4)
    }

    /// Notes what the requests of this worker's searches take.
    pub fn set_search_bytes(&mut self, bytes: usize) {
        self.searches.set(bytes);
    }

    pub fn search_bytes_max(&self) -> usize {
        self.searches.bytes_max(self.bytes_at(Mark::Tight))
    }

    pub fn large_merge(&self) -> &Mutex<()> {
        &self.shared.large_merge
    }

    /// Notes that work has taken and freed so much, which no input accounts for. Its pages are returned unless as much fits again.
    pub fn note_freed(&self, bytes: usize) {
        if bytes > self.capacity_bytes() / UNMEASURED_ONE_IN / self.workers {
            (self.shared.purge_above)(self.bytes_at(Mark::Full).saturating_sub(bytes));
        }
    }

    #[inline]
    pub const fn replies(&self) -> &ReplyQueue {
        &self.replies
    }

    pub fn judge_reply(&mut self, reply: Arrival) -> ReplyRoom {
        self.with_replies(|replies, usage| replies.judge(reply, usage))
    }

    pub fn review_replies(&mut self, now: Moment, is_deliverable: impl Fn(QueuePosition) -> Option<bool>) {
        self.with_replies(|replies, usage| replies.review(usage, now, is_deliverable));
    }

    /// Lets the queue decide, and tells the other workers what it has reserved.
    fn with_replies<R>(&mut self, decide: impl FnOnce(&mut ReplyQueue, Usage) -> R) -> R {
        let usage = Usage {
            capacity_bytes: self.capacity_bytes(),
            held_bytes: self.shared.held_bytes() + self.unmeasured_bytes,
            reserved_bytes: self.shared.reserved_bytes.load(Relaxed),
        };
        let before = self.replies.reserved_bytes();
        let result = decide(&mut self.replies, usage);
        self.shared.reserved_bytes.fetch_add(self.replies.reserved_bytes().wrapping_sub(before), Relaxed);
        result
    }

    /// Whether clients or replies wait for memory, so that it must be measured often.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        self.part_bytes.is_some() || !self.replies.is_empty()
    }

    /// Whether the process stays within a mark if it takes so much more.
    pub fn fits(&self, bytes: usize, mark: Mark) -> bool {
        self.shared.held_bytes() + self.unmeasured_bytes + bytes <= self.bytes_at(mark)
    }

    #[inline]
    pub const fn part_bytes(&self) -> Option<usize> {
        self.part_bytes
    }

    /// Whether this worker holds at least as much as the average one.
    pub fn is_heavy(&self) -> bool {
        self.published_bytes >= self.shared.held_bytes() / self.workers
    }

    /// Counts input. Returns whether it is time to measure.
    #[inline]
    pub const fn add_input(&mut self, bytes: usize) -> bool {
        self.unmeasured_bytes += bytes;
        self.unmeasured_bytes > self.step_bytes
    }

    #[inline]
    pub fn is_review_due(&self, now: Moment) -> bool {
        self.has_waiters() && now.since(self.measured_at) >= TIGHT_INTERVAL
    }

    pub const fn set_arriving(&mut self, bytes: usize) {
        // A reply that has just ended is with its client now, or was dropped. The next input finds out.
        if bytes + self.step_bytes < self.arriving_bytes {
            self.step_bytes = 0;
        }
        self.arriving_bytes = bytes;
    }

    /// Whether a reply of which so much has arrived may grow further.
    pub fn may_gather(&self, bytes: usize) -> bool {
        bytes <= self.bytes_at(Mark::Message) && self.fits(bytes, Mark::Last)
    }

    /// Replaces its part of the total with what so many clients hold.
    pub fn publish(&mut self, bytes: usize, holders: usize, now: Moment) {
        self.unpurged_bytes += self.unmeasured_bytes;
        if self.unpurged_bytes > self.step_bytes {
            self.unpurged_bytes = 0;
            (self.shared.purge_above)(self.bytes_at(Mark::Full));
        }
        self.unmeasured_bytes = 0;
        self.step_bytes = self.shared.capacity_bytes.load(Relaxed) / UNMEASURED_ONE_IN / self.workers;
        self.measured_at = now;
        self.set_published(bytes + self.arriving_bytes);
        let part_bytes = self.bytes_at(Mark::Tight) / self.workers / holders.max(1);
        self.part_bytes = (!self.fits(0, Mark::Tight) || self.is_short()).then_some(part_bytes.max(PART_BYTES_MIN));
    }

    /// Counts what a client is about to receive, until the next measurement.
    pub fn reserve(&mut self, bytes: usize) {
        self.set_published(self.published_bytes + bytes);
    }

    /// Counts what a client has held as freed.
    pub fn release(&mut self, bytes: usize) {
        self.set_published(self.published_bytes - bytes);
    }

    fn set_published(&mut self, bytes: usize) {
        // The change may be negative, in two's complement.
        self.shared.held_bytes.fetch_add(bytes.wrapping_sub(self.published_bytes), Relaxed);
        self.published_bytes = bytes;
    }

    /// Follows whether clients wait for memory while none continues. Returns whether one of them has to give up.
    pub fn stays_jammed(&mut self, is_jammed: bool, now: Moment) -> bool {
        self.jammed_since = is_jammed.then(|| self.jammed_since.unwrap_or(now));
        self.jammed_since.is_some_and(|since| now.since(since) >= JAM_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_pages_are_returned_after_large_work_only() {
        static PURGED_ABOVE: AtomicUsize = AtomicUsize::new(0);
        let shared = ClientMemory::new(Some(64 << 20), |bytes| PURGED_ABOVE.store(bytes, Relaxed));
        let memory = WorkerMemory::new(Arc::new(shared), 1);
        memory.note_freed(1 << 20);
        assert_eq!(PURGED_ABOVE.load(Relaxed), 0);
        memory.note_freed(24 << 20);
        assert_eq!(PURGED_ABOVE.load(Relaxed), 8 << 20);
    }

    #[test]
    fn a_short_process_takes_no_subscription_and_reads_heavy_clients_in_turns() {
        for (used_mib, scarcity) in [(80, Scarcity::Ample), (81, Scarcity::Short), (89, Scarcity::Critical)] {
            let gauge = ProcessGauge::supplied(100 << 20, used_mib << 20);
            assert_eq!(gauge.scarcity(), scarcity);
            let shared = ClientMemory::new(Some(68 << 20), |_| ()).with_gauge(gauge);
            let mut memory = WorkerMemory::new(Arc::new(shared), 1);
            memory.publish(0, 1, Moment::default());
            let is_short = scarcity > Scarcity::Ample;
            assert_eq!([memory.subscription_room_bytes() == 0, memory.part_bytes().is_some()], [is_short; 2]);
        }
    }
}
