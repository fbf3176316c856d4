//! Queries the servers of a Tarantool group, and judges them as a proxy does.

use std::sync::Arc;

use serde::Serialize;
use tokio::time::timeout;

use super::{ANSWER_MAX, GroupShare, GroupStatus, ServerStatus};
use crate::net::{Resolver, concurrently};
use crate::protocol::prose::named;
use crate::protocol::reports::measures::key_text;
use crate::proxy::tarantool::connection::{NO_ANSWER, ServerConnection};
use crate::proxy::tarantool::roles::{Heartbeat, Role, ServerFacts, decide, is_tied, why_leaderless};
use crate::topology::HostPort;
use crate::topology::config::TarantoolConfig;

pub const PROMISE: &str = "Durability and freshness are those of each Tarantool group: with its defaults, an acknowledged \
    write can be lost, and a replica may be stale. A proxy never sends a call twice";

#[derive(Serialize)]
pub struct Election {
    term: Option<u64>,
    replica_set: Option<String>,
    ro_reason: Option<String>,
    #[serde(skip)]
    pub is_enabled: bool,
    #[serde(skip)]
    pub is_foreign: bool,
    #[serde(skip)]
    pub is_tied: bool,
    #[serde(skip)]
    pub is_starting: bool,
    /// Whether its replica set has no other member.
    #[serde(skip)]
    pub is_alone: bool,
}

impl Election {
    pub fn cell(&self) -> String {
        self.term.map_or_else(|| "-".to_owned(), |term| term.to_string())
    }
}

pub async fn look_at(share: GroupShare, addresses: Vec<HostPort>, login: Arc<TarantoolConfig>) -> GroupStatus {
    let heartbeats =
        concurrently(addresses.iter().map(|address| ask(address.clone(), Arc::clone(&login))).collect()).await;
    let facts = Vec::from_iter(heartbeats.iter().map(ServerFacts::without_history));
    let roles = decide(&facts, None);
    let is_tied = is_tied(&facts, None);
    let leader = roles.iter().position(|role| *role == Role::Leader).map(|at| addresses[at].to_string());
    let problem = leader.is_none().then(|| why_leaderless(&addresses, &facts, None));
    let servers = roles.into_iter().enumerate().map(|(at, role)| {
        let info = heartbeats[at].info();
        let election = Election {
            term: info.and_then(|info| info.term),
            replica_set: info.and_then(|info| info.replica_set.clone()),
            ro_reason: info.and_then(|info| info.read_only_reason.clone()),
            is_enabled: info.is_some_and(|info| info.has_elections),
            is_foreign: matches!(role, Role::Foreign(_)) && !is_tied,
            is_tied,
            is_starting: info.is_some_and(|info| info.is_starting),
            is_alone: info.is_some_and(|info| info.members.len() == 1),
        };
        let problem = match &role {
            // It may have the only good copy.
            Role::Foreign(set) if is_tied => Some(format!("its replica set, {set}, has no majority")),
            _ => role.problem(),
        };
        let role = match role {
            Role::Leader => "leader",
            Role::Replica => "replica",
            Role::Claimant | Role::Foreign(_) | Role::Unused(_) => "unused",
        };
        ServerStatus {
            addr: addresses[at].to_string(),
            role: info.map(|_| role),
            offset: info.and_then(|info| info.signature),
            problem,
            election: Some(election),
            ..ServerStatus::default()
        }
    });
    GroupStatus { share, leader, problem, servers_seen: servers.collect(), sentinels: Vec::new() }
}

async fn ask(address: HostPort, login: Arc<TarantoolConfig>) -> Heartbeat {
    let info = async { ServerConnection::open(&Resolver::default(), &address, &login, None).await?.info().await };
    match timeout(ANSWER_MAX, info).await {
        Ok(answer) => answer.map_or_else(Heartbeat::Silent, Heartbeat::Answered),
        Err(_) => Heartbeat::Silent(NO_ANSWER.to_owned()),
    }
}

/// The lines of a plan for an edit of `[tarantool]`.
pub fn changes(before: &TarantoolConfig, after: &TarantoolConfig) -> Vec<String> {
    let removed = before.procedures.keys().filter(|name| !after.procedures.contains_key(*name));
    let routed = after.procedures.iter().filter(|(name, route)| before.procedures.get(*name) != Some(route));
    let is_new_login = (&before.username, &before.password) != (&after.username, &after.password);
    let lines = [
        named(removed.map(|name| key_text(name))).map(|names| format!("no longer routed: {names}")),
        named(routed.map(|(name, _)| key_text(name))).map(|names| format!("added, or in another list: {names}")),
        is_new_login.then(|| "new connections use another login; open ones stay".to_owned()),
    ];
    lines.into_iter().flatten().collect()
}
