//! Status, validation and plans for a file whose shards are groups of Redis servers. There is no catalog, only the file and the servers.

use std::io::{self, ErrorKind};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use serde::Serialize;
use tokio::time::timeout;

use super::plan::access::AccessPlan;
use super::users::{UsersOverview, UsersPlan};
use crate::cluster_view::security::tls_client;
use crate::net::concurrently;
use crate::net::resp_client::{Endpoint, Limits, reason};
use crate::protocol::prose::{joined, login_refusal, table};
use crate::protocol::resp::reply_scan::{elements, integer, is_error};
use crate::protocol::resp::request::write_array;
use crate::proxy::redis::group::roles::{Choice, NamedServer, Seen, ServerRole, choose, run_of_info};
use crate::proxy::redis::refusal::refuses_connection;
use crate::topology::config::{Login, Remapped, TlsTarget, listed};
use crate::topology::{GroupConfig, GroupsConfig, HostPort, ShardName};

/// The timeout for querying a server.
const ANSWER_MAX: Duration = Duration::from_secs(1);
const LIMITS: Limits =
    Limits { connect: ANSWER_MAX, silence: ANSWER_MAX, reply_time: ANSWER_MAX, reply_bytes: 64 << 10 };

pub const PROMISE: &str = "Redis servers replicate asynchronously: a write that was acknowledged can be lost when its leader fails, \
    and reads from a replica may be stale. A write whose connection breaks is reported as having an unknown outcome, \
    and is never retried";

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

#[derive(Serialize)]
pub struct ServerStatus {
    pub addr: String,
    pub role: Option<&'static str>,
    pub offset: Option<i64>,
    pub problem: Option<String>,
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
    Valid { valid: true, kind: "redis", file, version, base, remap, shards: shares(config) }
}

/// The human-readable form of `valid`.
pub fn summary(file: &str, config: &GroupsConfig) -> String {
    let servers: usize = config.shards.iter().map(|shard| shard.servers.len()).sum();
    let mut text = format!(
        "{file}: valid, version {}: {} shards of {servers} Redis servers; slots: {}",
        config.version,
        config.shards.len(),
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
        lines.extend(access.iter().flat_map(AccessPlan::lines).chain(users.lines()));
        Self { text: lines.join("\n"), kind: "redis", version: file.version, refused, remapped, users, access }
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
        let mut text = format!("version {}: {} shards of Redis servers\n", self.version, self.shards.len());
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
                rows.push(vec![name, shard.share.slots(), server.addr.clone(), role.to_owned(), offset, remark]);
            }
            for sentinel in &shard.sentinels {
                let says = sentinel.names.iter().map(|addr| format!("names {addr}")).chain(sentinel.problem.clone());
                let (name, slots) = (shard.share.name.to_string(), shard.share.slots());
                let role = "sentinel".to_owned();
                rows.push(vec![name, slots, sentinel.addr.clone(), role, String::new(), says.collect()]);
            }
        }
        text += &(table(&["shard", "slots", "server", "role", "offset", "remark"], rows).join("\n") + "\n");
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
        text + PROMISE
    }
}

/// Queries all servers and sentinels concurrently, so that one that hangs delays no other.
pub async fn look(config: &GroupsConfig) -> GroupsStatus {
    let shards = shares(config).into_iter().zip(config.shards.iter().cloned());
    let shards = concurrently(shards.map(|(share, shard)| look_at(share, Arc::new(shard))).collect()).await;
    GroupsStatus {
        kind: "redis",
        version: config.version,
        refused: None,
        promise: PROMISE,
        shards,
        logins: UsersOverview::of(&config.users, None),
    }
}

async fn look_at(share: GroupShare, shard: Arc<GroupConfig>) -> GroupStatus {
    let addrs = shard.sentinels.iter().flat_map(|sentinels| sentinels.addrs.clone());
    let sentinels = concurrently(addrs.map(|addr| ask_sentinel(shard.clone(), addr)).collect());
    let (sentinels, mut servers_seen) = tokio::join!(sentinels, ask_all(&shard, shard.servers.clone()));
    let named: Vec<&NamedServer> = sentinels.iter().filter_map(|sentinel| sentinel.named.as_ref()).collect();
    let is_meant = |named: &NamedServer, it: &ServerStatus| named.means(&it.addr, it.run.as_deref());
    // Proxies use the server that the sentinels name, even if it is not in the file.
    let unknown = named.iter().filter(|named| !servers_seen.iter().any(|it| is_meant(named, it)));
    let mut unknown: Vec<HostPort> = unknown.filter_map(|named| HostPort::from_str(&named.addr).ok()).collect();
    unknown.dedup();
    let unknown = ask_all(&shard, unknown).await;
    servers_seen.extend(unknown);
    // A server that is reachable at two addresses counts once.
    let is_same = |one: &ServerStatus, other: &ServerStatus| one.run.is_some() && one.run == other.run;
    let first_of = |it: &ServerStatus| servers_seen.iter().position(|other| is_same(other, it));
    let seen = servers_seen.iter().enumerate().filter(|(at, it)| first_of(it).is_none_or(|first| first == *at));
    let seen = seen.map(|(server, it)| {
        let means = |named: &&&NamedServer| {
            servers_seen.iter().any(|other| (other.addr == it.addr || is_same(other, it)) && is_meant(named, other))
        };
        let votes = (!named.is_empty()).then(|| named.iter().filter(means).count());
        Seen { server, role: it.seen, silent: false, votes }
    });
    let choice = choose(&seen.collect::<Vec<_>>(), None);
    let leader = if let Choice::Leader(leader) = choice { Some(servers_seen[leader].addr.clone()) } else { None };
    let problem = match choice {
        Choice::Leader(_) => None,
        Choice::None => Some("no server is known to lead: requests wait".to_owned()),
        Choice::Several(_) => Some("several servers claim to lead, and none is used".to_owned()),
    };
    GroupStatus { share, leader, problem, servers_seen, sentinels }
}

