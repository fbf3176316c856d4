//! Reconnect backoff for a server's secondary connections.
//!
//! The primary connection determines the server's health, and has its own backoff (`group`). Secondary connections can fail while it is up:
//! because of a connection limit, an old server, or an intermediary that closes what it does not understand.
//!
//! Invariant: after a connection fails to open, no other of its kind is attempted until the backoff ends, and the backoff grows with each
//! failure. Then a single trial connection is attempted, however many clients wait. The others follow once it is open.

use std::time::Duration;

use crate::net::Moment;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::Env;
use crate::random::Random;

#[derive(Debug, Default)]
pub struct Backoff {
    until: Moment,
    length: Duration,
    reason: Option<String>,
    /// The trial connection that checks whether it still fails.
    trial: Option<usize>,
}

impl Backoff {
    /// Records a connection attempt. After a failure it becomes the trial, and other attempts wait for its outcome.
    pub const fn begun(&mut self, key: usize) {
        if self.reason.is_some() {
            self.trial = Some(key);
        }
    }

    /// Records that a connection was closed.
    pub fn lost(&mut self, key: usize) {
        self.trial = self.trial.filter(|trial| *trial != key);
    }

    pub fn allows_attempt(&self, now: Moment) -> bool {
        now >= self.until && self.trial.is_none()
    }

    /// Allows new attempts once a connection is open. The backoff length is reset only by a connection that lasts.
    pub fn opened(&mut self) {
        (self.until, self.reason, self.trial) = (Moment::default(), None, None);
    }

    /// Updates the backoff after a connection was lost. Returns the reason if it is new, and so should be logged.
    pub fn failed(&mut self, lasted: bool, reason: &LinkError, rng: &mut Random, env: &Env) -> Option<&str> {
        if matches!(reason, LinkError::Moved) {
            return None;
        }
        if lasted {
            self.length = Duration::ZERO;
            return None;
        }
        let times = &env.settings().health;
        self.length = (self.length * 2).clamp(times.backoff_min, times.backoff_max);
        self.until = env.now() + jittered(self.length, rng);
        let previous = self.reason.replace(reason.to_string());
        self.reason().filter(|reason| previous.as_deref() != Some(*reason))
    }

    /// Why the last attempt failed, unless a connection has opened since.
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }
}

/// Shortens a delay by up to a quarter, so that workers do not retry together.
pub fn jittered(delay: Duration, rng: &mut Random) -> Duration {
    delay.mul_f64(1.0 - (rng.next() % 256) as f64 / 1024.0)
}
