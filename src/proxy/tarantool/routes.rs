//! Where calls go at present: an immutable view of the file and of the servers' roles, and the table that derives it.

use std::collections::BTreeMap;
use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;

use super::address_check::AddressCheck;
use super::history::ServerHistory;
use super::metrics::GroupLatencies;
use super::roles::{Heartbeat, Role, decide, why_leaderless};
use crate::net::Moment;
use crate::protocol::tarantool::features::Features;
use crate::protocol::tarantool::info::ServerInfo;
use crate::topology::config::{CallRoute, GroupKind, SlotRun, TarantoolConfig};
use crate::topology::{GroupConfig, GroupsConfig, HostPort, ShardName, Slot};

/// It stands for an address as long as that stays in the file and leads to the same server, and is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServerId(pub u64);

#[derive(Clone, Debug)]
pub struct Routes {
    pub table: Arc<TarantoolConfig>,
    pub slots: Vec<SlotRun>,
    /// In the order of the file.
    pub groups: Vec<GroupRoutes>,
    pub servers: BTreeMap<ServerId, ServerRoute>,
    pub leader_changes: u64,
    /// What a client needs to use every route: a link to each leader, and to one replica of each group.
    pub links_per_client: usize,
}

#[derive(Clone, Debug)]
pub struct GroupRoutes {
    pub name: ShardName,
    /// Or why there is none.
    pub leader: Result<ServerId, String>,
    pub replicas: Vec<ServerId>,
    pub latencies: Arc<GroupLatencies>,
    /// The most recent leader, and the time of its last heartbeat as leader.
    last_leader: Option<ServerInfo>,
    leader_seen: Moment,
    /// The servers of other replica sets that have been logged.
    foreign: Vec<ServerId>,
}

impl GroupRoutes {
    pub fn uses(&self, server: ServerId) -> bool {
        self.leader == Ok(server) || self.replicas.contains(&server)
    }
}

#[derive(Clone, Debug)]
pub struct ServerRoute {
    pub address: HostPort,
    /// An index into [`Routes::groups`].
    pub group: usize,
    pub heartbeat: Heartbeat,
    /// The open links of all clients.
    pub links: Gauge,
    /// Those that it last reported.
    pub features: Option<Features>,
    pub check: AddressCheck,
    history: ServerHistory,
}

impl Routes {
    pub fn group_of_slot(&self, slot: Slot) -> &GroupRoutes {
        let run = self.slots.partition_point(|run| run.last < slot.number());
        &self.groups[self.slots[run].shard]
    }

    pub fn group_of_server(&self, server: ServerId) -> Option<&GroupRoutes> {
        self.servers.get(&server).map(|server| &self.groups[server.group])
    }

    pub fn groups_with_slots(&self) -> impl Iterator<Item = &GroupRoutes> + Clone {
        self.slots.iter().map(|run| &self.groups[run.shard])
    }

    /// Whether links to a server stay open. Silence alone may be a long procedure.
    pub fn keeps_links(&self, id: ServerId) -> bool {
        let Some(server) = self.servers.get(&id) else { return false };
        let group = &self.groups[server.group];
        match server.heartbeat {
            _ if group.leader.is_err() || group.uses(id) => true,
            Heartbeat::Answered(_) | Heartbeat::Stopping => !server.history.is_cut_off(),
            Heartbeat::Pending | Heartbeat::Silent(_) => false,
        }
    }

    /// The features to offer to clients: the encodings of all servers that have ever answered.
    pub fn common_features(&self) -> Features {
        let common = self.servers.values().filter_map(|server| server.features).reduce(Features::intersection);
        common.unwrap_or_default().intersection(Features::ENCODINGS)
    }

    /// Whether each server's first heartbeat has succeeded or failed.
    pub fn is_complete(&self) -> bool {
        self.servers.values().all(|server| server.heartbeat != Heartbeat::Pending)
    }

    /// Why some slots have no leader.
    pub fn problem(&self) -> Option<&str> {
        self.groups_with_slots().find_map(|group| group.leader.as_ref().err()).map(String::as_str)
    }
}

/// Keeps the routes up to date with edits and heartbeats.
#[derive(Debug)]
pub struct RouteTable {
    config: Arc<GroupsConfig>,
    routes: Routes,
    ids: BTreeMap<HostPort, ServerId>,
    last_id: u64,
    workers: usize,
}