async fn ask_all(shard: &Arc<GroupConfig>, addrs: Vec<HostPort>) -> Vec<ServerStatus> {
    concurrently(addrs.into_iter().map(|addr| ask(shard.clone(), addr)).collect()).await
}

async fn ask(shard: Arc<GroupConfig>, addr: HostPort) -> ServerStatus {
    let addr_text = addr.to_string();
    let mut status = ServerStatus { addr: addr_text, role: None, offset: None, problem: None, seen: None, run: None };
    match exchange(&addr, shard.tls_target(&status.addr, false), shard.login.as_ref(), [&["INFO", "server"], &["ROLE"]])
        .await
    {
        Err(problem) => status.problem = Some(problem),
        Ok([info, reply]) => match ServerRole::parse(&reply) {
            Some(role) => {
                let is_leader = matches!(role, ServerRole::Leader { .. });
                let following = if role == (ServerRole::Replica { connected: true }) {
                    "replica"
                } else {
                    "replica, not connected"
                };
                status.role = Some(if is_leader { "leader" } else { following });
                status.offset = elements(&reply).get(if is_leader { 1 } else { 4 }).copied().and_then(integer);
                (status.seen, status.run) = (Some(role), run_of_info(&info));
            }
            None => status.problem = Some(text_of(&reply)),
        },
    }
    status
}

async fn ask_sentinel(shard: Arc<GroupConfig>, addr: HostPort) -> SentinelStatus {
    let addr_text = addr.to_string();
    let sentinels = shard.sentinels.as_ref().expect("it is one of them");
    let master = sentinels.master.as_str();
    let questions: [&[&str]; 2] = [&["SENTINEL", "MASTER", master], &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", master]];
    let (named, problem) =
        match exchange(&addr, shard.tls_target(&addr_text, true), sentinels.login.as_ref(), questions).await {
            Err(problem) => (None, Some(problem)),
            Ok([_, leads]) if is_error(&leads) => (None, Some(text_of(&leads))),
            Ok([known, leads]) => match NamedServer::parse(&leads, &known) {
                None => (None, Some(format!("it knows no group `{master}`"))),
                named => (named, None),
            },
        };
    SentinelStatus { addr: addr_text, names: named.as_ref().map(|named| named.addr.clone()), problem, named }
}

/// Authenticates and sends two commands. Fails with the server's error if it rejects the login or the connection.
async fn exchange(
    addr: &HostPort,
    tls: Option<TlsTarget>,
    login: Option<&Login>,
    questions: [&[&str]; 2],
) -> Result<[Vec<u8>; 2], String> {
    let tls = tls.map(|target| tls_client(&target.given, target.tls.directory.as_deref())).transpose();
    let tls = tls.map_err(|error| format!("{error:#}"))?;
    let endpoint = Endpoint { address: addr.to_string(), login: Vec::new(), tls, limits: LIMITS };
    let (login, mut requests) = (login.map(Login::words), Vec::new());
    for words in login.iter().map(Vec::as_slice).chain(questions) {
        write_array(&mut requests, words.iter().map(|word| word.as_bytes()));
    }
    let logs_in = login.is_some();
    let talk = endpoint.run(move |connection| {
        connection.push_encoded(&requests);
        // A server that rejects the connection sends its error unprompted and may have closed it, so read before checking the write.
        let written = connection.flush();
        if logs_in {
            let reply = connection.raw_reply()?;
            ensure!(!is_error(&reply), login_refusal(&text_of(&reply)).to_owned());
        }
        let first = connection.raw_reply()?;
        ensure!(!refuses_connection(&first), text_of(&first));
        written?;
        Ok([first, connection.raw_reply()?])
    });
    let replies = timeout(ANSWER_MAX, talk).await.unwrap_or_else(|_| Err(io::Error::from(ErrorKind::TimedOut).into()));
    replies.map_err(|error| match error.downcast_ref().map(io::Error::kind) {
        Some(ErrorKind::TimedOut) => "it does not answer".to_owned(),
        Some(kind @ (ErrorKind::UnexpectedEof | ErrorKind::InvalidData)) => kind.to_string(),
        _ => reason(&error),
    })
}

fn text_of(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply.split(|byte| *byte == b'\r').next().unwrap_or_default()).into_owned()
}
