//! Queries the servers and sentinels of a Redis group.

use std::io::{self, ErrorKind};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::ensure;

use tokio::time::timeout;

use super::{ANSWER_MAX, GroupShare, GroupStatus, SentinelStatus, ServerStatus};
use crate::cluster::security::tls_client;
use crate::net::concurrently;
use crate::net::resp_client::{Endpoint, Limits, reason};
use crate::protocol::prose::login_refusal;
use crate::protocol::resp::reply_scan::{elements, integer, is_error};
use crate::protocol::resp::request::write_array;
use crate::proxy::redis::{Choice, NamedServer, Seen, ServerRole, choose, refuses_connection, run_of_info};
use crate::topology::config::{Login, TlsTarget};
use crate::topology::{GroupConfig, HostPort};

const LIMITS: Limits =
    Limits { connect: ANSWER_MAX, silence: ANSWER_MAX, reply_time: ANSWER_MAX, reply_bytes: 64 << 10 };

const CLUSTER_MODE: &str = "it is in cluster mode: restart it with `cluster-enabled no`";
pub const PROMISE: &str = "Redis servers replicate asynchronously: a write that was acknowledged can be lost when its leader fails, \
    and reads from a replica may be stale. A write whose connection breaks is reported as having an unknown outcome, \
    and is never retried";

pub async fn look_at(share: GroupShare, shard: Arc<GroupConfig>) -> GroupStatus {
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
        _ if servers_seen.iter().any(|it| it.problem.as_deref() == Some(CLUSTER_MODE)) => {
            Some("a server is in cluster mode, and rejects the keys of slots that it does not own".to_owned())
        }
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
    let mut status = ServerStatus { addr: addr_text, ..ServerStatus::default() };
    match exchange(&addr, shard.tls_target(&status.addr, false), shard.login.as_ref(), [&["INFO", "server"], &["ROLE"]])
        .await
    {
        Err(problem) => status.problem = Some(problem),
        Ok([info, _]) if is_in_cluster_mode(&info) => status.problem = Some(CLUSTER_MODE.to_owned()),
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

/// Redis calls the field `redis_mode`, and Valkey `server_mode`.
fn is_in_cluster_mode(info: &[u8]) -> bool {
    memchr::memmem::find(info, b"_mode:cluster\r").is_some()
}

fn text_of(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply.split(|byte| *byte == b'\r').next().unwrap_or_default()).into_owned()
}