impl RouteTable {
    pub fn new(config: Arc<GroupsConfig>, workers: usize) -> Self {
        let routes = Routes {
            table: table_of(&config),
            slots: Vec::new(),
            groups: Vec::new(),
            servers: BTreeMap::new(),
            leader_changes: 0,
            links_per_client: 0,
        };
        let mut table = Self { config: Arc::clone(&config), routes, ids: BTreeMap::new(), last_id: 0, workers };
        table.follow(config);
        table
    }

    pub const fn routes(&self) -> &Routes {
        &self.routes
    }

    pub fn follow(&mut self, config: Arc<GroupsConfig>) {
        let mut earlier = std::mem::take(&mut self.routes.servers);
        for (group, shard) in config.shards.iter().enumerate() {
            for address in &shard.servers {
                let id = *self.ids.entry(address.clone()).or_insert_with(|| {
                    self.last_id += 1;
                    ServerId(self.last_id)
                });
                let server = match earlier.remove(&id) {
                    Some(server) => ServerRoute { group, ..server },
                    None => ServerRoute {
                        address: address.clone(),
                        group,
                        heartbeat: Heartbeat::Pending,
                        links: Gauge::default(),
                        features: None,
                        check: AddressCheck::default(),
                        history: ServerHistory::default(),
                    },
                };
                self.routes.servers.insert(id, server);
            }
        }
        self.ids.retain(|_, id| !earlier.contains_key(id));
        self.routes.groups = config.shards.iter().map(|shard| self.carried_over(shard)).collect();
        self.routes.slots = config.slots();
        self.routes.table = table_of(&config);
        let reads_replicas = self.routes.table.procedures.values().any(|route| *route == CallRoute::Replica);
        let links_to = |run: &SlotRun| config.shards[run.shard].servers.len().min(1 + usize::from(reads_replicas));
        self.routes.links_per_client = self.routes.slots.iter().map(links_to).sum();
        self.config = config;
        for group in 0..self.routes.groups.len() {
            self.decide(group);
        }
    }

    /// Returns whether the routes may have changed.
    pub fn record(&mut self, id: ServerId, heartbeat: Heartbeat, now: Moment) -> bool {
        let Some(group) = self.routes.servers.get(&id).map(|server| server.group) else { return false };
        let heartbeat = self.unless_used_elsewhere(id, heartbeat);
        let id = self.id_after(id, &heartbeat);
        let leader_of = |routes: &Routes| routes.groups[group].leader.as_ref().ok().copied();
        let earlier = leader_of(&self.routes);
        let has_changed = self.replace_heartbeat(id, heartbeat);
        if let Some(leader) = leader_of(&self.routes).filter(|leader| Some(*leader) != earlier) {
            // It may be lost before the next heartbeats of the replicas that already follow it.
            for server in self.routes.groups[group].replicas.clone().into_iter().chain([leader]) {
                self.update_history(server, now);
            }
        }
        self.update_history(id, now) || has_changed
    }

    /// Turns the answer of another group's server into silence. Either name may be the outdated one, so both are looked up again.
    fn unless_used_elsewhere(&self, id: ServerId, heartbeat: Heartbeat) -> Heartbeat {
        let Some(endpoint) = heartbeat.info().and_then(|info| info.endpoint.as_ref()) else { return heartbeat };
        let server = &self.routes.servers[&id];
        let uses_it = |(other_id, other): &(&ServerId, &ServerRoute)| {
            other.group != server.group
                && self.routes.groups[other.group].uses(**other_id)
                && other.heartbeat.info().is_some_and(|info| info.endpoint.as_ref() == Some(endpoint))
        };
        let Some((_, other)) = self.routes.servers.iter().find(uses_it) else { return heartbeat };
        server.check.doubt();
        other.check.doubt();
        Heartbeat::Silent(format!("a server of shard {} answers at its address", self.routes.groups[other.group].name))
    }

    /// Gives an address a new ID if another server answers there, which closes the links to the former one.
    fn id_after(&mut self, id: ServerId, heartbeat: &Heartbeat) -> ServerId {
        let Some(endpoint) = heartbeat.info().and_then(|info| info.endpoint.as_ref()) else { return id };
        let mut server = self.routes.servers.remove(&id).expect("its heartbeat is being recorded");
        let mut id = id;
        if server.check.note_heartbeat(endpoint) {
            self.last_id += 1;
            id = ServerId(self.last_id);
            self.ids.insert(server.address.clone(), id);
        }
        self.routes.servers.insert(id, server);
        id
    }

