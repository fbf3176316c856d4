//! Presents the proxies as the nodes of a Redis Cluster.
//!
//! By default one proxy is the only master, because clients send commands such as `KEYS` to every master and add up the replies. With
//! `shared`, the slots balance requests across the proxies. Every proxy serves all keys, so a stale map is harmless and only a replica
//! port redirects clients. The slots are unrelated to the [slots of shards](crate::topology::Slot).
//!
//! Invariants: the map covers all slots; a node's ID depends only on its address, because clients follow it by both.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Mutex;

use super::masters::{ClusterClients, ClusterPresence, host_of, machine_for_client, replica_host, seniority, sort_key};
use crate::net::lock;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::script::Sha;
use crate::topology::SLOT_COUNT;
use crate::topology::compact::CompactSort;

/// This proxy's IP address in the last roster. It keeps the node ID of a wildcard address through an outage.
#[derive(Debug, Default)]
pub struct OwnMachine(Mutex<Option<IpAddr>>);

impl OwnMachine {
    /// This proxy's entry as it is now, which the roster may lack or lag behind.
    pub fn entry(
        &self,
        presence: &ClusterPresence,
        run_id: &str,
        is_draining: bool,
        local: IpAddr,
        roster: &[RosterEntry],
    ) -> RosterEntry {
        let mut known = lock(&self.0);
        let listed = roster.iter().find(|entry| entry.run_id == run_id);
        *known = listed.map(|entry| entry.from).or(*known);
        RosterEntry {
            run_id: run_id.to_owned(),
            from: known.unwrap_or(local),
            endpoint: presence.endpoint.clone(),
            sentinel_port: None,
            is_unready: is_draining || listed.is_some_and(|entry| entry.is_unready),
            ready_since_ms: listed.map_or(0, |entry| entry.ready_since_ms),
            hides_from_map: false,
            replica: presence.replica,
            is_draining,
        }
    }
}

/// A data port or a replica port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    pub id: String,
    /// The host at which the requesting client can reach it.
    pub host: String,
    pub port: u16,
}

impl ClusterNode {
    /// `agreed_host` is the same for all clients and proxies.
    fn new(agreed_host: &str, host: String, port: u16) -> Self {
        let id = Sha::of(format!("{agreed_host}:{port}").as_bytes()).hex();
        Self { id: String::from_utf8_lossy(&id).into_owned(), host, port }
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// The state of an address is that of the best proxy behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    Serving,
    Draining,
    Departed,
}

/// The proxies behind one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterShard {
    pub master: ClusterNode,
    pub replicas: Vec<ClusterNode>,
    pub presence: Presence,
    pub slots: Option<RangeInclusive<usize>>,
}

impl ClusterShard {
    /// `None` if the client cannot reach the proxy.
    fn of(entry: &RosterEntry, presence: Presence, own: &RosterEntry, local: IpAddr) -> Option<Self> {
        let endpoint = &entry.endpoint;
        let host = host_of(endpoint, machine_for_client(entry, own, local)?);
        let agreed_host = host_of(endpoint, entry.from);
        let is_on_loopback = entry.from == own.from && local.is_loopback();
        let replica = entry.replica.filter(|address| !address.ip().is_loopback() || is_on_loopback).map(|address| {
            let agreed_host = replica_host(&agreed_host, endpoint, address);
            ClusterNode::new(&agreed_host, replica_host(&host, endpoint, address), address.port())
        });
        let master = ClusterNode::new(&agreed_host, host, endpoint.port);
        Some(Self { master, replicas: Vec::from_iter(replica), presence, slots: None })
    }

    pub fn nodes(&self) -> impl Iterator<Item = &ClusterNode> {
        std::iter::once(&self.master).chain(&self.replicas)
    }
}

/// What one client is told.
#[derive(Debug)]
pub struct ClusterMap {
    shards: Vec<ClusterShard>,
    /// The position of the shard that lists this proxy.
    own: usize,
    /// This proxy's own nodes, and its slots.
    own_ports: ClusterShard,
}

impl ClusterMap {
    /// The map for a client that reached this proxy at `local`.
    pub fn new(
        presence: &ClusterPresence,
        own: &RosterEntry,
        local: IpAddr,
        live: &[RosterEntry],
        departed: &[RosterEntry],
    ) -> Self {
        let presence_of = |entry: &RosterEntry| if entry.is_draining { Presence::Draining } else { Presence::Serving };
        let is_own = |entry: &RosterEntry| entry.run_id == own.run_id;
        let mut entries = vec![(presence_of(own), own)];
        if presence.shares_map() && live.iter().any(is_own) {
            entries.extend(live.iter().filter(|entry| !is_own(entry)).map(|entry| (presence_of(entry), entry)));
            entries.extend(departed.iter().map(|entry| (Presence::Departed, entry)));
            entries.retain(|(_, entry)| is_own(entry) || !entry.hides_from_map);
        }
        let has_one_master = presence.clients == ClusterClients::Master;
        // Otherwise by address, so that a restarted proxy gets its slots back.
        let rank = |entry| has_one_master.then(|| seniority(entry));
        entries.compact_sort_by_key(|&(presence, entry)| (presence, rank(entry), sort_key(entry), entry.replica));
        let mut shards = Vec::new();
        let mut own_at = 0;
        for (presence, entry) in entries {
            let Some(shard) = ClusterShard::of(entry, presence, own, local) else { continue };
            let at = add(&mut shards, shard);
            if is_own(entry) {
                own_at = at;
            }
        }
        assign_slots(&mut shards, if has_one_master { 1 } else { SLOT_COUNT });
        let own_ports = shards[own_at].clone();
        if has_one_master {
            // Clients keep the replicas' addresses, and so find the next master if this one fails.
            let others = Vec::from_iter(shards.extract_if(1.., |shard| shard.presence != Presence::Departed));
            shards[0].replicas.extend(others.iter().flat_map(ClusterShard::nodes).cloned());
            own_at = 0;
        }
        Self { shards, own: own_at, own_ports }
    }

