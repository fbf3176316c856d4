//! Where calls go at present: an immutable view of the file and of the servers' roles, and the table that derives it.

use std::collections::BTreeMap;
use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;

use super::metrics::GroupLatencies;
use super::roles::{Heartbeat, Role, decide, why_leaderless};
use crate::topology::config::{GroupKind, SlotRun, TarantoolConfig};
use crate::topology::{GroupConfig, GroupsConfig, HostPort, ShardName, Slot};

/// It stands for an address as long as that stays in the file, and is never reused.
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
}

#[derive(Clone, Debug)]
pub struct GroupRoutes {
    pub name: ShardName,
    /// Or why there is none.
    pub leader: Result<ServerId, String>,
    pub replicas: Vec<ServerId>,
    pub latencies: Arc<GroupLatencies>,
    /// The UUID of the most recent leader.
    last_leader: Option<String>,
}

#[derive(Clone, Debug)]
pub struct ServerRoute {
    pub address: HostPort,
    /// An index into [`Routes::groups`].
    pub group: usize,
    pub heartbeat: Heartbeat,
    /// The open links of all clients.
    pub links: Gauge,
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
    pub fn keeps_links(&self, server: ServerId) -> bool {
        self.servers
            .get(&server)
            .is_some_and(|server| server.heartbeat.info().is_some() || self.groups[server.group].leader.is_err())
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
                    },
                };
                self.routes.servers.insert(id, server);
            }
        }
        self.ids.retain(|_, id| !earlier.contains_key(id));
        self.routes.groups = config.shards.iter().map(|shard| self.carried_over(shard)).collect();
        self.routes.slots = config.slots();
        self.routes.table = table_of(&config);
        self.config = config;
        for group in 0..self.routes.groups.len() {
            self.decide(group);
        }
    }

    /// Returns whether the heartbeat differs from the last one.
    pub fn record(&mut self, id: ServerId, mut heartbeat: Heartbeat) -> bool {
        if let Heartbeat::Answered(info) = &mut heartbeat {
            // It changes with every write.
            info.signature = None;
        }
        let Some(server) = self.routes.servers.get_mut(&id).filter(|server| server.heartbeat != heartbeat) else {
            return false;
        };
        match (&server.heartbeat, &heartbeat) {
            (_, Heartbeat::Silent(reason)) => tracing::warn!("server {} is not used: {reason}", server.address),
            (Heartbeat::Silent(_), _) => tracing::info!("server {} answers again", server.address),
            _ => {}
        }
        server.heartbeat = heartbeat;
        let group = server.group;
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
        })
    }

    fn decide(&mut self, group: usize) {
        let addresses = &self.config.shards[group].servers;
        let group = &mut self.routes.groups[group];
        let ids = Vec::from_iter(addresses.iter().map(|address| self.ids[address]));
        let heartbeats = Vec::from_iter(ids.iter().map(|id| &self.routes.servers[id].heartbeat));
        let roles = decide(&heartbeats, group.last_leader.as_deref());
        group.replicas =
            ids.iter().zip(&roles).filter(|(_, role)| **role == Role::Replica).map(|(id, _)| *id).collect();
        let Some(leader) = roles.iter().position(|role| *role == Role::Leader) else {
            let problem = format!("shard {}: {}", group.name, why_leaderless(addresses, &heartbeats));
            if group.leader.as_ref() != Err(&problem) && !heartbeats.contains(&&Heartbeat::Pending) {
                tracing::warn!("{problem}");
            }
            group.leader = Err(problem);
            return;
        };
        if group.leader != Ok(ids[leader]) {
            tracing::info!("shard {} is led by {}", group.name, addresses[leader]);
        }
        let uuid = heartbeats[leader].info().map(|info| info.uuid.clone());
        self.routes.leader_changes += u64::from(group.last_leader.is_some() && group.last_leader != uuid);
        group.last_leader = uuid;
        group.leader = Ok(ids[leader]);
    }
}

fn table_of(config: &GroupsConfig) -> Arc<TarantoolConfig> {
    let GroupKind::Tarantool(table) = &config.kind else { unreachable!("no edit changes the kind of a file") };
    Arc::clone(table)
}