    /// Returns whether the server has become cut off, or no longer is.
    fn update_history(&mut self, id: ServerId, now: Moment) -> bool {
        let Some(server) = self.routes.servers.get_mut(&id) else { return false };
        let group = &mut self.routes.groups[server.group];
        let (Some(info), Some(leader)) = (server.heartbeat.info(), &group.last_leader) else { return false };
        if group.leader == Ok(id) {
            group.leader_seen = now;
        }
        let has_changed = server.history.note_leader(info, leader, group.leader.is_ok(), now);
        if has_changed && server.history.is_cut_off() {
            tracing::warn!("server {} does not follow the leader, so its links are closed", server.address);
        }
        has_changed
    }

    /// Returns whether the routes may have changed. A signature changes with every write, so that alone counts only without a leader.
    fn replace_heartbeat(&mut self, id: ServerId, heartbeat: Heartbeat) -> bool {
        let Some(server) = self.routes.servers.get_mut(&id) else { return false };
        if let (Heartbeat::Answered(last), Some(info)) = (&mut server.heartbeat, heartbeat.info()) {
            last.signature = info.signature;
        }
        let group = server.group;
        if server.heartbeat == heartbeat {
            // A new signature may show that a refused server has not lost its data.
            let was_leaderless = self.routes.groups[group].leader.is_err();
            if was_leaderless {
                self.decide(group);
            }
            return was_leaderless && self.routes.groups[group].leader.is_ok();
        }
        match (&server.heartbeat, &heartbeat) {
            (_, Heartbeat::Silent(reason)) => tracing::warn!("server {} is not used: {reason}", server.address),
            (_, Heartbeat::Stopping) => tracing::info!("server {} is shutting down", server.address),
            (Heartbeat::Silent(_) | Heartbeat::Stopping, _) => {
                tracing::info!("server {} answers again", server.address)
            }
            _ => {}
        }
        if let Some(info) = heartbeat.info() {
            server.features = Some(info.features);
            server.history.note_replica_set(info);
        }
        if let Heartbeat::Answered(info) = std::mem::replace(&mut server.heartbeat, heartbeat) {
            server.history.note_earlier_answer(info);
        }
        self.decide(group);
        true
    }

    fn carried_over(&self, shard: &GroupConfig) -> GroupRoutes {
        let known = self.routes.groups.iter().find(|group| group.name == shard.name);
        known.cloned().unwrap_or_else(|| GroupRoutes {
            name: shard.name.clone(),
            leader: Err(String::new()),
            replicas: Vec::new(),
            latencies: Arc::new(GroupLatencies::new(self.workers)),
            last_leader: None,
            leader_seen: Moment::default(),
            foreign: Vec::new(),
        })
    }

    fn decide(&mut self, group: usize) {
        let addresses = &self.config.shards[group].servers;
        let group = &mut self.routes.groups[group];
        let ids = Vec::from_iter(addresses.iter().map(|address| self.ids[address]));
        let servers = ids.iter().map(|id| &self.routes.servers[id]);
        let facts = Vec::from_iter(servers.map(|server| server.history.facts(&server.heartbeat, group.leader_seen)));
        let roles = decide(&facts, group.last_leader.as_ref());
        group.replicas =
            ids.iter().zip(&roles).filter(|(_, role)| **role == Role::Replica).map(|(id, _)| *id).collect();
        let Some(leader) = roles.iter().position(|role| *role == Role::Leader) else {
            let problem =
                format!("shard {}: {}", group.name, why_leaderless(addresses, &facts, group.last_leader.as_ref()));
            if group.leader.as_ref() != Err(&problem) && facts.iter().all(|it| *it.heartbeat != Heartbeat::Pending) {
                tracing::warn!("{problem}");
            }
            group.leader = Err(problem);
            return;
        };
        if group.leader != Ok(ids[leader]) {
            tracing::info!("shard {} is led by {}", group.name, addresses[leader]);
        }
        let logged = std::mem::take(&mut group.foreign);
        for ((id, address), role) in ids.iter().zip(addresses).zip(&roles) {
            let Role::Foreign(set) = role else { continue };
            group.foreign.push(*id);
            if !logged.contains(id) {
                tracing::warn!("server {address} is not used: it belongs to another replica set, {set}");
            }
        }
        let info = facts[leader].heartbeat.info().expect("a leader has answered");
        let earlier = group.last_leader.replace(info.clone());
        self.routes.leader_changes += u64::from(earlier.is_some_and(|earlier| earlier.uuid != info.uuid));
        group.leader = Ok(ids[leader]);
    }
}

fn table_of(config: &GroupsConfig) -> Arc<TarantoolConfig> {
    let GroupKind::Tarantool(table) = &config.kind else { unreachable!("no edit changes the kind of a file") };
    Arc::clone(table)
}
