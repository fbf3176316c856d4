//! Detects dead connections: those that receive nothing although neither side has closed them.
//!
//! A server's primary connection is polled with `ROLE` continuously (`group`). The RESP3 connection is sent a `PING` when idle. If the
//! server answers on the primary connection but not on this one, this one is dead and is closed. Dedicated connections cannot be polled
//! while their clients are blocked, so they rely on TCP keepalive.

use std::time::Duration;

use crate::frontend::Frontend;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::net::Moment;
use crate::protocol::deadlines;
use crate::protocol::resp::request::write_array;
use crate::proxy::raft::LinkError;
use crate::proxy::redis::RedisShards;
use crate::proxy::redis::link::{AnswerTo, Link, Stage, Use};

/// A connection is closed if it receives nothing for this long while a reply is outstanding.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A connection that is idle for this long is sent a `PING`.
const QUIET: Duration = Duration::from_secs(1);
/// How long `INFO` waits for servers to count their keys. It is short because many clients send `INFO` on connect.
const COUNTED_WITHIN: Duration = Duration::from_millis(200);

impl Frontend<RedisShards> {
    pub(super) fn give_up_stuck(&mut self) {
        let stuck = self.backend.links.iter().filter(|(_, link)| self.is_stuck(link)).map(|(key, _)| key);
        for key in stuck.collect::<Vec<_>>() {
            self.give_up_link(key, &LinkError::Silent);
        }
    }

    fn is_stuck(&self, link: &Link) -> bool {
        let connect_max = self.settings.health.connect_max;
        match link.stage {
            Stage::Closed => false,
            _ if link.leaves_by.is_some_and(|by| self.now >= by) => true,
            Stage::Opening | Stage::Greeting => self.now.since(link.began) >= connect_max,
            // A client may block on a dedicated connection for days.
            Stage::Open if matches!(link.usage, Use::Own(_)) => false,
            Stage::Open => !link.due.is_empty() && self.now.since(link.heard) >= SILENCE_MAX && self.is_overdue(link),
        }
    }

    /// Whether a connection has received nothing since `asked`, for longer than its outstanding bytes can explain.
    pub(super) fn is_silent(&self, link: &Link, asked: Moment) -> bool {
        let (quiet, silence_max) = (self.now.since(asked.max(link.heard)), self.settings.health.silence_max);
        quiet >= silence_max && quiet >= silence_max + deadlines::for_bytes(self.unanswered_bytes(link))
    }

    fn unanswered_bytes(&self, link: &Link) -> usize {
        let due = link
            .due
            .iter()
            .filter_map(|e| if let AnswerTo::Request(id) = e.due { self.requests.find(id) } else { None });
        due.map(|request| self.requests[request].body().len()).sum()
    }

    fn is_overdue(&self, link: &Link) -> bool {
        link.due.iter().any(|e| matches!(e.due, AnswerTo::Role(asked) if self.now.since(asked) >= SILENCE_MAX))
    }

    /// Gives a request's parts a short deadline, and does not wait for unresponsive servers at all.
    pub(in crate::proxy::redis) fn hurry_parts(&mut self, whole: RequestKey) {
        let Answer::Scatter(scatter) = &self.requests[whole].answer else { return };
        for part in scatter.parts.clone() {
            let leader = self.backend.shards[self.requests[part].shard.at()].leader;
            let is_silent = leader.is_none_or(|leader| self.backend.servers[leader].silent);
            self.requests[part].deadline = if is_silent { self.now } else { self.now + COUNTED_WITHIN };
        }
    }

    /// Checks that a server's RESP3 connection is alive.
    pub(super) fn probe_second(&mut self, server: usize) {
        let [first, second] = self.backend.servers[server].lanes;
        let (Some(first), Some(link)) = (self.backend.links.get(first), self.backend.links.get(second)) else { return };
        if link.stage != Stage::Open {
            return;
        }
        let asked = link.due.iter().find_map(|e| if let AnswerTo::Alive(asked) = e.due { Some(asked) } else { None });
        let patience = self.settings.health.silence_max;
        match asked {
            None if self.now.since(link.heard) >= QUIET => {
                let (mut request, now) = (Vec::new(), self.now);
                write_array(&mut request, std::iter::once(&b"PING"[..]));
                self.backend.links[second].put(&request, AnswerTo::Alive(now), 1);
                self.mark_link(second);
            }
            Some(asked) => {
                let is_quiet = self.now.since(asked.max(link.heard)) >= patience;
                if is_quiet && first.heard.since(asked) >= patience / 2 {
                    self.give_up_link(second, &LinkError::Silent);
                }
            }
            None => {}
        }
    }
}
