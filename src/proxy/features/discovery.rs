//! Tells Redis Cluster clients of a new proxy, and of this one's drain, if they have sent
//! `CLIENT MAINT_NOTIFICATIONS ON`.
//!
//! A data port never sends `MOVED`, so redis-py would fetch the slot map only after an error. By then, all proxies that it
//! knows may be gone. An `SMIGRATED` push makes it fetch the map, and other clients ignore it.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::net::Moment;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::forward::Router;
use crate::proxy::leaders::{Departures, FRESH, Nodes, WATCH_EVERY, roster};
use crate::proxy::process::{ClientId, ClusterMap, Departure};

/// Notices the proxies that join or leave, while any client of this worker wants to know.
#[derive(Debug, Default)]
pub struct Discovery {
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
    /// Present while clients listen for proxies that leave.
    departures: Option<Departures>,
}

impl Discovery {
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
            *self = Self {
                has_announced_drain: self.has_announced_drain,
                departures: self.departures.take(),
                ..Self::default()
            };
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

    pub fn tick(&mut self, router: &mut Router) {
        let Nodes { links, routing, .. } = &mut router.backend.nodes;
        let core = &mut router.core;
        if self.listeners.is_empty() || !core.env.server_state().cluster.shares_map() {
            return;
        }
        let now = core.env.now();
        let is_leaving = core.env.process().is_draining() && !self.has_announced_drain;
        if is_leaving || self.asked.is_none_or(|at| now.since(at) >= WATCH_EVERY) {
            self.asked = Some(now);
            roster::refresh(links, routing, now);
        }
        for number in self.watch(roster::known(links, routing, now), now) {
            for id in self.listeners.clone() {
                let client = &core.clients[id];
                if client.session.resp3() && !client.session.is_subscriber() {
                    let own = core.env.server_state().cluster.masters("", client.local_ip(), &[]).remove(0);
                    let moves = [(format!("{}:{}", own.host, own.port), "0".to_owned())];
                    core.push_in_order(id, &notification(number, UNKNOWN_SOURCE, &moves), None);
                    core.env.stats().arrival_notifications.add(1);
                }
            }
        }
        // By then, the other proxies' cached rosters have expired.
        if is_leaving && now.since(*self.draining_since.get_or_insert(now)) >= FRESH * 2 {
            self.announce_drain(router);
        }
    }

    /// Also called just before the clients are closed, in case the drain had no delay.
    pub fn announce_drain(&mut self, router: &mut Router) {
        if !self.has_announced_drain {
            for id in self.listeners.clone() {
                let Some(message) = drain_notification(router, id) else { continue };
                router.core.push_in_order(id, &message, None);
                router.core.env.stats().drain_notifications.add(1);
                self.has_announced_drain = true;
            }
        }
    }

    /// The proxies that have left since the last call. They are watched only while that `is_wanted`.
    pub fn departed_proxies(&mut self, router: &mut Router, is_wanted: bool) -> Vec<Departure> {
        if !is_wanted {
            self.departures = None;
            return Vec::new();
        }
        let process = router.core.env.process();
        let is_ready = process.not_ready().is_none();
        let departures = self.departures.get_or_insert_default();
        let gone = departures.watch(
            &process.constant.run_id,
            is_ready,
            &mut router.backend.nodes.links,
            router.core.env.now(),
        );
        if departures.has_asked_at(router.core.env.now()) {
            router.backend.with_nodes(&mut router.core, |nodes, cx| nodes.align_heartbeats(cx));
        }
        gone
    }
}

/// The same 31 bits on all proxies, so that a client fetches the map only once.
fn number_of(entry: &RosterEntry) -> u32 {
    (xxh3_64(entry.run_id.as_bytes()) >> 33) as u32
}

/// The source for an arrival. A real one makes redis-py reconnect, and node-redis move its queued commands.
const UNKNOWN_SOURCE: &str = "0.0.0.0:0";

/// Of each so many slots, one goes to the last target of a drain.
const BLOCK_SLOTS: usize = 128;

/// `moves` has each target's address and slots.
fn notification(number: u32, source: &str, moves: &[(String, String)]) -> Vec<u8> {
    let mut message = Vec::new();
    let mut writer = ReplyWriter::new(&mut message, true);
    writer.array(3);
    writer.bulk(b"SMIGRATED");
    writer.integer(number.into());
    writer.array(moves.len());
    for (target, slots) in moves {
        writer.array(3);
        for field in [source, target, slots] {
            writer.bulk(field.as_bytes());
        }
    }
    message
}

