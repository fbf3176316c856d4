//! Pauses before a connection beside a server's first one is tried again, and what requests that wait for one are told.
//!
//! The first connection speaks for the server, and has its own times (`group`). The others may be refused while that one stands: by a
//! limit on connections, by an old server, by something before it that closes what it does not understand. Invariant: after
//! a connection that was never open, none of its kind is begun before the pause is over, which grows with every further one. Then
//! one is begun, however many clients wait, and the others when it is open.

use std::time::Duration;

use crate::frontend::Frontend;
use crate::frontend::routing::request::RequestKey;
use crate::net::Moment;
use crate::protocol::errors;
use crate::proxy::raft::LinkError;
use crate::proxy::redis::RedisShards;

/// When a kind of connection is tried again.
#[derive(Debug, Default)]
pub struct RetryPause {
    until: Moment,
    length: Duration,
    /// Why it is not there.
    reason: Option<String>,
    /// The connection that finds out whether that is so still.
    trial: Option<usize>,
}

impl RetryPause {
    /// A connection is begun. If the last one was refused, the others wait for what becomes of this.
    pub const fn begun(&mut self, key: usize) {
        if self.reason.is_some() {
            self.trial = Some(key);
        }
    }

    /// A connection is gone.
    pub fn lost(&mut self, key: usize) {
        self.trial = self.trial.filter(|trial| *trial != key);
    }
}

impl Frontend<RedisShards> {
    /// Whether a connection that is not a server's first one may be begun now.
    pub(in crate::proxy::redis) fn may_open(&self, server: usize, resp3: bool) -> bool {
        let pause = &self.backend.servers[server].pauses[usize::from(resp3)];
        self.now >= pause.until && pause.trial.is_none()
    }

    /// A connection that is not the server's first one was given up.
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

    /// One is open: the next may be begun at once. Only one that lasts ends the growth of the pauses.
    pub(in crate::proxy::redis) fn end_pause(&mut self, server: usize, resp3: bool) {
        let pause = &mut self.backend.servers[server].pauses[usize::from(resp3)];
        (pause.until, pause.reason, pause.trial) = (Moment::default(), None, None);
    }

    /// What a client reads whose request waited until its deadline.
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
