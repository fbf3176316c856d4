//! Tells Redis Cluster clients of a new proxy, if they have sent `CLIENT MAINT_NOTIFICATIONS ON`.
//!
//! A proxy never sends `MOVED`, so redis-py would fetch the slot map only after an error. By then, all proxies that it
//! knows may be gone. An `SMIGRATED` push makes it fetch the map, and other clients ignore it.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::roster::{self, WATCH_EVERY};
use crate::frontend::{ClientId, Frontend};
use crate::net::Moment;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::raft::RaftShards;

/// Notices the proxies that join, while any client of this worker wants to know.
#[derive(Debug, Default)]
pub struct Arrivals {
    listeners: BTreeSet<ClientId>,
    asked: Option<Moment>,
    /// The numbers of the proxies in the last roster.
    listed: BTreeSet<u32>,
    /// The new ones, with the time of their first appearance.
    unannounced: Vec<(Moment, u32)>,
}

impl Arrivals {
    /// Notes a client's `CLIENT MAINT_NOTIFICATIONS`.
    pub fn configure(&mut self, client: ClientId, args: Args<'_>) {
        if args.is(2, "on") {
            self.listeners.insert(client);
        } else if args.is(2, "off") {
            self.forget(client);
        }
    }

    pub fn forget(&mut self, client: ClientId) {
        if self.listeners.remove(&client) && self.listeners.is_empty() {
            *self = Self::default();
        }
    }

    /// Returns the numbers of the new proxies that all others list by now.
    fn watch(&mut self, roster: &[RosterEntry], now: Moment) -> Vec<u32> {
        if !roster.is_empty() {
            let before = std::mem::replace(&mut self.listed, roster.iter().map(number_of).collect());
            if !before.is_empty() {
                self.unannounced.extend(self.listed.difference(&before).map(|number| (now, *number)));
            }
        }
        self.unannounced.extract_if(.., |(at, _)| now.since(*at) >= WATCH_EVERY).map(|(_, number)| number).collect()
    }
}

/// The same 31 bits on all proxies, so that a client fetches the map only once.
fn number_of(entry: &RosterEntry) -> u32 {
    (xxh3_64(entry.run_id.as_bytes()) >> 33) as u32
}

/// The source is unknown on purpose: a real one makes redis-py reconnect, and node-redis move its queued commands.
fn notification(number: u32, own_address: &str) -> Vec<u8> {
    let mut message = Vec::new();
    let mut writer = ReplyWriter::new(&mut message, true);
    writer.array(3);
    writer.bulk(b"SMIGRATED");
    writer.integer(number.into());
    writer.array(1);
    writer.array(3);
    for field in ["0.0.0.0:0", own_address, "0"] {
        writer.bulk(field.as_bytes());
    }
    message
}

impl Frontend<RaftShards> {
    pub(in crate::proxy::raft) fn announce_arrivals(&mut self) {
        let RaftShards { arrivals, links, routing, .. } = &mut self.backend;
        if arrivals.listeners.is_empty() || self.env.server_state().cluster.shared_endpoint().is_none() {
            return;
        }
        let now = self.env.now();
        if arrivals.asked.is_none_or(|at| now.since(at) >= WATCH_EVERY) {
            arrivals.asked = Some(now);
            roster::refresh(links, routing, now);
        }
        for number in arrivals.watch(roster::known(links, routing, now), now) {
            for id in self.backend.arrivals.listeners.clone() {
                let client = &self.clients[id];
                if client.session.resp3() && !client.session.is_subscriber() {
                    let own = self.env.server_state().cluster.masters("", client.local_ip(), &[]).remove(0);
                    self.push_in_order(id, &notification(number, &format!("{}:{}", own.host, own.port)), None);
                    self.env.stats().arrival_notifications.add(1);
                }
            }
        }
    }
}
