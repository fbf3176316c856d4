//! Injectable time: all code that needs a clock is given one, so that a simulation can control time.
//!
//! Pure code takes `now` as an argument instead. The two kinds of time are never mixed. A [`Moment`] comes from the monotonic clock, and is
//! for timeouts and intervals. The wall clock may jump, so it is only used to propose log time, never for a decision.
//!
//! The monotonic clock includes the time for which the machine sleeps. Rust's `Instant` does not, so keys would outlive their expiries.
//! Pausing or migrating a virtual machine can still stop it.

use std::fmt;
use std::ops::{Add, Sub};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::topology::LogTime;

/// A reading of the monotonic clock: the time since the clock was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(Duration);

impl Moment {
    /// The instant this long after the clock was created.
    pub const fn at(since_start: Duration) -> Self {
        Self(since_start)
    }

    /// The time elapsed since `earlier`, or zero if that is later.
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Moment {
    type Output = Self;
    #[inline]
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }
}

impl Sub<Duration> for Moment {
    type Output = Self;
    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span))
    }
}

pub trait TimeSource: Send + Sync {
    /// The monotonic clock.
    fn now(&self) -> Moment;
    /// The wall clock.
    fn wall(&self) -> LogTime;
    /// The CPU time of the calling thread, if this source measures it.
    fn thread_time(&self) -> Option<Duration> {
        None
    }
}

#[derive(Clone)]
pub struct Clock(Arc<dyn TimeSource>);

impl Clock {
    pub fn system() -> Self {
        Self(Arc::new(System { start: time_since_boot() }))
    }

    pub fn of(source: Arc<dyn TimeSource>) -> Self {
        Self(source)
    }

    /// The monotonic clock.
    pub fn now(&self) -> Moment {
        self.0.now()
    }

    /// The wall clock, in milliseconds since the Unix epoch.
    pub fn wall(&self) -> LogTime {
        self.0.wall()
    }

    /// The CPU time of the calling thread. Reading it takes a system call.
    pub fn thread_time(&self) -> Option<Duration> {
        self.0.thread_time()
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

struct System {
    start: Duration,
}

/// On macOS, `CLOCK_MONOTONIC` includes sleep.
#[inline]
fn time_since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;
    read_clock(CLOCK).expect("every supported system has this clock")
}

#[inline]
fn read_clock(clock: libc::clockid_t) -> Option<Duration> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one `timespec` to the given memory.
    let status = unsafe { libc::clock_gettime(clock, &raw mut time) };
    (status == 0).then(|| Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

/// The CPU time of the calling thread, if the kernel reports it.
pub fn thread_time() -> Option<Duration> {
    read_clock(libc::CLOCK_THREAD_CPUTIME_ID).filter(|time| !time.is_zero())
}

impl TimeSource for System {
    fn thread_time(&self) -> Option<Duration> {
        thread_time()
    }

    fn now(&self) -> Moment {
        Moment(time_since_boot().saturating_sub(self.start))
    }

    #[allow(clippy::disallowed_methods, reason = "this is the seam")]
    fn wall(&self) -> LogTime {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        LogTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Time that passes only when a test advances it. It is not `cfg(test)`, because the tests of the program use it too.
#[derive(Debug, Default)]
pub struct ManualTime(Mutex<Duration>);

impl ManualTime {
    pub fn advance(&self, span: Duration) {
        *self.0.lock().expect("no panic") += span;
    }
}

impl TimeSource for ManualTime {
    fn now(&self) -> Moment {
        Moment(*self.0.lock().expect("no panic"))
    }

    fn wall(&self) -> LogTime {
        LogTime(0)
    }
}
