//! Backpressure on writers while a follower catches up, so that the catch-up ends.
//!
//! A follower slows the writers once it lacks more than half of the spool's limit, or has not gained on the leader for [`GAIN_WITHIN`].
//! It does so until it has caught up: released at half, it would stay there for ever. The writers then spend credit that the follower earns:
//! - while it receives a snapshot, a share of the spool's free space each second, so that the spool does not fill up;
//! - while it replays entries, half of the bytes that it acknowledges.
//!
//! Without credit the leader holds its proposals back. It refuses nothing and keeps their order, so to clients the log merely looks slow.
//!
//! Invariants:
//! - A follower that makes no progress for [`STALL_MAX`] slows nobody. Nor does a voter without [`Prospects`].
//! - A proposal is held for [`HOLD_MAX`] at most, and for no more than a quarter of the time until its deadline. Writers that keep enough
//!   requests in flight can therefore exceed their credit. For them the spool may grow past its limit while writers are slowed.

use std::time::Duration;

use super::prospects::Prospects;
use super::replay_meter::ReplayMeter;
use crate::consensus::{FollowerLag, LagStage};
use crate::net::Moment;
use crate::topology::{LogIndex, ReplicaId};

/// The longest time for which a proposal is held.
pub const HOLD_MAX: Duration = Duration::from_millis(500);
/// Held proposals are released when they reach this size.
const HELD_BYTES_MAX: u64 = 128 << 20;
/// A follower that is silent, or acknowledges nothing, for so long is not catching up.
const STALL_MAX: Duration = Duration::from_secs(2);
/// The time in which a follower must reduce its lag by an eighth if the writers are to stay at full speed.
const GAIN_WITHIN: Duration = Duration::from_secs(3);
/// The assumed speed of a snapshot transfer. During a slower one the writers get less and less.
const TRANSFER_BYTES_PER_MS: u64 = 64 << 10;
/// The least time over which the spool's free space is spread.
const TRANSFER_MS_MIN: u64 = 4_000;
/// Credit is limited to this fraction of the spool's limit. Debt is not: one release may be larger than that.
const BURST_SHARE: u64 = 32;

/// The sizes of a shard at its leader.
#[derive(Clone, Copy, Debug)]
pub struct ShardSizes {
    pub committed: LogIndex,
    pub data_bytes: u64,
    pub window_bytes: u64,
    pub spool_limit_bytes: u64,
}

/// A follower that is catching up.
#[derive(Debug)]
struct LaggingFollower {
    replica: ReplicaId,
    position: LogIndex,
    progressed_at: Moment,
    /// Its lag in entries when it last gained an eighth, and when that was.
    best: (u64, Moment),
    /// Bytes that writers may still propose. `None` if this follower does not slow them.
    credit: Option<i64>,
    /// Present while it replays for credit.
    meter: Option<ReplayMeter>,
    prospects: Prospects,
}

/// A leader's backpressure.
#[derive(Debug, Default)]
pub struct Throttle {
    lagging: Vec<LaggingFollower>,
    updated_at: Moment,
    is_slowing: bool,
    /// Until when the proposals are held, and how many of their deadlines that accounts for.
    hold: Option<(Moment, usize)>,
}

impl Throttle {
    #[inline]
    pub const fn is_slowing(&self) -> bool {
        self.is_slowing
    }

    #[inline]
    pub const fn is_holding(&self) -> bool {
        self.hold.is_some()
    }

