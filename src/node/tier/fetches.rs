//! The queue of a replica's reads from disk. All who want an address share one fetch.
//!
//! The values of known size that are being read have a limit, and a fetch stops at the head of a huge one. While memory is short, requests fetch one address at a time, in the order of arrival, so that one
//! of them completes before the next has pinned much (D7). What apply waits for is exempt: only apply frees the pins of writes (D13).
//! A large value also needs a [permit](super::fetch_permits), for a request and for apply alike.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::fetch_permits::{FetchPermits, LARGE_BYTES_MIN, Urgency};
use super::pins::Pins;
use super::{Parking, Verdict};
use crate::keyspace::{Address, Depth, Fetch, Fetched, Keyspace, Need};
use crate::net::Moment;
use crate::node::parking::ClientKey;
use crate::planted::{self, Bug};
use crate::topology::LogIndex;

/// The most jobs of one replica at a time, which is half of the node's threads for them.
const JOBS_MAX: usize = 16;
/// The most fetches in one job. With fewer waiting, each gets a thread of its own, unless fetches are quick.
const BATCH_MAX: usize = 8;
/// A quicker fetch was served by the page cache, and took less time than handing it to a thread.
const QUICK: Duration = Duration::from_micros(80);
/// After a quick job, the engine itself may read this much, within this time.
/// This allowance bounds a turn, and ensures that jobs keep measuring the disk. A miss ends it, because the kernel may
/// submit a read on the engine's thread.
const INLINE_BYTES: u64 = 1 << 20;
const INLINE_PERIOD: Duration = Duration::from_secs(1);
/// A fetch reads at least one block of the store.
const BLOCK_BYTES: u64 = 4 << 10;
/// Nothing is fetched ahead of its use while this many fetches wait.
const CROWDED: usize = 4096;

/// Who waits for a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// It is fetched ahead of its use.
    Nobody,
    /// The first parked request of this client.
    Client(ClientKey),
    Apply,
}

/// Where apply stands.
#[derive(Clone, Copy, Debug)]
pub struct ApplyPosition {
    /// The entry that it is at.
    pub next: LogIndex,
    pub is_within_entry: bool,
}

/// Counts since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchCounts {
    pub fetches: u64,
    /// Those that the engine ran itself.
    pub inline: u64,
    pub failures: u64,
    /// The time that their reads took, without the wait for a thread. An inline fetch counts as long as one of the last job.
    pub time: Duration,
}

#[derive(Debug)]
struct Wanted {
    depth: Depth,
    is_running: bool,
    has_permit: bool,
    /// What it adds to `running_bytes`.
    bytes: u64,
    waiters: Vec<Waiter>,
}

#[derive(Debug, Default)]
pub struct Fetches {
    wanted: BTreeMap<Address, Wanted>,
    /// These may list addresses that have been started from the other queue.
    queue: VecDeque<Address>,
    for_apply: VecDeque<Address>,
    /// The large fetches that wait for their permits, those for apply first.
    unpermitted: VecDeque<Address>,
    permits: FetchPermits,
    jobs: usize,
    /// The mean time of the last job's fetches, if they were quick.
    quick_time: Option<Duration>,
    /// How much may be read inline before the next job ends.
    inline_bytes: u64,
    running_bytes: u64,
    awaited_by_apply: usize,
    is_apply_paused: bool,
    /// The addresses that could not be read since the last tick.
    failed: Vec<Address>,
    /// When a job last ended, or the first of those running began.
    progressed: Moment,
    counts: FetchCounts,
}

impl Fetches {
    pub fn new(permits: FetchPermits) -> Self {
        Self { permits, ..Self::default() }
    }

    pub const fn permits(&self) -> &FetchPermits {
        &self.permits
    }

    pub const fn permits_mut(&mut self) -> &mut FetchPermits {
        &mut self.permits
    }

    /// Fetches what the page cache has, which costs less than a job, and removes it from `missing`. After a miss, only jobs fetch until
    /// one of them is quick.
    pub fn run_inline(&mut self, keyspace: &mut Keyspace, missing: &mut Vec<Need>, verdict: &Verdict) {
        let Some(time) = self.quick_time.filter(|_| !verdict.is_short) else { return };
        while self.inline_bytes > 0
            && let Some(&need) = missing.last()
        {
            let Some(bytes) = keyspace.disk_mut().fetch_inline(need) else {
                self.inline_bytes = 0;
                return;
            };
            missing.pop();
            self.inline_bytes = self.inline_bytes.saturating_sub(bytes.max(BLOCK_BYTES));
            self.counts.time += time;
            self.counts.fetches += 1;
            self.counts.inline += 1;
        }
    }

    pub fn want(&mut self, needs: &[Need], waiter: Waiter) {
        for &Need { address, depth } in needs {
            let wanted = self.wanted.entry(address).or_insert_with(|| {
                self.queue.push_back(address);
                Wanted { depth, is_running: false, has_permit: false, bytes: 0, waiters: Vec::new() }
            });
            // If a running fetch reads too little, its waiter asks again.
            wanted.depth = wanted.depth.max(depth);
            wanted.waiters.extend(Some(waiter).filter(|waiter| *waiter != Waiter::Nobody));
            if waiter == Waiter::Apply {
                self.awaited_by_apply += 1;
                self.for_apply.push_back(address);
            }
        }
    }

