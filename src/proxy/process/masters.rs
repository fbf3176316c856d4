//! Which proxies a client sees, and at which addresses. Sentinel clients get one of them as their master, and cluster
//! clients get a [map](super::cluster_map) of all.
//!
//! The agreed master may be a hung proxy for 5 s, and answers may differ while a proxy cannot reach all nodes.

use std::net::{IpAddr, SocketAddr};

use crate::protocol::internal::roster::{ProxyEndpoint, RosterEntry};
use crate::topology::compact::CompactSort;

/// Which proxies are advertised to Redis Cluster clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClusterClients {
    /// The agreed master has all slots, and the other proxies appear as its replicas.
    Master,
    /// All proxies are masters, and share the slots.
    Shared,
    /// Only this proxy, which the others do not advertise.
    Alone,
    /// None: `CLUSTER` is an error, as on a plain Redis.
    #[default]
    Off,
}

/// Which proxy is named as the master to Sentinel clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum SentinelMaster {
    /// The proxy that has been ready longest
    #[default]
    Agreed,
    /// This proxy
    Own,
}

/// How a process presents itself to Redis Cluster clients.
#[derive(Clone, Debug, Default)]
pub struct ClusterPresence {
    pub clients: ClusterClients,
    /// This proxy's advertised address.
    pub endpoint: ProxyEndpoint,
    /// Whether `--cluster-clients` keeps it out of the roster below feature level 9, where the roster is also the slot map.
    pub is_withheld: bool,
    /// The address of `--replica-listen`.
    pub replica: Option<SocketAddr>,
    pub sentinel_master: SentinelMaster,
}

/// A proxy that no roster lists any more, and this proxy, as one node has listed them.
#[derive(Clone, Debug)]
pub struct Departure {
    pub gone: RosterEntry,
    pub own: RosterEntry,
}

/// A proxy, by its run ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master<'a> {
    pub id: &'a str,
    /// The host at which the requesting client can reach it.
    pub host: String,
    pub port: u16,
}

impl ClusterPresence {
    /// Whether `CLUSTER` works, and `INFO` and `HELLO` report cluster mode.
    pub fn is_enabled(&self) -> bool {
        self.clients != ClusterClients::Off
    }

    /// The server mode, as Redis names it.
    pub fn mode(&self) -> &'static str {
        if self.is_enabled() { "cluster" } else { "standalone" }
    }

    /// Whether this proxy and the others are in each other's slot maps.
    pub const fn shares_map(&self) -> bool {
        matches!(self.clients, ClusterClients::Master | ClusterClients::Shared)
    }

    /// The proxy that has left and this one, for a client that reached this one at `local`. `None` if it was never shown the other.
    pub fn switch(&self, Departure { gone, own }: &Departure, local: IpAddr) -> Option<[ProxyEndpoint; 2]> {
        let roster = [gone.clone(), own.clone()];
        let masters = self.masters(&own.run_id, local, &roster);
        let endpoint = |entry: &RosterEntry| {
            let master = masters.iter().find(|master| master.id == entry.run_id)?;
            Some(ProxyEndpoint { host: master.host.clone(), port: master.port, is_announced: true })
        };
        Some([endpoint(gone)?, endpoint(own)?])
    }

    /// The Sentinel master that all proxies name to a client that reached this one at `local`. `None` if this proxy names itself.
    pub fn agreed_master<'a>(
        &self,
        own: &'a str,
        local: IpAddr,
        roster: &'a [RosterEntry],
    ) -> Option<(Master<'a>, &'a RosterEntry)> {
        if self.sentinel_master == SentinelMaster::Own {
            return None;
        }
        let entry_of = |id: &str| roster.iter().find(|entry| entry.run_id == id);
        let masters = self.masters(own, local, roster);
        // Several entries can have one master's address, as during a restart.
        let master_of =
            |entry| masters.iter().find(|master| entry_of(master.id).is_some_and(|it| it.is_same_as(entry)));
        // A client of a standalone proxy may not work with one in cluster mode.
        let is_alike = |entry: &RosterEntry| entry_of(own).is_none_or(|me| me.hides_from_map == entry.hides_from_map);
        let ready = roster.iter().filter(|entry| !entry.is_unready && is_alike(entry));
        let candidates = ready.filter_map(|entry| Some((master_of(entry)?, entry)));
        let (master, entry) = candidates.min_by_key(|(_, entry)| (seniority(entry), sort_key(entry)))?;
        (master.id != own).then(|| (Master { id: &entry.run_id, ..master.clone() }, entry))
    }

    /// The masters for a client that reached this proxy, whose id is `own`, at the address `local`. This one is always among them.
    pub fn masters<'a>(&self, own: &'a str, local: IpAddr, roster: &'a [RosterEntry]) -> Vec<Master<'a>> {
        let mut masters: Vec<Master<'_>> = Vec::new();
        let mut add = |id: &'a str, endpoint: &ProxyEndpoint, machine: IpAddr| {
            let host = host_of(endpoint, machine);
            // Proxies behind one load balancer appear as one master.
            match masters.iter_mut().find(|master| master.host == host && master.port == endpoint.port) {
                Some(master) if id == own => master.id = own,
                Some(_) => {}
                None => masters.push(Master { id, host, port: endpoint.port }),
            }
        };
        match roster.iter().find(|entry| entry.run_id == own) {
            None => add(own, &self.endpoint, local),
            Some(me) => {
                // Sort by address, so that a restarted proxy keeps its slots.
                let mut roster: Vec<&RosterEntry> = roster.iter().collect();
                roster.compact_sort_by_key(|it| sort_key(it));
                for entry in roster {
                    if let Some(machine) = machine_for_client(entry, me, local) {
                        add(&entry.run_id, &entry.endpoint, machine);
                    }
                }
            }
        }

        masters
    }
}

