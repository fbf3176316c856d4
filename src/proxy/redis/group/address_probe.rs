//! Probes an address whose server may have changed, such as a virtual IP or a DNS name that follows the leader.
//!
//! A connection stays with the server that accepted it, even after that server is demoted. So while a group has no leader, or the leader is
//! silent, the proxy opens probe connections to the address, one at a time and with backoff. A probe that reaches a leader replaces the
//! server's connections. If a name resolves to several addresses, they are tried in rotation.
//!
//! A server that was only slow resumes on all connections at once. So if the probe may have reached the same server, the old connection
//! gets a grace period. If it stays silent, only that connection is replaced, and dedicated connections continue.
//!
//! Invariant: a connection carries requests for the leader only after a leader has answered on that same connection.

use std::time::Duration;

use tracing::info;

use super::ASK_SOON;
use super::roles::ServerRole;
use crate::frontend::Frontend;
use crate::net::Moment;
use crate::proxy::raft::LinkError;
use crate::proxy::redis::link::{AnswerTo, Use};
use crate::proxy::redis::promises::Resp3;
use crate::proxy::redis::{NO_LINK, RedisShards};

/// The grace period for a former leader's last replies, including the errors that unblock its clients.
const LAST_WORDS: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub struct Address {
    /// The current probe connection, if any.
    scout: Option<usize>,
    /// When the next probe may start.
    next: Moment,
    pause: Duration,
    /// Which of the resolved addresses was probed last.
    tried: usize,
    /// Which of the resolved addresses is used for requests.
    turn: usize,
    /// Whether a leader has answered while the old connection is silent.
    has_answered: bool,
}

impl Address {
    /// The resolved address to try first for a connection of this kind.
    pub const fn turn(&self, usage: Use) -> usize {
        if matches!(usage, Use::Scout) { self.tried } else { self.turn }
    }

    /// Records that a connection was closed.
    pub fn lost(&mut self, key: usize) {
        self.scout = self.scout.filter(|scout| *scout != key);
    }
}

impl Frontend<RedisShards> {
    /// Probes a server's address, if that might find a leader.
    pub(super) fn scout(&mut self, at: usize) {
        let server = &self.backend.servers[at];
        let follows = matches!(server.role, Some((ServerRole::Replica { .. }, _)));
        let may_bring_one = match self.backend.shards[server.shard].leader {
            None => follows || server.silent,
            Some(leader) => server.silent && leader == at,
        };
        let now = self.now;
        let address = &mut self.backend.servers[at].address;
        if !may_bring_one {
            (address.pause, address.next, address.has_answered) = (Duration::ZERO, now, false);
        }
        if !may_bring_one || address.scout.is_some() || now < address.next {
            return;
        }
        address.pause = (address.pause * 2).clamp(ASK_SOON, self.settings.health.backoff_max);
        address.next = now + address.pause.mul_f64(1.0 - (self.backend.rng.next() % 256) as f64 / 1024.0);
        address.tried = address.tried.wrapping_add(1);
        let scout = self.open_link(at, Use::Scout, false);
        self.backend.servers[at].address.scout = Some(scout);
    }

    /// Handles a role reported on a secondary connection. Returns whether that connection becomes the primary one.
    pub(super) fn take_role_beside(&mut self, key: usize, role: Option<ServerRole>) -> Result<bool, LinkError> {
        let (at, usage) = (self.backend.links[key].server, self.backend.links[key].usage);
        let is_elsewhere = usage == Use::Scout && self.is_elsewhere(key);
        let server = &mut self.backend.servers[at];
        match (usage, role) {
            (Use::Scout, Some(ServerRole::Leader { .. })) => {
                if !is_elsewhere && !std::mem::replace(&mut server.address.has_answered, true) {
                    server.address.next = self.now + ASK_SOON;
                    return Err(LinkError::Moved);
                }
                self.lead_through(at, key, is_elsewhere);
                Ok(true)
            }
            (Use::Scout, _) => Err(LinkError::Moved),
            (_, Some(ServerRole::Replica { .. })) if matches!(server.role, Some((ServerRole::Leader { .. }, _))) => {
                // Either it was just demoted, or its name resolves to several servers.
                server.ask_at = self.now;
                server.address.turn = server.address.turn.wrapping_add(1);
                Err(LinkError::Socket("a replica answers at the address of the leader".to_owned()))
            }
            _ => Ok(false),
        }
    }

    /// Whether the leader on this connection is certainly not the server on the old connection.
    fn is_elsewhere(&self, key: usize) -> bool {
        let server = &self.backend.servers[self.backend.links[key].server];
        let [old, new] = [server.lanes[0], key].map(|link| self.backend.links.get(link)?.run.as_ref());
        // The old server has reported that it is a replica, or has another run ID.
        !server.silent || old.is_some() && new.is_some() && old != new
    }

    /// Makes a probe the server's primary connection, and closes all others if they go to a different server.
    fn lead_through(&mut self, at: usize, key: usize, is_elsewhere: bool) {
        let shard = self.backend.servers[at].shard;
        if self.backend.shards[shard].leader == Some(at) {
            self.shut(shard);
        }
        if is_elsewhere {
            self.close_own_links(Some(at));
        }
        self.backend.links[key].usage = Use::Shared;
        let server = &mut self.backend.servers[at];
        // A silent server may only have stalled, in which case it answers as soon as the new connection does.
        let patience = if server.silent { LAST_WORDS } else { self.settings.health.silence_max };
        info!(shard = %self.backend.shards[shard].config.name, server = server.addr, "a leader answers at this address on a new connection");
        (server.address.scout, server.address.turn) = (None, server.address.tried);
        server.resp3 = Resp3::Unknown;
        let second = if is_elsewhere { NO_LINK } else { server.lanes[1] };
        for lane in std::mem::replace(&mut server.lanes, [key, second]) {
            if lane != second {
                self.leave(lane, patience);
            }
        }
        self.recheck = true;
    }

    /// Drains a connection: closes it once its requests are answered, or after `patience`.
    fn leave(&mut self, key: usize, patience: Duration) {
        let Some(link) = self.backend.links.get_mut(key) else { return };
        (link.leaving, link.leaves_by) = (true, Some(self.now + patience));
        if link.due.iter().all(|expected| !matches!(expected.due, AnswerTo::Request(_))) {
            self.give_up_link(key, &LinkError::Moved);
        }
    }

    /// Drains a dedicated connection whose server lost leadership.
    pub(in crate::proxy::redis) fn leave_own_link(&mut self, key: usize) {
        self.leave(key, LAST_WORDS);
    }
}