    /// Queues the large fetches again that get their permits now, and returns whether there was one. One that no request needs yet is
    /// dropped instead of waiting, because its value would stay pinned until its turn.
    pub fn claim_permits(
        &mut self,
        keyspace: &mut Keyspace,
        pins: &mut Pins,
        apply: ApplyPosition,
        now: Moment,
    ) -> bool {
        let mut has_any = false;
        while let Some(&address) = self.unpermitted.front() {
            if let Some(wanted) =
                self.wanted.get_mut(&address).filter(|wanted| !wanted.has_permit && !wanted.is_running)
            {
                let urgency = if wanted.waiters.contains(&Waiter::Apply) {
                    Urgency::Apply { is_within_entry: apply.is_within_entry }
                } else if wanted.waiters.is_empty() {
                    Urgency::Ahead
                } else {
                    Urgency::Request
                };
                if matches!(urgency, Urgency::Apply { .. }) && !self.permits.is_empty() {
                    pins.release_after(keyspace, apply.next);
                }
                wanted.has_permit = self.permits.admits(address, urgency, keyspace, pins, now);
                has_any |= wanted.has_permit;
                match urgency {
                    Urgency::Ahead if !wanted.has_permit => drop(self.wanted.remove(&address)),
                    _ if !wanted.has_permit => break,
                    Urgency::Apply { .. } => self.for_apply.push_back(address),
                    _ => self.queue.push_front(address),
                }
            }
            self.unpermitted.pop_front();
        }
        has_any
    }

    /// The fetches for one more job, if one may start.
    pub fn next_batch(&mut self, keyspace: &mut Keyspace, verdict: &Verdict, now: Moment) -> Option<Vec<Fetch>> {
        let is_short = verdict.is_short;
        if self.wanted.is_empty() || self.jobs >= JOBS_MAX || is_short && planted::is(Bug::ApplyWaitsForMemory) {
            return None;
        }
        let jobs = if self.quick_time.is_some() { 1 } else { JOBS_MAX };
        let size = (self.queue.len() + self.for_apply.len()).div_ceil(jobs).min(BATCH_MAX);
        let mut batch = Vec::new();
        while batch.len() < size {
            let has_room = !is_short && self.running_bytes < verdict.fetch_bytes;
            let may_take_any = has_room || self.jobs == 0 && batch.is_empty();
            let Some(address) = self.for_apply.pop_front().or_else(|| may_take_any.then(|| self.queue.pop_front())?)
            else {
                break;
            };
            let Some(wanted) = self.wanted.get_mut(&address).filter(|wanted| !wanted.is_running) else { continue };
            if is_short && wanted.waiters.is_empty() {
                // It would stay pinned until its turn, when it is asked for again.
                self.wanted.remove(&address);
                self.permits.fetched(address);
            } else if !wanted.has_permit
                && wanted.depth > Depth::Head
                && keyspace.disk().known_bytes_at(address) >= LARGE_BYTES_MIN
            {
                match wanted.waiters.contains(&Waiter::Apply) {
                    true => self.unpermitted.push_front(address),
                    false => self.unpermitted.push_back(address),
                }
            } else {
                let fetch = keyspace.disk_mut().start_fetch(Need { address, depth: wanted.depth });
                (wanted.is_running, wanted.bytes) = (true, fetch.known_bytes());
                self.running_bytes += wanted.bytes;
                batch.push(fetch);
            }
        }
        if batch.is_empty() {
            return None;
        }
        if self.jobs == 0 {
            self.progressed = now;
        }
        self.jobs += 1;
        Some(batch)
    }

    /// Puts the result of a job into memory, and tells those who wait.
    pub fn install(
        &mut self,
        keyspace: &mut Keyspace,
        (batch, took): (Vec<Fetched>, Duration),
        parking: &mut Parking,
        now: Moment,
    ) {
        (self.jobs, self.progressed) = (self.jobs.saturating_sub(1), now);
        self.quick_time = took.checked_div(batch.len() as u32).filter(|mean| *mean < QUICK);
        self.inline_bytes = INLINE_BYTES;
        self.counts.fetches += batch.len() as u64;
        self.counts.time += took;
        for fetched in batch {
            let address = fetched.address();
            let has_failed = keyspace.disk_mut().install(fetched).is_err();
            self.failed.extend(has_failed.then_some(address));
            self.counts.failures += u64::from(has_failed);
            self.permits.fetched(address);
            let Some(wanted) = self.wanted.remove(&address) else { continue };
            self.running_bytes -= wanted.bytes;
            for waiter in wanted.waiters {
                match waiter {
                    Waiter::Client(client) => parking.fetched(client),
                    Waiter::Apply => {
                        self.awaited_by_apply -= 1;
                        self.is_apply_paused |= has_failed;
                    }
                    Waiter::Nobody => {}
                }
            }
        }
    }

    pub const fn holds_apply(&self) -> bool {
        self.awaited_by_apply > 0 || self.is_apply_paused
    }

    pub const fn pause_apply(&mut self) {
        self.is_apply_paused = true;
    }

    pub fn has_failed(&self, address: Address) -> bool {
        self.failed.contains(&address)
    }

    /// Allows retries, and stops trusting an old measurement of the disk.
    pub fn tick(&mut self, now: Moment) {
        if now.since(self.progressed) >= INLINE_PERIOD {
            self.inline_bytes = 0;
        }
        self.failed.clear();
        self.is_apply_paused = false;
    }

    pub fn is_crowded(&self) -> bool {
        self.wanted.len() >= CROWDED
    }

    pub fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.permits.is_empty()
    }

    pub fn is_silent_for(&self, span: Duration, now: Moment) -> bool {
        self.jobs > 0 && now.since(self.progressed) >= span
    }

    pub const fn counts(&self) -> FetchCounts {
        self.counts
    }

    pub const fn continue_counts_of(&mut self, other: &Self) {
        self.counts = other.counts;
    }
}
