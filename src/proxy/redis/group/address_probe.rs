//! Probes an address whose server may have changed, such as a virtual IP or a DNS name that follows the leader.
//!
//! A connection stays with the server that accepted it, even after that server is demoted. So while a group has no leader, or the leader is
//! silent, the proxy opens probe connections to the address, one at a time and with backoff. A probe that reaches a leader replaces the
//! server's connections. If a name resolves to several addresses, they are tried in rotation. An address is also probed once after a
//! conflict of [run IDs](super::identity), and then any other server that answers there takes over.
//!
//! A server that was only slow resumes on all connections at once. So if the probe may have reached the same server, the old connection
//! gets a grace period. If it stays silent, only that connection is replaced, and dedicated connections continue.
//!
//! Invariant: a connection carries requests for the leader only after a leader has answered on that same connection.

use std::time::Duration;

use super::POLL_SOON;
use super::backoff::jittered;
use crate::net::Moment;
use crate::proxy::process::Env;
use crate::proxy::redis::link::Use;
use crate::random::Random;

#[derive(Debug, Default)]
pub struct AddressProbe {
    /// The current probe connection, if any.
    probe: Option<usize>,
    /// When the next probe may start.
    next: Moment,
    pause: Duration,
    /// Which of the resolved addresses was probed last.
    tried: usize,
    /// Which of the resolved addresses is used for requests.
    turn: usize,
    /// Whether a leader has answered while the old connection is silent.
    has_answered: bool,
    /// Whether the address may lead to another server by now.
    is_doubted: bool,
}

impl AddressProbe {
    /// The resolved address to try first for a connection of this kind.
    pub const fn turn(&self, usage: Use) -> usize {
        if matches!(usage, Use::Probe) { self.tried } else { self.turn }
    }

    /// Records that a connection was closed.
    pub fn lost(&mut self, key: usize) {
        if self.probe.take_if(|probe| *probe == key).is_some() {
            self.is_doubted = false;
        }
    }

    /// Asks for one probe, even if the server seems to be well.
    pub const fn doubt(&mut self) {
        self.is_doubted = true;
    }

    pub const fn is_doubted(&self) -> bool {
        self.is_doubted
    }

    /// Forgets earlier probes, because none is needed now.
    pub const fn reset(&mut self, now: Moment) {
        (self.pause, self.next, self.has_answered) = (Duration::ZERO, now, false);
    }

    /// If a probe is due, selects the next address and extends the backoff. The caller then opens the connection, and calls `begun`.
    pub fn advance_if_due(&mut self, rng: &mut Random, env: &Env) -> bool {
        let is_due = self.probe.is_none() && env.now() >= self.next;
        if is_due {
            self.pause = (self.pause * 2).clamp(POLL_SOON, env.settings().health.backoff_max);
            self.next = env.now() + jittered(self.pause, rng);
            self.tried = self.tried.wrapping_add(1);
        }
        is_due
    }

    pub const fn begun(&mut self, key: usize) {
        self.probe = Some(key);
    }

    /// Handles a probe that reached a leader. Returns whether it replaces the old connection, which otherwise gets its grace period.
    pub fn reached_leader(&mut self, is_elsewhere: bool, now: Moment) -> bool {
        let replaces = is_elsewhere || std::mem::replace(&mut self.has_answered, true);
        if replaces {
            (self.probe, self.turn) = (None, self.tried);
            self.is_doubted = false;
        } else {
            self.next = now + POLL_SOON;
        }
        replaces
    }

    /// Makes requests use the next resolved address.
    pub const fn rotate(&mut self) {
        self.turn = self.turn.wrapping_add(1);
    }
}
