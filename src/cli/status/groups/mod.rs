//! Status, validation and plans for a file whose shards are groups of servers. There is no catalog, only the file and the servers.

mod redis;
mod tarantool;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use serde::Serialize;

use super::plan::access::AccessPlan;
use super::users::{UsersOverview, UsersPlan};
use crate::net::concurrently;
use crate::protocol::prose::{joined, table};
use crate::proxy::redis::{NamedServer, ServerRole};
use crate::topology::config::{GroupKind, Remapped, listed};
use crate::topology::{GroupConfig, GroupsConfig, ShardName};

/// The timeout for querying a server.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// `pontoon check --json`.
#[derive(Serialize)]
pub struct Valid<'a> {
    valid: bool,
    kind: &'static str,
    file: &'a str,
    version: u64,
    base: Option<u64>,
    remap: bool,
    shards: Vec<GroupShare>,
}

/// A shard and its slots.
#[derive(Serialize)]
pub struct GroupShare {
    pub name: ShardName,
    weight: u32,
    servers: Vec<String>,
    tls: bool,
    pub first_slot: Option<u16>,
    pub last_slot: Option<u16>,
}

/// `pontoon status --json`.
#[derive(Serialize)]
pub struct GroupsStatus {
    pub kind: &'static str,
    #[serde(skip)]
    pub product: GroupKind,
    pub version: u64,
    /// Why proxies rejected the current file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    pub promise: &'static str,
    pub shards: Vec<GroupStatus>,
    pub logins: UsersOverview,
}

#[derive(Serialize)]
pub struct GroupStatus {
    #[serde(flatten)]
    pub share: GroupShare,
    pub leader: Option<String>,
    pub problem: Option<String>,
    pub servers_seen: Vec<ServerStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<SentinelStatus>,
}

#[derive(Serialize)]
pub struct SentinelStatus {
    pub addr: String,
    names: Option<String>,
    pub problem: Option<String>,
    #[serde(skip)]
    named: Option<NamedServer>,
}

#[derive(Default, Serialize)]
pub struct ServerStatus {
    pub addr: String,
    pub role: Option<&'static str>,
    pub offset: Option<i64>,
    pub problem: Option<String>,
    /// Only for Tarantool.
    #[serde(flatten)]
    pub election: Option<tarantool::Election>,
    #[serde(skip)]
    pub seen: Option<ServerRole>,
    #[serde(skip)]
    run: Option<String>,
}

/// `pontoon plan --json`.
#[derive(Serialize)]
pub struct GroupsPlan {
    /// The human-readable plan, if the file is not rejected.
    #[serde(skip)]
    pub text: String,
    kind: &'static str,
    version: u64,
    pub refused: Option<String>,
    remapped: Vec<Remapped>,
    #[serde(skip_serializing_if = "UsersPlan::is_empty")]
    users: UsersPlan,
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<AccessPlan>,
}

/// Describes a valid file, for `pontoon check`.
pub fn valid<'a>(file: &'a str, config: &GroupsConfig) -> Valid<'a> {
    let (version, base, remap) = (config.version, config.base, config.remap);
    Valid { valid: true, kind: config.kind.key(), file, version, base, remap, shards: shares(config) }
}

/// The human-readable form of `valid`.
pub fn summary(file: &str, config: &GroupsConfig) -> String {
    let servers: usize = config.shards.iter().map(|shard| shard.servers.len()).sum();
    let mut text = format!(
        "{file}: valid, version {}: {} shards of {servers} {} servers; slots: {}",
        config.version,
        config.shards.len(),
        config.kind,
        slot_ranges(config)
    );
    if config.remap {
        text.push_str("\nremap = true: this edit may give slots to other servers, which do not have their keys");
    }
    text
}

impl GroupsPlan {
    /// How a proxy that follows `current` would handle this file.
    pub fn of(file: &GroupsConfig, current: Option<&GroupsConfig>) -> Self {
        let judged = current.map_or(Ok(Vec::new()), |current| file.may_follow(current));
        let users = current.map(|current| UsersPlan::of(&current.users, &file.users, None)).unwrap_or_default();
        let access = current.and_then(|current| AccessPlan::of(current.access, file.access, None));
        let (refused, remapped) = (judged.as_ref().err().cloned(), judged.unwrap_or_default());
        let effect = match (current, &remapped[..]) {
            (None, _) => "nothing to compare it with: name the file that proxies follow now by --config".to_owned(),
            (Some(_), []) => "no slot gets other servers".to_owned(),
            (Some(_), remapped) => {
                format!("re-maps {}: their keys will no longer be found unless you have moved them", listed(remapped))
            }
        };
        let mut lines = vec![format!("version {}: slots {}", file.version, slot_ranges(file)), effect];
        if let (Some(GroupKind::Tarantool(before)), GroupKind::Tarantool(after)) =
            (current.map(|current| &current.kind), &file.kind)
        {
            lines.extend(tarantool::changes(before, after));
        }
        lines.extend(access.iter().flat_map(AccessPlan::lines).chain(users.lines()));
        Self { text: lines.join("\n"), kind: file.kind.key(), version: file.version, refused, remapped, users, access }
    }
}

