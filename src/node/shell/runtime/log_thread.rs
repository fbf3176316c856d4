//! Writes batches to the log. This normally happens on a dedicated thread, so that reads and messages continue during disk I/O. A
//! small batch on a fast disk is written inline instead, if no other requests are arriving or CPUs are scarce, which saves two
//! context switches.
//!
//! One batch is in flight at a time, and whatever accumulates meanwhile forms the next (group commit that adapts to the disk). A failed
//! write or sync stops the node: data that was promised to be durable may not be, and a retry would hide that.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::net::{Clock, Moment, lock};
use crate::node::engine::Resources;
use crate::node::engine::SnapshotPermits;
use crate::node::limits::log_budget::LogBudget;
use crate::node::workers::Submission;
use crate::storage::{SegmentLog, StorageError, WriteBatch};

/// The upper bounds of the buckets of [`SyncTimes`].
pub const SYNC_BUCKETS: [Duration; 10] = [
    Duration::from_micros(100),
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(50),
    Duration::from_millis(250),
    Duration::from_secs(1),
];

/// A histogram of the time to write and sync a batch.
#[derive(Debug, Default)]
pub struct SyncTimes {
    /// Batches per bucket; the last one holds those above all bounds.
    pub buckets: [AtomicU64; SYNC_BUCKETS.len() + 1],
    /// The total time, in microseconds.
    pub sum_us: AtomicU64,
    /// When the current batch began, in microseconds of the node's clock. Zero if none is in flight.
    began_us: AtomicU64,
}

impl SyncTimes {
    pub(in crate::node) fn add(&self, took: Duration) {
        let bucket = SYNC_BUCKETS.iter().position(|bound| took <= *bound).unwrap_or(SYNC_BUCKETS.len());
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.began_us.store(0, Ordering::Relaxed);
    }

    /// The number of batches, and their total time.
    pub fn totals(&self) -> (u64, Duration) {
        let count = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum();
        (count, Duration::from_micros(self.sum_us.load(Ordering::Relaxed)))
    }

    /// How long the batch that is being written has taken so far.
    pub fn under_way(&self, now: Moment) -> Duration {
        match self.began_us.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            began_us => now.since(Moment::at(Duration::from_micros(began_us))),
        }
    }
}

pub struct Written {
    /// The batch, for reuse.
    pub batch: WriteBatch,
    /// Whether it is on disk.
    pub result: Result<(), StorageError>,
    /// Groups that pin old segments, and should therefore take a snapshot.
    pub pinned_by: Vec<u64>,
    took: Duration,
}

/// The log, with the clock and metrics that time its writes.
struct TimedLog {
    log: SegmentLog,
    clock: Clock,
    sync_times: Arc<SyncTimes>,
    snapshots: SnapshotPermits,
    budget: LogBudget,
}

impl TimedLog {
    fn write(&mut self, mut batch: WriteBatch) -> Written {
        let began = self.clock.now();
        self.sync_times.began_us.store(began.since(Moment::default()).as_micros() as u64, Ordering::Relaxed);
        let result = self.log.write(&mut batch).and_then(|()| self.log.sync());
        let took = self.clock.now().since(began);
        self.sync_times.add(took);
        let allowed = self.budget.review(self.log.live_segments(), self.log.segment_bytes(), self.snapshots.count());
        let pinned_by = self.log.pinned_by(allowed);
        Written { batch, result, pinned_by, took }
    }
}

/// Writes each batch either on the log thread or inline. Inline writes need a fast disk, and either little other work or no spare
/// CPU for it. A round trip to the thread costs about as much CPU time as writing a small batch.
pub struct LogWriter {
    timed_log: Arc<Mutex<TimedLog>>,
    thread: mpsc::Sender<WriteBatch>,
    /// At most one batch is on its way, so this holds at most one.
    returned: UnboundedReceiver<Written>,
    /// Whether the thread wrote the last batch.
    was_handed_over: bool,
    disk: Trust,
    idle_period: IdlePeriod,
    /// Dropped after `thread`, whose closing ends the thread.
    _joined: JoinOnDrop,
}

/// Waits for a write in progress, which must not outlive the data directory's lock.
struct JoinOnDrop(Option<thread::JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        // A panic on that thread has already been reported.
        let _ = self.0.take().map(thread::JoinHandle::join);
    }
}

/// Detects that clients send nothing while a batch is being written, as when they run in lockstep through one proxy.
/// Only a batch that the thread writes can show this.
#[derive(Debug, Default)]
struct IdlePeriod {
    /// Batches that may be written inline before the thread gets one again.
    left: u32,
}

impl IdlePeriod {
    /// Records how many requests arrived while the thread wrote a batch.
    const fn note(&mut self, came_meanwhile: usize) {
        self.left = if came_meanwhile <= REQUESTS_HERE_MAX { LULL_BATCHES } else { 0 };
    }

    /// Whether the idle period is assumed to continue. Call this once per batch.
    const fn lasts(&mut self) -> bool {
        let lasts = self.left > 0;
        self.left = self.left.saturating_sub(1);
        lasts
    }
}

/// Whether the disk is fast, judging by recent batches.
#[derive(Debug)]
struct Trust {
    /// Fast batches that are still needed before one is written inline.
    wanting: u32,
}

impl Default for Trust {
    fn default() -> Self {
        Self { wanting: QUICK_AT_FIRST }
    }
}

impl Trust {
    /// Records a batch's duration. Under CPU pressure, that includes waiting for a CPU.
    fn note(&mut self, took: Duration, is_crowded: bool) {
        if took >= if is_crowded { SLOW_CROWDED } else { SLOW } {
            self.wanting = QUICK_AFTER_SLOW;
        } else if took < QUICK {
            self.wanting = self.wanting.saturating_sub(1);
        }
    }