    pub fn shards(&self) -> &[ClusterShard] {
        &self.shards
    }

    /// The shards that have slots.
    pub fn serving(&self) -> impl Iterator<Item = (&ClusterShard, &RangeInclusive<usize>)> {
        self.shards.iter().filter_map(|shard| Some((shard, shard.slots.as_ref()?)))
    }

    /// The shard that lists this proxy, as its master or among its replicas.
    pub fn own(&self) -> &ClusterShard {
        &self.shards[self.own]
    }

    /// This proxy's data port and replica ports, and the slots for which it is the master.
    pub const fn own_ports(&self) -> &ClusterShard {
        &self.own_ports
    }
}

/// Returns its position. No address is listed twice.
fn add(shards: &mut Vec<ClusterShard>, mut shard: ClusterShard) -> usize {
    let position = |node: &ClusterNode| {
        shards.iter().position(|known| known.nodes().any(|it| it.port == node.port && it.host == node.host))
    };
    shard.replicas.retain(|replica| position(replica).is_none());
    let Some(at) = position(&shard.master) else {
        shards.push(shard);
        return shards.len() - 1;
    };
    if shards[at].presence == shard.presence {
        shards[at].replicas.append(&mut shard.replicas);
    }
    at
}

/// Draining proxies keep the slots only if no other serves.
fn assign_slots(shards: &mut [ClusterShard], masters_max: usize) {
    let best = shards[0].presence;
    assert_ne!(best, Presence::Departed, "this proxy is always listed");
    let count = shards.iter().take_while(|shard| shard.presence == best).count().min(masters_max);
    for (at, shard) in shards[..count].iter_mut().enumerate() {
        shard.slots = Some(at * SLOT_COUNT / count..=(at + 1) * SLOT_COUNT / count - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::process::masters::tests::roster;

    fn presence_of(own: &RosterEntry) -> ClusterPresence {
        ClusterPresence {
            clients: ClusterClients::Shared,
            endpoint: own.endpoint.clone(),
            ..ClusterPresence::default()
        }
    }

    /// The hosts that have slots, on which all proxies must agree.
    fn serving(live: &[RosterEntry], departed: &[RosterEntry]) -> Vec<String> {
        let maps =
            Vec::from_iter(live.iter().map(|own| ClusterMap::new(&presence_of(own), own, own.from, live, departed)));
        assert!(maps.iter().all(|map| map.shards() == maps[0].shards()));
        assert!(maps[0].serving().flat_map(|(_, slots)| slots.clone()).eq(0..SLOT_COUNT));
        maps[0].serving().map(|(shard, _)| shard.master.host.clone()).collect()
    }

    #[test]
    fn an_address_keeps_its_slots_while_a_proxy_behind_it_serves_or_no_other_does() {
        let mut live = roster(&["a 10.0.0.1 cache:1!", "b 10.0.0.2 cache:1!", "c 10.0.0.3 0.0.0.0:1"]);
        let departed = roster(&["d 10.0.0.4 0.0.0.0:1"]);
        live[0].is_draining = true;
        assert_eq!(serving(&live, &departed), ["10.0.0.3", "cache"]);
        live[1].is_draining = true;
        assert_eq!(serving(&live, &departed), ["10.0.0.3"]);
        live[2].is_draining = true;
        assert_eq!(serving(&live, &departed), ["10.0.0.3", "cache"]);
    }

    #[test]
    fn a_wildcard_address_keeps_its_id_for_all_clients_and_without_a_roster() {
        let live = roster(&["a 10.0.0.1 0.0.0.0:1"]);
        let presence = presence_of(&live[0]);
        let machine = OwnMachine::default();
        let id = |local: [u8; 4], live| {
            let own = machine.entry(&presence, "a", false, local.into(), live);
            ClusterMap::new(&presence, &own, local.into(), live, &[]).own().master.id.clone()
        };
        let first = id([10, 0, 0, 1], &[]);
        assert_eq!(id([127, 0, 0, 1], &live), first);
        assert_eq!(id([192, 168, 0, 1], &[]), first);
    }

    #[test]
    fn by_default_the_senior_proxy_has_all_slots_and_those_in_cluster_mode_are_its_replicas() {
        let mut live = roster(&["a 10.0.0.1 0.0.0.0:1", "b 10.0.0.2 0.0.0.0:1", "c 10.0.0.3 0.0.0.0:1"]);
        live[0].ready_since_ms = 30;
        live[1].ready_since_ms = 20;
        live[2].hides_from_map = true;
        for own in &live[..2] {
            let presence = ClusterPresence { clients: ClusterClients::Master, ..presence_of(own) };
            let map = ClusterMap::new(&presence, own, own.from, &live, &[]);
            let [only] = map.shards() else { panic!("{map:?}") };
            assert!(only.nodes().map(|node| &node.host[..]).eq(["10.0.0.2", "10.0.0.1"]));
            assert_eq!(only.slots, Some(0..=SLOT_COUNT - 1));
            assert_eq!(map.own_ports().slots.is_some(), own.run_id == "b");
        }
    }
}
