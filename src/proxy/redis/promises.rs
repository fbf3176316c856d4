//! What clients are promised of the servers: a version, what is kept when memory is full, RESP3.
//!
//! Each server is asked for its `INFO` with its first connection, and once a minute. Clients are told the least that all have ([`Behind`]).
//!
//! Nothing is translated between versions of the protocol. So `HELLO 3` is answered when every leader that can be reached has been seen to speak RESP3,
//! and refused in the words of a server that does not: libraries go on in RESP2 then. If such a server comes to lead later, the clients that need it are
//! disconnected, and ask again.

use std::sync::Arc;
use std::time::Duration;

use super::group::Server;
use super::link::AnswerTo;
use super::{NO_LINK, RedisShards};
use crate::frontend::{Behind, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, write_array};

/// How long is believed what a server says of itself.
const BELIEVED: Duration = Duration::from_secs(60);

/// Whether a server speaks RESP3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resp3 {
    /// Nobody asked since its first connection stands.
    Unknown,
    /// It does.
    Spoken,
    /// It does not, and said this.
    Refused(String),
}

/// What a server said of itself.
#[derive(Debug, Default)]
pub struct Facts {
    ask_at: Moment,
    said: Option<Behind>,
}

impl Server {
    /// Whether it may speak RESP3.
    pub const fn speaks_resp3(&self) -> bool {
        !matches!(self.resp3, Resp3::Refused(_))
    }
}

impl Frontend<RedisShards> {
    /// Asks a server again what it is like, if that is due.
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

    /// A server said what it is like.
    pub(super) fn take_facts(&mut self, key: usize, reply: &[u8]) {
        let server = self.backend.links[key].server;
        // Who may not ask learns nothing, and says nothing.
        let said = (reply[0] != b'-').then(|| Behind::of_info(reply));
        self.backend.servers[server].facts = Facts { ask_at: self.now + BELIEVED, said };
        self.tell_facts();
    }

    /// Publishes what all servers have, for the clients of all workers.
    pub(super) fn tell_facts(&self) {
        let said =
            self.backend.servers.iter().filter(|server| server.listed).filter_map(|server| server.facts.said.clone());
        let behind = said.reduce(Behind::and).unwrap_or_default();
        if self.server_state.behind.load().as_deref() != Some(&behind) {
            self.server_state.behind.store(Some(Arc::new(behind)));
        }
    }

    /// A server answered `HELLO 3` on this connection.
    pub(super) fn learn_resp3(&mut self, key: usize, resp3: Resp3) {
        self.backend.servers[self.backend.links[key].server].resp3 = resp3;
        // Among them are those that wait for this.
        self.resumable.append(&mut self.postponed);
    }

    /// Takes `HELLO`, which is answered as elsewhere (`None`) if it promises nothing that servers do not keep.
    pub(super) fn take_hello(&mut self, key: u32, args: Args<'_>) -> Option<Taken> {
        let client = &self.clients[key as usize];
        if args.len() == 1 || args.get(1) != b"3" || client.session.resp3() {
            return None;
        }
        let waits_since = client.waits_since.unwrap_or(self.now);
        let refusal = match self.is_resp3_spoken() {
            Some(Ok(())) => None,
            Some(Err(text)) => Some(text),
            None if self.now.since(waits_since) < self.settings.limits.request_deadline => {
                self.clients[key as usize].waits_since = Some(waits_since);
                return Some(self.postpone(key));
            }
            None => Some(errors::not_sent("no server could be asked whether it speaks RESP3")),
        };
        self.clients[key as usize].waits_since = None;
        refusal.map(|text| {
            self.stats.answered_here.add(1);
            self.error_here(key, &text);
            Taken::Yes
        })
    }

    /// Whether leaders are still being found for the first time, so that a group without one is no reason to go on without it.
    pub(super) fn is_beginning(&self) -> bool {
        self.now.since(self.backend.followed) < self.settings.limits.request_deadline
    }

    /// Whether all leaders that can be reached speak RESP3, or what one that does not says; none while that is being found out.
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
                // It refused the connection, or something before it did: in RESP2 it works.
                Resp3::Unknown => return Some(Err(errors::NO_PROTOCOL.to_owned())),
            }
        }
        (is_spoken && !is_asked).then_some(Ok(()))
    }

    /// Disconnects the clients that were promised RESP3 and need a server that does not speak it.
    pub(super) fn close_misled(&mut self) {
        for (key, id) in std::mem::take(&mut self.backend.misled) {
            if self.clients.get(key as usize).is_some_and(|client| client.id == id) {
                tracing::warn!(
                    client = id,
                    "client disconnected: it speaks RESP3, and a server that leads now does not"
                );
                self.close_client(key);
            }
        }
    }
}