impl GroupShare {
    fn slots(&self) -> String {
        match (self.first_slot, self.last_slot) {
            (Some(first), Some(last)) => format!("{first}-{last}"),
            _ => "none".to_owned(),
        }
    }
}

fn slot_ranges(config: &GroupsConfig) -> String {
    joined(shares(config).iter().map(|share| format!("{} {}", share.name, share.slots())))
}

fn shares(config: &GroupsConfig) -> Vec<GroupShare> {
    let runs = config.slots();
    let share = |(at, shard): (usize, &GroupConfig)| {
        let run = runs.iter().find(|run| run.shard == at);
        GroupShare {
            name: shard.name.clone(),
            weight: shard.weight,
            servers: shard.servers.iter().map(ToString::to_string).collect(),
            tls: shard.tls.is_some(),
            first_slot: run.map(|run| run.first),
            last_slot: run.map(|run| run.last),
        }
    };
    config.shards.iter().enumerate().map(share).collect()
}

impl GroupsStatus {
    pub fn table(&self) -> String {
        let mut text = format!("version {}: {} shards of {} servers\n", self.version, self.shards.len(), self.product);
        let mut rows = Vec::new();
        for shard in &self.shards {
            for server in &shard.servers_seen {
                let leads = shard.leader.as_ref() == Some(&server.addr);
                let role = if leads { "leader" } else { server.role.unwrap_or("?") };
                let remark = match &server.problem {
                    Some(problem) => problem.clone(),
                    None if server.role == Some("leader") && !leads => "claims to lead".to_owned(),
                    None => String::new(),
                };
                let offset = server.offset.map_or_else(|| "?".to_owned(), |offset| offset.to_string());
                let name = shard.share.name.to_string();
                let mut row = vec![name, shard.share.slots(), server.addr.clone(), role.to_owned(), offset];
                row.extend(server.election.as_ref().map(tarantool::Election::cell));
                row.push(remark);
                rows.push(row);
            }
            for sentinel in &shard.sentinels {
                let says = sentinel.names.iter().map(|addr| format!("names {addr}")).chain(sentinel.problem.clone());
                let (name, slots) = (shard.share.name.to_string(), shard.share.slots());
                let role = "sentinel".to_owned();
                rows.push(vec![name, slots, sentinel.addr.clone(), role, String::new(), says.collect()]);
            }
        }
        let mut head = vec!["shard", "slots", "server", "role", "offset", "term", "remark"];
        head.retain(|column| *column != "term" || self.product != GroupKind::Redis);
        text += &(table(&head, rows).join("\n") + "\n");
        let encrypted: Vec<_> = self.shards.iter().filter(|shard| shard.share.tls).collect();
        if !encrypted.is_empty() {
            text +=
                &format!("TLS to the servers of: {}\n", joined(encrypted.iter().map(|it| it.share.name.to_string())));
        }
        if let Some(reason) = &self.refused {
            text.push_str(&format!(
                "the file has an edit that is refused, and version {} is followed: {reason}\n",
                self.version
            ));
        }
        for shard in &self.shards {
            if let Some(problem) = &shard.problem {
                text.push_str(&format!("shard {}: {problem}\n", shard.share.name));
            }
        }
        text + self.promise
    }
}

/// Queries all servers and sentinels concurrently, so that one that hangs delays no other.
pub async fn look(config: &GroupsConfig) -> GroupsStatus {
    let shards = shares(config).into_iter().zip(config.shards.iter().cloned());
    let looks = shards.map(|(share, shard)| match &config.kind {
        GroupKind::Redis => redis::look_at(share, Arc::new(shard)).boxed(),
        GroupKind::Tarantool(login) => tarantool::look_at(share, shard.servers, Arc::clone(login)).boxed(),
    });
    let shards = concurrently(looks.collect()).await;
    let (promise, logins) = match config.kind {
        GroupKind::Redis => (redis::PROMISE, UsersOverview::of(&config.users, None)),
        GroupKind::Tarantool(_) => (tarantool::PROMISE, UsersOverview::closed()),
    };
    GroupsStatus {
        kind: config.kind.key(),
        product: config.kind.clone(),
        version: config.version,
        refused: None,
        promise,
        shards,
        logins,
    }
}