/// Orders proxies by how long they have been ready, longest first. Below feature level 9, all that are ready rank alike.
pub(super) const fn seniority(entry: &RosterEntry) -> (bool, u64) {
    (entry.is_unready, entry.ready_since_ms)
}

/// A proxy's address, which is the same for all clients and survives a restart.
pub(super) fn sort_key(entry: &RosterEntry) -> (&str, Option<IpAddr>, u16) {
    (&entry.endpoint.host, is_anywhere(&entry.endpoint).then_some(entry.from), entry.endpoint.port)
}

/// The address of a proxy's machine, for a client that reached `own` at `local`. `None` if it cannot reach that proxy.
pub(super) fn machine_for_client(entry: &RosterEntry, own: &RosterEntry, local: IpAddr) -> Option<IpAddr> {
    let is_here = entry.from == own.from;
    let is_hidden = entry.endpoint.listening().is_some_and(|ip| ip.is_loopback());
    let is_visible = entry.run_id == own.run_id || !is_hidden || is_here && local.is_loopback();
    is_visible.then_some(if is_here { local } else { entry.from })
}

pub(super) fn host_of(endpoint: &ProxyEndpoint, machine: IpAddr) -> String {
    if is_anywhere(endpoint) { machine.to_string() } else { endpoint.host.clone() }
}

/// The host of a proxy's `--replica-listen`: that of its data port, unless it listens on another.
pub fn replica_host(master_host: &str, endpoint: &ProxyEndpoint, address: SocketAddr) -> String {
    let is_same_host = endpoint.is_announced || address.ip().is_unspecified();
    if is_same_host { master_host.to_owned() } else { address.ip().to_string() }
}