/// The slots that a drain gives to each target, whose ranges cover all slots.
///
/// node-redis does not fetch the map, and its copy may be of any age, so the drain has to name every slot. It applies the targets in
/// order, and fails at one that it knows but whose slots have all gone to earlier ones. So the last target also gets a few slots from all
/// over the map, which each of the others keeps until then. They differ from one drain to the next.
fn slots_of_targets(ranges: &[RangeInclusive<usize>], number: u32) -> Vec<String> {
    let Some((last, others)) = ranges.split_last() else { return Vec::new() };
    let offset = |block: usize| xxh3_64_with_seed(&block.to_le_bytes(), number.into()) as usize % BLOCK_SLOTS;
    let mut of_last = String::new();
    let mut lists = Vec::new();
    for range in others {
        let mut list = String::new();
        let mut first = *range.start();
        for block in first / BLOCK_SLOTS..=range.end() / BLOCK_SLOTS {
            let spared = block * BLOCK_SLOTS + offset(block);
            if first < spared && spared < *range.end() {
                list += &format!("{first}-{},", spared - 1);
                of_last += &format!("{spared},");
                first = spared + 1;
            }
        }
        lists.push(format!("{list}{first}-{}", range.end()));
    }
    lists.push(format!("{of_last}{}-{}", last.start(), last.end()));
    lists
}

/// `None` unless this proxy's address loses slots. go-redis acts only if the source is a node that it knows.
fn drain_notification(router: &Router, id: ClientId) -> Option<Vec<u8>> {
    let client = Some(&router.core.clients[id]).filter(|it| it.session.resp3() && !it.session.is_subscriber())?;
    let state = router.core.env.server_state();
    let live = roster::known(&router.backend.nodes.links, &router.backend.nodes.routing, router.core.env.now());
    let own = live.iter().find(|entry| entry.run_id == router.core.env.process().constant.run_id)?;
    let map_with = |is_draining| {
        let own = RosterEntry { is_draining, is_unready: is_draining, ..own.clone() };
        ClusterMap::new(&state.cluster, &own, client.local_ip(), live, &[])
    };
    let map = map_with(true);
    if map.own_ports().slots.is_some() || map_with(false).own_ports().slots.is_none() {
        return None;
    }
    // Clients ignore a number that they have seen at the arrival.
    let number = number_of(own) ^ 1;
    let ranges = Vec::from_iter(map.serving().map(|(_, slots)| slots.clone()));
    let targets = map.serving().map(|(shard, _)| shard.master.address());
    let moves = Vec::from_iter(targets.zip(slots_of_targets(&ranges, number)));
    Some(notification(number, &map.own_ports().master.address(), &moves))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use crate::topology::SLOT_COUNT;

    fn ranges(count: usize) -> Vec<RangeInclusive<usize>> {
        (0..count).map(|at| at * SLOT_COUNT / count..=(at + 1) * SLOT_COUNT / count - 1).collect()
    }

    #[test]
    fn a_client_that_only_applies_notices_follows_a_rolling_update() {
        let mut random = Random::new(1);
        for count in [1, 2, 2, 2, 3, 3, 5, 20] {
            let mut proxies = Vec::from_iter(0..count);
            let mut owners =
                Vec::from_iter(ranges(count).into_iter().zip(0..).flat_map(|(slots, at)| slots.map(move |_| at)));
            for leaving in 0..count {
                let new = count + leaving;
                proxies.insert(random.below(count + 1), new);
                proxies.retain(|proxy| *proxy != leaving);
                let mut named = 0;
                for (target, slots) in proxies.iter().zip(slots_of_targets(&ranges(count), random.next() as u32)) {
                    assert!(*target == new || owners.contains(target), "proxy {target} of {count} has lost all slots");
                    for part in slots.split(',') {
                        let (first, last) = part.split_once('-').unwrap_or((part, part));
                        let moved = &mut owners[first.parse::<usize>().unwrap()..=last.parse().unwrap()];
                        moved.fill(*target);
                        named += moved.len();
                    }
                }
                assert_eq!(named, SLOT_COUNT);
                assert!(!owners.contains(&leaving));
            }
        }
    }
}