    const fn holds(&self) -> bool {
        self.wanting == 0
    }
}

impl LogWriter {
    /// Starts the thread. It ends when this is dropped.
    pub fn start(name: &str, log: SegmentLog, clock: Clock, sync_times: Arc<SyncTimes>, resources: &Resources) -> Self {
        let snapshots = resources.snapshots.clone();
        let budget = resources.log_budget.clone();
        let ((thread, batches), (done, returned)) = (mpsc::channel::<WriteBatch>(), unbounded_channel());
        let timed_log = Arc::new(Mutex::new(TimedLog { log, clock, sync_times, snapshots, budget }));
        let theirs = Arc::clone(&timed_log);
        let work = move || {
            while let Ok(batch) = batches.recv() {
                let written = lock(&theirs).write(batch);
                // The node may have stopped.
                drop(done.send(written));
            }
        };
        let spawned = thread::Builder::new().name(format!("log-{name}")).spawn(work);
        Self {
            timed_log,
            thread,
            returned,
            was_handed_over: false,
            disk: Trust::default(),
            idle_period: IdlePeriod::default(),
            _joined: JoinOnDrop(Some(spawned.expect("the operating system starts a thread"))),
        }
    }

    /// Writes and syncs a batch. `is_crowded` means that CPUs are scarce. Returns `None` if the thread has exited.
    pub async fn write(
        &mut self,
        Submission { batch, requests, came_meanwhile }: Submission,
        is_crowded: bool,
    ) -> Option<Written> {
        if self.was_handed_over {
            self.idle_period.note(came_meanwhile);
        }
        self.was_handed_over = !self.is_quick_for(&batch, requests, is_crowded);
        let mut written =
            if self.was_handed_over { self.hand_over(batch).await? } else { lock(&self.timed_log).write(batch) };
        while written.result.as_ref().is_err_and(StorageError::is_gone) {
            tokio::time::sleep(GONE_PAUSE).await;
            written = self.hand_over(written.batch).await?;
        }
        self.disk.note(written.took, is_crowded);
        Some(written)
    }

    async fn hand_over(&mut self, batch: WriteBatch) -> Option<Written> {
        self.thread.send(batch).ok()?;
        self.returned.recv().await
    }

    /// Whether to write this batch inline, given the number of requests since the last one.
    fn is_quick_for(&mut self, batch: &WriteBatch, requests: usize, is_crowded: bool) -> bool {
        let is_small = batch.len() <= BYTES_HERE_MAX && requests <= REQUESTS_HERE_MAX;
        let is_alone = is_small || is_crowded || self.idle_period.lasts();
        let may_wait = is_alone && batch.len() <= BYTES_ALONE_MAX;
        may_wait && !batch.makes_room() && self.disk.holds() && lock(&self.timed_log).log.has_room_for(batch)
    }
}

/// The pause between two attempts to write a batch while the log's directory is not at its path.
const GONE_PAUSE: Duration = Duration::from_millis(250);
/// A larger batch goes to the thread.
const BYTES_HERE_MAX: usize = 16 * 1024;
/// The higher limit that applies when no requests are arriving, or when CPUs are scarce and others can use this one meanwhile.
const BYTES_ALONE_MAX: usize = 64 * 1024;
/// A batch with more requests goes to the thread, because as many will arrive during the write and could be processed.
const REQUESTS_HERE_MAX: usize = 4;
/// The number of batches for which an idle period is assumed to last.
const LULL_BATCHES: u32 = 64;
/// A batch that takes less than this is fast. One that takes at least [`SLOW`] is slow.
const QUICK: Duration = Duration::from_millis(1);
const SLOW: Duration = Duration::from_millis(5);
/// The slow threshold under CPU pressure, where waiting for a CPU says nothing about the disk.
const SLOW_CROWDED: Duration = Duration::from_millis(20);
/// Fast batches required before writing inline, initially and after a slow batch. A disk that stalls occasionally therefore blocks
/// other work at most once in that many batches.
const QUICK_AT_FIRST: u32 = 16;
const QUICK_AFTER_SLOW: u32 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lull_is_looked_for_again_now_and_then() {
        let mut idle_period = IdlePeriod::default();
        assert!(!idle_period.lasts(), "nothing is known");
        idle_period.note(REQUESTS_HERE_MAX);
        assert_eq!((0..).take_while(|_| idle_period.lasts()).count(), LULL_BATCHES as usize);
        idle_period.note(0);
        idle_period.note(REQUESTS_HERE_MAX + 1);
        assert!(!idle_period.lasts(), "requests came meanwhile");
    }

    #[test]
    fn a_disk_is_trusted_after_some_quick_batches_and_after_a_stall_for_long_not() {
        let mut disk = Trust::default();
        let quick_until_trusted = |disk: &mut Trust| {
            (1..).find(|_| {
                disk.note(QUICK / 2, false);
                disk.holds()
            })
        };
        assert_eq!(quick_until_trusted(&mut disk), Some(QUICK_AT_FIRST));
        disk.note(QUICK, false);
        assert!(disk.holds(), "neither quick nor a stall: what it takes to make space");
        disk.note(SLOW, true);
        assert!(disk.holds(), "it waited for a processor");
        disk.note(SLOW, false);
        assert!(!disk.holds());
        assert_eq!(quick_until_trusted(&mut disk), Some(QUICK_AFTER_SLOW));
        disk.note(SLOW_CROWDED, true);
        assert!(!disk.holds());
    }
}