    /// Tracks the followers' progress. Call it at each tick. `log_bytes` returns the size of the log between two indexes.
    pub fn update(
        &mut self,
        lags: impl Iterator<Item = FollowerLag>,
        log_bytes: impl Fn(LogIndex, LogIndex) -> u64,
        sizes: ShardSizes,
        now: Moment,
    ) {
        let elapsed = now.since(std::mem::replace(&mut self.updated_at, now));
        let mut before = std::mem::take(&mut self.lagging);
        for lag in lags {
            let known = before.iter().position(|it| it.replica == lag.replica).map(|place| before.swap_remove(place));
            let is_lagging = match lag.stage {
                LagStage::NeedsSnapshot => known.as_ref().is_some_and(|it| it.prospects.is_hopeless()),
                LagStage::Snapshot | LagStage::Spool => true,
                LagStage::Window => lag.is_learner || known.is_some(),
                // It may fall behind again before it is promoted.
                LagStage::CaughtUp => lag.is_learner,
            };
            if is_lagging {
                let mut follower = known.unwrap_or_else(|| LaggingFollower::new(&lag, now));
                follower.prospects.follow(&lag, sizes.committed, &log_bytes, now);
                follower.observe(&lag, sizes, now);
                let acknowledged = follower.measure_acknowledged(&lag, sizes.committed, &log_bytes);
                follower.earn(&lag, acknowledged, sizes, elapsed);
                self.lagging.push(follower);
            }
        }
        self.is_slowing = self.lagging.iter().any(|follower| follower.credit.is_some());
        self.hold = self.hold.filter(|_| self.is_slowing);
    }

    /// Whether proposals of this size must wait, for `longest` at most. If not, they are charged to the credit. `deadlines` are those
    /// of their requests, in order of arrival.
    pub fn holds(
        &mut self,
        bytes: u64,
        deadlines: impl ExactSizeIterator<Item = Moment>,
        longest: Duration,
        now: Moment,
    ) -> bool {
        let (until, seen) = self.hold.take().unwrap_or((now + longest, 0));
        if bytes < HELD_BYTES_MAX && self.lagging.iter().any(|it| it.credit.is_some_and(|credit| credit < 0)) {
            let count = deadlines.len();
            let latest = deadlines.skip(seen).map(|deadline| now + deadline.since(now) / 4);
            let until = latest.fold(until.min(now + longest), Moment::min);
            if now < until {
                self.hold = Some((until, count));
                return true;
            }
        }
        let credits = self.lagging.iter_mut().filter_map(|follower| follower.credit.as_mut());
        credits.for_each(|credit| *credit = credit.saturating_sub_unsigned(bytes));
        false
    }

    /// Ends the hold, when there are no proposals left to hold.
    pub const fn end_hold(&mut self) {
        self.hold = None;
    }
}

impl LaggingFollower {
    fn new(lag: &FollowerLag, now: Moment) -> Self {
        Self {
            replica: lag.replica,
            position: lag.position,
            progressed_at: now,
            best: (lag.entries, now),
            credit: None,
            meter: None,
            prospects: Prospects::default(),
        }
    }

    /// Decides whether it slows the writers.
    fn observe(&mut self, lag: &FollowerLag, sizes: ShardSizes, now: Moment) {
        // A transfer that stalls is ended by its own timeout.
        let receives = lag.stage == LagStage::Snapshot;
        let progresses = if receives { lag.is_active } else { lag.position > self.position };
        self.position = lag.position;
        if progresses {
            self.progressed_at = now;
        }
        let stalls = now.since(self.progressed_at) > STALL_MAX;
        if receives || stalls || lag.entries < self.best.0 - self.best.0 / 8 {
            self.best = (lag.entries, now);
        }
        let is_losing = lag.spooled_bytes > sizes.spool_limit_bytes / 2 || now.since(self.best.1) > GAIN_WITHIN;
        // Slowing writers cannot help if the entries after the snapshot are gone: a new snapshot must be sent.
        let is_futile = receives && lag.spooled_bytes == 0;
        if stalls || is_futile || self.prospects.is_hopeless() || lag.stage == LagStage::CaughtUp {
            self.credit = None;
        } else if progresses && is_losing {
            self.credit.get_or_insert(0);
        }
    }

    /// The bytes that it has acknowledged since the last tick.
    fn measure_acknowledged(
        &mut self,
        lag: &FollowerLag,
        committed: LogIndex,
        log_bytes: impl Fn(LogIndex, LogIndex) -> u64,
    ) -> u64 {
        if self.credit.is_none() || !matches!(lag.stage, LagStage::Spool | LagStage::Window) {
            self.meter = None;
            return 0;
        }
        let Some(meter) = &mut self.meter else {
            self.meter = Some(ReplayMeter::start(lag.position, committed, log_bytes));
            return 0;
        };
        meter.lap(lag.position, committed, log_bytes).replayed_bytes
    }

