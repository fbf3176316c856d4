//! The server capabilities that the proxy advertises to clients: version, eviction policy and RESP3.
//!
//! Each server is sent `INFO` on its first connection, and then once a minute. Clients see what all servers have in common ([`Behind`]).
//!
//! The proxy does not translate between protocol versions. `HELLO 3` therefore succeeds once every reachable leader is known to support
//! RESP3. Otherwise it fails with that server's error, and client libraries fall back to RESP2. If such a server becomes a leader later,
//! the RESP3 clients that need it are disconnected, and negotiate again.

use std::sync::Arc;
use std::time::Duration;

use super::group::Server;
use super::link::AnswerTo;
use super::{NO_LINK, RedisShards};
use crate::frontend::{Behind, ClientId, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, write_array};

/// How long a server's `INFO` is cached.
const BELIEVED: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resp3 {
    /// Not checked since its primary connection was opened.
    Unknown,
    Spoken,
    /// It rejected `HELLO 3` with this error.
    Refused(String),
}

/// A server's cached `INFO`.
#[derive(Debug, Default)]
pub struct Facts {
    ask_at: Moment,
    said: Option<Behind>,
}

impl Server {
    /// Whether it may support RESP3.
    pub const fn speaks_resp3(&self) -> bool {
        !matches!(self.resp3, Resp3::Refused(_))
    }
}

impl Frontend<RedisShards> {
    /// Sends a server `INFO` again, if that is due.
    pub(super) fn ask_for_facts(&mut self, server: usize, link: usize) {
        let it = &mut self.backend.servers[server];
        if it.sentinel || self.now < it.facts.ask_at {
            return;
        }
        it.facts.ask_at = self.now + BELIEVED;
        let mut request = Vec::new();
        write_array(&mut request, std::iter::once(&b"INFO"[..]));
        self.backend.links[link].put(&request, AnswerTo::Identity, 1);
        self.mark_link(link);
    }

    pub(super) fn take_facts(&mut self, key: usize, reply: &[u8]) {
        let server = self.backend.links[key].server;
        // If `INFO` is denied, the server is left out of what clients see.
        let said = (reply[0] != b'-').then(|| Behind::of_info(reply));
        self.backend.servers[server].facts = Facts { ask_at: self.now + BELIEVED, said };
        self.tell_facts();
    }

    /// Publishes what all servers have in common, for the clients of all workers.
    pub(super) fn tell_facts(&self) {
        let said =
            self.backend.servers.iter().filter(|server| server.listed).filter_map(|server| server.facts.said.clone());
        let behind = said.reduce(Behind::and).unwrap_or_default();
        if self.server_state.behind.load().as_deref() != Some(&behind) {
            self.server_state.behind.store(Some(Arc::new(behind)));
        }
    }

    /// Records a server's reply to `HELLO 3` on this connection.
    pub(super) fn learn_resp3(&mut self, key: usize, resp3: Resp3) {
        self.backend.servers[self.backend.links[key].server].resp3 = resp3;
        // These include the clients that wait for this result.
        self.clients.wake_postponed();
    }

    /// Accepts `HELLO`. Returns `None`, leaving it to the frontend, if the servers support what it asks for.
    pub(super) fn take_hello(&mut self, id: ClientId, args: Args<'_>) -> Option<Taken> {
        let client = &self.clients[id];
        if args.len() == 1 || args.get(1) != b"3" || client.session.resp3() {
            return None;
        }
        let waits_since = client.waits_since.unwrap_or(self.now);
        let refusal = match self.is_resp3_spoken() {
            Some(Ok(())) => None,
            Some(Err(text)) => Some(text),
            None if self.now.since(waits_since) < self.settings.limits.request_deadline => {
                self.clients[id].waits_since = Some(waits_since);
                return Some(self.clients.postpone(id));
            }
            None => Some(errors::not_sent("no server could be asked whether it speaks RESP3")),
        };
        self.clients[id].waits_since = None;
        refusal.map(|text| {
            self.stats.answered_here.add(1);
            self.reject(id, &text)
        })
    }

    /// Whether initial leader discovery is still running, so that a group without a leader must not be skipped yet.
    pub(super) fn is_beginning(&self) -> bool {
        self.now.since(self.backend.followed) < self.settings.limits.request_deadline
    }

    /// Whether all reachable leaders support RESP3, or the error of one that does not. `None` while that is still unknown.
    fn is_resp3_spoken(&mut self) -> Option<Result<(), String>> {
        let (mut is_spoken, mut is_asked) = (false, false);
        for shard in self.backend.order.clone() {
            let Some(leader) =
                self.backend.shards[shard].leader.filter(|leader| self.lane_of(*leader, false).is_some())
            else {
                is_asked |= self.is_beginning();
                continue;
            };
            match &self.backend.servers[leader].resp3 {
                Resp3::Spoken => is_spoken = true,
                Resp3::Refused(text) => return Some(Err(text.clone())),
                Resp3::Unknown if self.backend.servers[leader].lanes[1] != NO_LINK => is_asked = true,
                Resp3::Unknown if self.may_open(leader, true) => {
                    self.open_lane(leader, true);
                    is_asked = true;
                }
                // The server or an intermediary refused the RESP3 connection, but RESP2 works.
                Resp3::Unknown => return Some(Err(errors::NO_PROTOCOL.to_owned())),
            }
        }
        (is_spoken && !is_asked).then_some(Ok(()))
    }

    /// Disconnects the RESP3 clients that need a server without RESP3 support.
    pub(super) fn close_resp3_clients(&mut self) {
        for client in std::mem::take(&mut self.backend.unserved_resp3) {
            if self.clients.find(client).is_some() {
                tracing::warn!(
                    client = client.serial,
                    "client disconnected: it uses RESP3, which a new leader does not support"
                );
                self.close_client(client.id);
            }
        }
    }
}
