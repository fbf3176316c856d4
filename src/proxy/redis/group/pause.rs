//! Reconnect backoff for a server's secondary connections, and the errors for requests that wait for one.
//!
//! The primary connection determines the server's health, and has its own backoff (`group`). Secondary connections can fail while it is up:
//! because of a connection limit, an old server, or an intermediary that closes what it does not understand.
//!
//! Invariant: after a connection fails to open, no other of its kind is attempted until the backoff ends, and the backoff grows with each
//! failure. Then a single trial connection is attempted, however many clients wait. The others follow once it is open.

use std::time::Duration;

use crate::frontend::Frontend;
use crate::frontend::routing::request::RequestKey;
use crate::net::Moment;
use crate::protocol::errors;
use crate::proxy::raft::LinkError;
use crate::proxy::redis::RedisShards;

#[derive(Debug, Default)]
pub struct RetryPause {
    until: Moment,
    length: Duration,
    reason: Option<String>,
    /// The trial connection that checks whether it still fails.
    trial: Option<usize>,
}

impl RetryPause {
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
}

impl Frontend<RedisShards> {
    /// Whether a secondary connection may be opened now.
    pub(in crate::proxy::redis) fn may_open(&self, server: usize, resp3: bool) -> bool {
        let pause = &self.backend.servers[server].pauses[usize::from(resp3)];
        self.now >= pause.until && pause.trial.is_none()
    }

    /// Updates the backoff after a secondary connection was lost.
    pub(super) fn pause_after(&mut self, server: usize, resp3: bool, lasted: bool, reason: &LinkError) {
        if matches!(reason, LinkError::Moved) {
            return;
        }
        if lasted {
            self.backend.servers[server].pauses[usize::from(resp3)].length = Duration::ZERO;
            return;
        }
        let (times, told) = (&self.settings.health, reason.to_string());
        let rng = self.backend.rng.next();
        let it = &mut self.backend.servers[server];
        let pause = &mut it.pauses[usize::from(resp3)];
        pause.length = (pause.length * 2).clamp(times.backoff_min, times.backoff_max);
        pause.until = self.now + pause.length.mul_f64(1.0 - (rng % 256) as f64 / 1024.0);
        if pause.reason.as_ref() != Some(&told) {
            let what = if resp3 { "a connection that speaks RESP3" } else { "a further connection" };
            tracing::warn!(shard = %self.backend.shards[it.shard].config.name, server = it.addr, "{what} was refused: {told}");
            pause.reason = Some(told);
        }
    }

    /// Allows new attempts once a connection is open. The backoff length is reset only by a connection that lasts.
    pub(in crate::proxy::redis) fn end_pause(&mut self, server: usize, resp3: bool) {
        let pause = &mut self.backend.servers[server].pauses[usize::from(resp3)];
        (pause.until, pause.reason, pause.trial) = (Moment::default(), None, None);
    }

    /// The error text for a request that waited until its deadline.
    pub(in crate::proxy::redis) fn not_sent(&self, key: RequestKey) -> String {
        let request = &self.requests[key];
        let Some(leader) = self.backend.shards[request.shard.at()].leader else {
            let members = self.backend.shards[request.shard.at()].servers.iter();
            let troubles =
                members.filter_map(|server| self.trouble(*server, self.backend.servers[*server].trouble.as_ref()));
            return errors::not_sent(&troubles.collect::<Vec<_>>().join(", "));
        };
        let reason = self.backend.servers[leader].pauses[usize::from(request.resp3)].reason.as_ref();
        errors::not_sent(&self.trouble(leader, reason).unwrap_or_default())
    }

    fn trouble(&self, server: usize, reason: Option<&String>) -> Option<String> {
        reason.map(|reason| format!("{}: {reason}", self.backend.servers[server].addr))
    }
}