    fn earn(&mut self, lag: &FollowerLag, acknowledged: u64, sizes: ShardSizes, elapsed: Duration) {
        let Some(credit) = &mut self.credit else { return };
        let earned = if lag.stage == LagStage::Snapshot {
            let free = sizes.spool_limit_bytes.saturating_sub(lag.spooled_bytes + sizes.window_bytes);
            let transfer_ms = (sizes.data_bytes / TRANSFER_BYTES_PER_MS).max(TRANSFER_MS_MIN);
            free.saturating_mul(elapsed.as_millis() as u64) / transfer_ms
        } else {
            acknowledged / 2
        };
        // Without a spool, as on a nearly full disk, a follower can lag by at most the log window.
        let burst = (sizes.spool_limit_bytes.max(sizes.window_bytes) / BURST_SHARE).cast_signed();
        *credit = (*credit).max(-HELD_BYTES_MAX.cast_signed()).saturating_add_unsigned(earned).min(burst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const ENTRY_BYTES: u64 = 16 << 10;
    const TICK_MS: u64 = 25;

    /// A leader whose clients always have `batch` bytes to write, once a millisecond, and one learner. Positions are in bytes.
    struct Model {
        throttle: Throttle,
        sizes: ShardSizes,
        batch: u64,
        now_ms: u64,
        written: u64,
        position: u64,
        longest_wait_ms: u64,
        proposed_ms: u64,
        is_learner: bool,
    }

    impl Model {
        fn new(data_bytes: u64, batch: u64) -> Self {
            let spool_limit_bytes = (data_bytes / 4).max(256 * MIB);
            let sizes = ShardSizes { committed: LogIndex(0), data_bytes, window_bytes: 32 * MIB, spool_limit_bytes };
            let throttle = Throttle::default();
            Self {
                throttle,
                sizes,
                batch,
                now_ms: 0,
                written: 0,
                position: 0,
                longest_wait_ms: 0,
                proposed_ms: 0,
                is_learner: true,
            }
        }

        fn entries_behind(&self) -> u64 {
            (self.written - self.position) / ENTRY_BYTES
        }

        /// One tick, in which the learner receives its snapshot, or replays so many bytes a second.
        fn tick(&mut self, replays: Option<u64>, is_active: bool) {
            self.position = self.written.min(self.position + replays.unwrap_or(0) * TICK_MS / 1000);
            let spooled_bytes = (self.written - self.position).saturating_sub(self.sizes.window_bytes);
            let stage = match replays {
                None => LagStage::Snapshot,
                Some(_) if spooled_bytes > 0 => LagStage::Spool,
                Some(_) if self.entries_behind() > 256 => LagStage::Window,
                Some(_) => LagStage::CaughtUp,
            };
            let (replica, position, entries) = (ReplicaId(2), LogIndex(self.position), self.entries_behind());
            let lag = FollowerLag {
                replica,
                stage,
                position,
                entries,
                spooled_bytes,
                is_active,
                is_learner: self.is_learner,
            };
            self.sizes.committed = LogIndex(self.written);
            let at = |ms| Moment::at(Duration::from_millis(ms));
            // The leader drops the entries that all followers have.
            let log_bytes = |after: LogIndex, last: LogIndex| last.0.saturating_sub(after.0.max(position.0));
            self.throttle.update([lag].into_iter(), log_bytes, self.sizes, at(self.now_ms));
            for _ in 0..TICK_MS {
                self.now_ms += 1;
                let deadline = [at(self.proposed_ms + 1_000)].into_iter();
                if !self.throttle.holds(self.batch, deadline, HOLD_MAX, at(self.now_ms)) {
                    self.written += self.batch;
                    self.longest_wait_ms = self.longest_wait_ms.max(self.now_ms - self.proposed_ms);
                    self.proposed_ms = self.now_ms;
                }
            }
        }

        fn run(&mut self, seconds: u64, replays: Option<u64>, is_active: bool) {
            (0..seconds * 1000 / TICK_MS).for_each(|_| self.tick(replays, is_active));
        }

        /// Replays until the learner may vote. Returns the seconds that this took.
        fn catch_up(&mut self, bytes_per_second: u64) -> u64 {
            let began_ms = self.now_ms;
            while self.written.saturating_sub(self.position + bytes_per_second * TICK_MS / 1000) > 256 * ENTRY_BYTES {
                self.tick(Some(bytes_per_second), true);
                assert!(self.written - self.position < self.sizes.spool_limit_bytes, "the spool overflows");
                assert!(self.now_ms - began_ms < 600_000, "the catch-up does not end");
            }
            self.tick(Some(bytes_per_second), true);
            (self.now_ms - began_ms) / 1000
        }
    }

    #[test]
    fn a_follower_that_is_slower_than_the_writers_catches_up_within_the_spool() {
        for (data_bytes, transfer_seconds) in [(400 * MIB, 2), (400 * MIB, 20), (4096 * MIB, 30), (4096 * MIB, 150)] {
            let mut model = Model::new(data_bytes, MIB / 4);
            model.run(transfer_seconds, None, true);
            assert!(model.written < model.sizes.spool_limit_bytes && model.throttle.is_slowing());
            let seconds = model.catch_up(50 * MIB);
            assert!(seconds <= 2 * model.sizes.spool_limit_bytes / (50 * MIB), "{seconds} s");
            assert!(model.longest_wait_ms <= 252, "a quarter of the deadline, but {} ms", model.longest_wait_ms);
            assert!(!model.throttle.is_slowing());
        }
    }

    #[test]
    fn writers_get_half_of_what_a_follower_replays() {
        let mut model = Model::new(400 * MIB, MIB / 4);
        model.run(2, None, true);
        let before = model.written;
        model.run(5, Some(40 * MIB), true);
        assert!((95..=105).contains(&((model.written - before) / MIB)), "{}", model.written - before);
    }

    #[test]
    fn a_batch_that_is_larger_than_the_credit_is_paid_in_full() {
        let mut model = Model::new(400 * MIB, MIB / 4);
        model.run(2, None, true);
        model.batch = 20 * MIB;
        model.catch_up(120 * MIB);
    }

    #[test]
    fn a_follower_that_only_keeps_pace_catches_up_too() {
        let mut model = Model::new(400 * MIB, MIB / 20);
        model.run(1, None, true);
        assert!(!model.throttle.is_slowing());
        assert!((3..8).contains(&model.catch_up(MIB / 20 * 1000)));
    }

    #[test]
    fn a_follower_that_gains_slows_nobody() {
        let mut model = Model::new(400 * MIB, MIB / 20);
        model.run(2, None, true);
        model.catch_up(80 * MIB);
        assert_eq!(model.longest_wait_ms, 1);
    }

    #[test]
    fn a_follower_that_dies_or_takes_no_entries_stops_slowing_the_writers() {
        for (replays, is_active) in [(None, false), (Some(0), false), (Some(0), true)] {
            let mut model = Model::new(400 * MIB, MIB / 4);
            model.run(1, None, true);
            assert!(model.throttle.is_slowing());
            model.run(3, replays, is_active);
            assert!(!model.throttle.is_slowing() && !model.throttle.is_holding());
        }
    }

    #[test]
    fn a_voter_slows_writers_only_if_it_replays_half_of_what_they_write() {
        for (mib_per_second, is_slowing) in [(6, true), (4, false)] {
            let mut model = Model::new(400 * MIB, MIB / 100);
            model.is_learner = false;
            model.run(16, Some(mib_per_second * MIB), true);
            assert_eq!((model.throttle.is_slowing(), model.longest_wait_ms > 1), (is_slowing, is_slowing));
            model.run(20, None, true);
            assert_eq!(model.throttle.is_slowing(), is_slowing, "the verdict holds during a snapshot");
        }
    }
}
