//! Tells Redis Cluster clients of a new proxy, and of this one's drain, if they have sent
//! `CLIENT MAINT_NOTIFICATIONS ON`.
//!
//! A proxy never sends `MOVED`, so redis-py would fetch the slot map only after an error. By then, all proxies that it
//! knows may be gone. An `SMIGRATED` push makes it fetch the map, and other clients ignore it.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::roster::{self, FRESH, WATCH_EVERY};
use crate::frontend::routing::cluster_map::ClusterMap;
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
    /// When this worker noticed the drain.
    draining_since: Option<Moment>,
    /// It is announced only once, because redis-py reconnects in response.
    has_announced_drain: bool,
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
            *self = Self { has_announced_drain: self.has_announced_drain, ..Self::default() };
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

/// The source for an arrival. A real one makes redis-py reconnect, and node-redis move its queued commands.
const UNKNOWN_SOURCE: &str = "0.0.0.0:0";

fn notification(number: u32, source: &str, target: &str, slots: &str) -> Vec<u8> {
    let mut message = Vec::new();
    let mut writer = ReplyWriter::new(&mut message, true);
    writer.array(3);
    writer.bulk(b"SMIGRATED");
    writer.integer(number.into());
    writer.array(1);
    writer.array(3);
    for field in [source, target, slots] {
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
        let is_leaving = self.env.process().is_draining() && !arrivals.has_announced_drain;
        if is_leaving || arrivals.asked.is_none_or(|at| now.since(at) >= WATCH_EVERY) {
            arrivals.asked = Some(now);
            roster::refresh(links, routing, now);
        }
        for number in arrivals.watch(roster::known(links, routing, now), now) {
            for id in self.backend.arrivals.listeners.clone() {
                let client = &self.clients[id];
                if client.session.resp3() && !client.session.is_subscriber() {
                    let own = self.env.server_state().cluster.masters("", client.local_ip(), &[]).remove(0);
                    self.push_in_order(
                        id,
                        &notification(number, UNKNOWN_SOURCE, &format!("{}:{}", own.host, own.port), "0"),
                        None,
                    );
                    self.env.stats().arrival_notifications.add(1);
                }
            }
        }
        // By then, the other proxies' cached rosters have expired.
        if is_leaving && now.since(*self.backend.arrivals.draining_since.get_or_insert(now)) >= FRESH * 2 {
            self.announce_drain();
        }
    }

    /// Also called just before the clients are closed, in case the drain had no delay.
    pub(super) fn announce_drain(&mut self) {
        if !self.backend.arrivals.has_announced_drain {
            for id in self.backend.arrivals.listeners.clone() {
                let Some(message) = self.drain_notification(id) else { continue };
                self.push_in_order(id, &message, None);
                self.env.stats().drain_notifications.add(1);
                self.backend.arrivals.has_announced_drain = true;
            }
        }
    }

    /// `None` while this proxy's address keeps its slots. go-redis acts only if the source is a node that it knows.
    fn drain_notification(&self, id: ClientId) -> Option<Vec<u8>> {
        let client = Some(&self.clients[id]).filter(|it| it.session.resp3() && !it.session.is_subscriber())?;
        let state = self.env.server_state();
        let live = roster::known(&self.backend.links, &self.backend.routing, self.env.now());
        let own = live.iter().find(|entry| entry.run_id == self.env.process().constant.run_id)?;
        let [before, after] = [false, true].map(|is_draining| {
            ClusterMap::new(&state.cluster, &RosterEntry { is_draining, ..own.clone() }, client.local_ip(), live, &[])
        });
        let slots = before.own().slots.as_ref().filter(|_| after.own().slots.is_none())?;
        let (target, _) = after.serving().find(|(_, range)| range.contains(slots.start()))?;
        let slots = format!("{}-{}", slots.start(), slots.end());
        // Clients ignore a number that they have seen at the arrival.
        Some(notification(number_of(own) ^ 1, &before.own().master.address(), &target.master.address(), &slots))
    }
}