/// Whether it listens on all addresses of its machine.
fn is_anywhere(endpoint: &ProxyEndpoint) -> bool {
    endpoint.listening().is_some_and(|ip| ip.is_unspecified())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::proxy::process::cluster_map::ClusterMap;

    /// Of lines `id machine host:port`, with a `!` behind an address that is announced.
    pub fn roster(lines: &[&str]) -> Vec<RosterEntry> {
        let entry = |line: &&str| {
            let words: Vec<&str> = line.trim_end_matches('!').split([' ', ':']).collect();
            let (host, port) = (words[2].to_owned(), words[3].parse().unwrap());
            let endpoint = ProxyEndpoint { host, port, is_announced: line.ends_with('!') };
            RosterEntry {
                run_id: words[0].to_owned(),
                from: words[1].parse().unwrap(),
                endpoint,
                sentinel_port: None,
                is_unready: false,
                replica: None,
                is_draining: false,
                ready_since_ms: 0,
                hides_from_map: false,
            }
        };
        lines.iter().map(entry).collect()
    }

    /// What the first proxy tells a client that reached it at `local`.
    fn told(clients: ClusterClients, local: &str, lines: &[&str]) -> Vec<String> {
        let roster = roster(lines);
        let view = ClusterPresence { clients, endpoint: roster[0].endpoint.clone(), ..ClusterPresence::default() };
        let masters = view.masters(&roster[0].run_id, local.parse().unwrap(), &roster);
        let map = ClusterMap::new(&view, &roster[0], local.parse().unwrap(), &roster, &[]);
        assert!(masters.iter().map(|it| &it.host).eq(map.serving().map(|(shard, _)| &shard.master.host)));
        masters
            .iter()
            .zip(map.serving())
            .map(|(it, (_, slots))| format!("{} {}:{} {slots:?}", it.id, it.host, it.port))
            .collect()
    }

    #[test]
    fn proxies_are_named_where_the_client_can_reach_them() {
        let lines = ["b 10.0.0.2 0.0.0.0:1", "a 10.0.0.1 0.0.0.0:1", "c 10.0.0.3 cache.example:2!"];
        assert_eq!(
            told(ClusterClients::Shared, "192.168.0.2", &lines),
            ["a 10.0.0.1:1 0..=5460", "b 192.168.0.2:1 5461..=10921", "c cache.example:2 10922..=16383"]
        );
    }

    #[test]
    fn a_proxy_on_loopback_is_only_for_clients_of_its_machine() {
        let lines = ["a 10.0.0.1 0.0.0.0:1", "b 10.0.0.1 127.0.0.1:2", "c 10.0.0.2 127.0.0.1:3"];
        let near = ["a 127.0.0.1:1 0..=8191", "b 127.0.0.1:2 8192..=16383"];
        assert_eq!(told(ClusterClients::Shared, "127.0.0.1", &lines), near);
        assert_eq!(told(ClusterClients::Shared, "10.0.0.1", &lines), ["a 10.0.0.1:1 0..=16383"]);
        // Ports of containers, as their host has them.
        let mapped = ["a 172.17.0.2 127.0.0.1:1!", "b 172.17.0.3 127.0.0.1:2!"];
        assert_eq!(told(ClusterClients::Shared, "172.17.0.2", &mapped), near);
    }

    #[test]
    fn proxies_with_one_address_are_one_master() {
        let roster = roster(&["a 10.0.0.1 cache:1!", "b 10.0.0.2 cache:1!"]);
        let view = ClusterPresence {
            clients: ClusterClients::Shared,
            endpoint: roster[0].endpoint.clone(),
            ..ClusterPresence::default()
        };
        for own in ["a", "b", "not heard yet"] {
            let masters = view.masters(own, roster[0].from, &roster);
            assert_eq!(masters, [Master { id: own, host: "cache".to_owned(), port: 1 }]);
        }
    }

    /// The Sentinel master, on which all proxies must agree.
    fn agreed(roster: &[RosterEntry]) -> &str {
        let view = ClusterPresence::default();
        let mut answers = roster
            .iter()
            .map(|own| view.agreed_master(&own.run_id, own.from, roster).map_or(&own.run_id[..], |(it, _)| it.id));
        let first = answers.next().unwrap();
        assert!(answers.all(|answer| answer == first));
        first
    }

    #[test]
    fn the_master_is_the_proxy_that_has_been_ready_longest() {
        let mut three = roster(&["a 10.0.0.1 0.0.0.0:1", "b 10.0.0.2 0.0.0.0:1", "c 10.0.0.3 cache:2!"]);
        assert_eq!(agreed(&three), "a");
        for (entry, since_ms) in three.iter_mut().zip([30, 10, 20]) {
            entry.ready_since_ms = since_ms;
        }
        assert_eq!(agreed(&three), "b");
        three[1].is_unready = true;
        assert_eq!(agreed(&three), "c");
    }
}
