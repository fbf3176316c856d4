//! Who answers at a server's address now, where that may be another one than before: a virtual IP, or a name that leads to whoever leads.
//!
//! A connection stays with the server that took it, and one that was demoted lives on. So while a group has no leader, and while the leader
//! does not answer, further connections are made to the address, one at a time and with growing pauses. One on which a leader answers takes
//! the place of the server's connections. Where a name has several addresses, each is tried in its turn.
//!
//! A server that was only slow answers everywhere at once. So where the same one may answer on a new connection, the old one gets a moment, and
//! if it stays silent it alone is replaced: clients' own go on.
//!
//! Invariant: a connection that takes requests for a leader has said itself that a leader is at its other end.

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

/// How long a connection to a server that leads no more may still bring answers, among them that a client waits there in vain.
const LAST_WORDS: Duration = Duration::from_millis(200);

/// How the address of a server is tried.
#[derive(Debug, Default)]
pub struct Address {
    /// The connection that finds out who answers, if one is out.
    scout: Option<usize>,
    /// When the next one may be.
    next: Moment,
    /// The pause before that.
    pause: Duration,
    /// Which of a name's addresses was tried last.
    tried: usize,
    /// The one to which the connections lead that take requests.
    turn: usize,
    /// Whether a leader has answered while the old connection is silent.
    has_answered: bool,
}

impl Address {
    /// The address to begin with for a connection of this kind.
    pub const fn turn(&self, usage: Use) -> usize {
        if matches!(usage, Use::Scout) { self.tried } else { self.turn }
    }

    /// A connection is gone.
    pub fn lost(&mut self, key: usize) {
        self.scout = self.scout.filter(|scout| *scout != key);
    }
}

impl Frontend<RedisShards> {
    /// Tries the address of a server, if that may bring a leader.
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

    /// Somebody said what it is on a connection that is not the server's first one. Returns whether it is that from now on.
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
                // It may have been demoted a moment ago; else its name leads to several servers.
                server.ask_at = self.now;
                server.address.turn = server.address.turn.wrapping_add(1);
                Err(LinkError::Socket("a replica answers at the address of the leader".to_owned()))
            }
            _ => Ok(false),
        }
    }

    /// Whether a leader that answers here is surely not the server to which the old connection leads.
    fn is_elsewhere(&self, key: usize) -> bool {
        let server = &self.backend.servers[self.backend.links[key].server];
        let [old, new] = [server.lanes[0], key].map(|link| self.backend.links.get(link)?.run.as_ref());
        // That one has said itself that it is a replica, or belongs to another run.
        !server.silent || old.is_some() && new.is_some() && old != new
    }

    /// The connection to a leader takes the place of the server's first one, and of all others if they lead elsewhere.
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
        // One that has been silent may only have to catch its breath: then it answers as soon as the new connection does.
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

    /// Puts nothing more on a connection, and closes it when all that it has is answered, or after this time.
    fn leave(&mut self, key: usize, patience: Duration) {
        let Some(link) = self.backend.links.get_mut(key) else { return };
        (link.leaving, link.leaves_by) = (true, Some(self.now + patience));
        if link.due.iter().all(|expected| !matches!(expected.due, AnswerTo::Request(_))) {
            self.give_up_link(key, &LinkError::Moved);
        }
    }

    /// The same for the own connection of a client, whose server leads no more.
    pub(in crate::proxy::redis) fn leave_own_link(&mut self, key: usize) {
        self.leave(key, LAST_WORDS);
    }
}
