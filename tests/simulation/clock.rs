//! A machine's own clocks: they run at a rate of their own, and the wall clock jumps.

use std::sync::Arc;
use std::time::Duration;

use pontoon::net::clock::TimeSource;
use pontoon::net::{Clock, Moment};
use pontoon::node::engine::Engine;
use pontoon::topology::LogTime;

/// Where the wall clocks start.
const EPOCH_MS: i64 = 1_700_000_000_000;
const TRUE_RATE: u64 = 1000;
/// For this long after it starts, a node may know log time only from old entries.
const FRESH_US: u64 = 600_000;

/// How far the machines' clocks can be trusted when durations are checked.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// Until this time the clocks agreed, although they may all have been wrong.
    pub true_until_us: u64,
    /// How exactly the log counts elapsed time.
    pub inexact_us: u64,
    /// Whether all clocks were set while a replica was starting. Such a replica has only its wall clock, so log time
    /// may jump when it leads.
    pub set_during_start: bool,
}

impl Clocks {
    /// A node that leads soon after a restart treats the last log entries as new. Log time then lags by their age,
    /// until the next leader corrects it.
    pub fn note_leaders(&mut self, engine: &Engine, started_us: u64, now_us: u64) {
        let is_fresh = started_us > 0 && now_us < started_us + FRESH_US;
        if is_fresh && engine.replicas().any(|replica| replica.group().leads()) {
            self.inexact_us = self.inexact_us.max(FRESH_US);
        }
    }
}

pub struct MachineClock {
    /// The clock's speed, in thousandths of real time.
    rate: u64,
    /// When the rate last changed, and the clock's reading at that time.
    since_us: u64,
    then_us: u64,
    /// How far the wall clock is off.
    pub wall_offset_ms: i64,
}

impl MachineClock {
    pub fn new() -> Self {
        Self { rate: TRUE_RATE, since_us: 0, then_us: 0, wall_offset_ms: 0 }
    }

    fn own_us(&self, now_us: u64) -> u64 {
        self.then_us + (now_us - self.since_us) * self.rate / TRUE_RATE
    }

    pub fn now(&self, now_us: u64) -> Moment {
        Moment::at(Duration::from_micros(self.own_us(now_us)))
    }

    pub fn wall(&self, now_us: u64) -> LogTime {
        LogTime((EPOCH_MS + (self.own_us(now_us) / 1000) as i64 + self.wall_offset_ms) as u64)
    }

    /// The real time in which this clock advances by `own_us`.
    pub fn takes_us(&self, own_us: u64) -> u64 {
        own_us * TRUE_RATE / self.rate
    }

    pub fn run_at(&mut self, now_us: u64, rate: u64) {
        (self.then_us, self.since_us, self.rate) = (self.own_us(now_us), now_us, rate);
    }
}

/// A stopped clock, for code that uses the time only for display.
pub fn standing() -> Clock {
    struct Standing;
    impl TimeSource for Standing {
        fn now(&self) -> Moment {
            Moment::default()
        }

        fn wall(&self) -> LogTime {
            LogTime(0)
        }
    }
    Clock::of(Arc::new(Standing))
}
