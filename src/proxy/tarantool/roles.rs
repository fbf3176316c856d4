//! Decides from the servers' `box.info` which one leads a group, and which are its replicas.
//!
//! `election.state` is ignored: a winner can stay read-only for long, and without elections, the writable server calls itself a follower.

use crate::planted::{self, Bug};
use crate::protocol::prose::joined;
use crate::protocol::tarantool::info::{RUNNING, ServerInfo};
use crate::topology::HostPort;

const LOST_DATA: &str = "it has less data than servers that it does not know, so it may have lost its disk";
const ALONE: &str = "its replica set has no other member, so it may have lost its disk; it is used once another server of the \
    group joins it, or if the file lists it alone";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// The first one has neither succeeded nor failed yet.
    Pending,
    /// With the reason.
    Silent(String),
    /// It has announced its shutdown, and still finishes its calls.
    Stopping,
    Answered(ServerInfo),
}

impl Heartbeat {
    pub const fn info(&self) -> Option<&ServerInfo> {
        if let Self::Answered(info) = self { Some(info) } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Replica,
    /// It is writable, but may not be the only such server.
    Claimant,
    /// Its replica set is not known to be that of the group.
    Foreign(String),
    /// With the reason.
    Unused(String),
}

impl Role {
    /// Why the server gets no calls.
    pub fn problem(&self) -> Option<String> {
        match self {
            Self::Leader | Self::Replica => None,
            Self::Claimant => Some("it is one of several writable servers".to_owned()),
            Self::Foreign(set) => Some(format!("it belongs to another replica set, {set}")),
            Self::Unused(reason) => Some(reason.clone()),
        }
    }
}

/// A server's last heartbeat, and what earlier ones have shown.
#[derive(Clone, Copy, Debug)]
pub struct ServerFacts<'a> {
    pub heartbeat: &'a Heartbeat,
    /// It is older than the heartbeat if the server is silent.
    pub last_answer: Option<&'a ServerInfo>,
    /// The one that it last reported.
    pub replica_set: Option<&'a str>,
    /// Whether it still followed the last leader when that was lost.
    pub was_in_sync: bool,
}

impl<'a> ServerFacts<'a> {
    pub fn without_history(heartbeat: &'a Heartbeat) -> Self {
        Self {
            heartbeat,
            last_answer: heartbeat.info(),
            replica_set: heartbeat.info().and_then(|info| info.replica_set.as_deref()),
            was_in_sync: false,
        }
    }
}

/// The group's replica set: that of the last leader while any server counts for it, or else the one with the most servers.
fn choose_set<'a>(servers: &[ServerFacts<'a>], last_leader: Option<&ServerInfo>) -> Option<&'a str> {
    let sets = || servers.iter().filter_map(|server| server.replica_set);
    let last_set = last_leader.and_then(|leader| leader.replica_set.as_deref());
    if let Some(kept) = sets().find(|set| Some(*set) == last_set) {
        return Some(kept);
    }
    let count = |set: &str| sets().filter(|other| *other == set).count();
    let largest = sets().max_by_key(|set| count(set))?;
    sets().all(|set| set == largest || count(set) < count(largest)).then_some(largest)
}

fn is_followed(info: &ServerInfo, servers: &[ServerFacts<'_>]) -> bool {
    servers.iter().filter_map(|server| server.heartbeat.info()).any(|other| other.follows(&info.uuid))
}

/// Whether a server has restarted with an empty disk, and founded its replica set again under the UUID that its configuration fixes.
fn has_lost_data(info: &ServerInfo, servers: &[ServerFacts<'_>], last_leader: Option<&ServerInfo>) -> bool {
    let is_unknown_and_ahead = |other: &ServerInfo| {
        other.replica_set == info.replica_set
            && other.signature > info.signature
            && info.members.iter().all(|(uuid, _)| *uuid != other.uuid)
    };
    // A silent server does not unseat a leader that has kept its data, because that leader may have expelled it.
    let has_led = last_leader.is_some_and(|last| last.uuid == info.uuid && last.signature <= info.signature);
    let mut others =
        servers.iter().filter_map(|server| if has_led { server.heartbeat.info() } else { server.last_answer });
    let may_be_founder = !info.is_read_only || info.members.len() <= 1;
    may_be_founder
        && !is_followed(info, servers)
        && others.any(is_unknown_and_ahead)
        && !planted::is(Bug::TarantoolEmptyLeads)
}

/// The role of each server. `last_leader` is the answer of the one that led most recently.
pub fn decide(servers: &[ServerFacts<'_>], last_leader: Option<&ServerInfo>) -> Vec<Role> {
    let own_set = choose_set(servers, last_leader);
    let is_foreign = |info: &ServerInfo| {
        info.replica_set.is_some() && info.replica_set.as_deref() != own_set && !planted::is(Bug::TarantoolForeignLeads)
    };
    // The servers with the group's data may all be down, so that nothing else shows this one to be empty.
    let is_alone = |info: &ServerInfo| {
        last_leader.is_none()
            && servers.len() > 1
            && info.members.len() <= 1
            && !is_followed(info, servers)
            && !planted::is(Bug::TarantoolLoneServerLeads)
    };
    let counts =
        |info: &&ServerInfo| !is_foreign(info) && !is_alone(info) && !has_lost_data(info, servers, last_leader);
    let answers = || servers.iter().filter_map(|server| server.heartbeat.info()).filter(counts);
    // A lone candidate raises its term without deposing the leader.
    let elected_term = answers().filter(|info| info.knows_winner).filter_map(|info| info.term).max();
    let is_deposed = |info: &ServerInfo| info.term < elected_term && !planted::is(Bug::TarantoolOldTermLeads);
    let claims = |info: &ServerInfo| info.status == RUNNING && !info.is_read_only && !is_deposed(info);
    // A server that has not answered yet may be writable too. Adding one does not interrupt the present leader.
    let is_complete = servers.iter().all(|server| *server.heartbeat != Heartbeat::Pending);
    let leader = match Vec::from_iter(answers().filter(|info| claims(info)))[..] {
        [only] if is_complete || last_leader.is_some_and(|last| last.uuid == only.uuid) => Some(only),
        _ => None,
    };
    let replicates = |info: &ServerInfo, was_in_sync: bool| match (leader, last_leader) {
        _ if planted::is(Bug::TarantoolForeignReplica) => true,
        (Some(leader), _) => info.follows(&leader.uuid),
        (None, Some(last)) if was_in_sync || planted::is(Bug::TarantoolBrokenReplicaReturns) => {
            info.members.iter().any(|(uuid, _)| *uuid == last.uuid)
        }
        (None, last) => last.is_some_and(|last| info.follows(&last.uuid)),
    };
    let role = |server: &ServerFacts<'_>| {
        let info = match server.heartbeat {
            Heartbeat::Pending => return Role::Unused("it has not answered yet".to_owned()),
            Heartbeat::Silent(reason) => return Role::Unused(reason.clone()),
            Heartbeat::Stopping => return Role::Unused("it has announced its shutdown".to_owned()),
            Heartbeat::Answered(info) => info,
        };
        match leader {
            _ if is_foreign(info) => Role::Foreign(info.replica_set.clone().unwrap_or_default()),
            _ if has_lost_data(info, servers, last_leader) => Role::Unused(LOST_DATA.to_owned()),
            _ if info.status != RUNNING => Role::Unused(format!("its status is `{}`", info.status)),
            _ if info.is_starting => Role::Unused("it is still loading its application".to_owned()),
            _ if is_alone(info) => Role::Unused(ALONE.to_owned()),
            Some(_) if claims(info) => Role::Leader,
            _ if replicates(info, server.was_in_sync) => Role::Replica,
            None if claims(info) => Role::Claimant,
            _ if !info.is_read_only => Role::Unused("it is writable, but a later term has a leader".to_owned()),
            Some(_) => Role::Unused(with_ro_reason("it does not follow the leader", info)),
            None => Role::Unused(with_ro_reason("it is read-only", info)),
        }
    };
    servers.iter().map(role).collect()
}

fn with_ro_reason(problem: &str, info: &ServerInfo) -> String {
    match &info.read_only_reason {
        Some(reason) => format!("{problem} (ro_reason: {reason})"),
        None => problem.to_owned(),
    }
}

/// Whether the group's replica set is unknown, because several have equally many servers.
pub fn is_tied(servers: &[ServerFacts<'_>], last_leader: Option<&ServerInfo>) -> bool {
    servers.iter().any(|server| server.replica_set.is_some()) && choose_set(servers, last_leader).is_none()
}

/// Why a group without a leader has none.
pub fn why_leaderless(addresses: &[HostPort], servers: &[ServerFacts<'_>], last_leader: Option<&ServerInfo>) -> String {
    if is_tied(servers, last_leader) {
        let sets =
            addresses.iter().zip(servers).filter_map(|(address, it)| Some(format!("{address} in {}", it.replica_set?)));
        return format!(
            "its servers are split evenly between replica sets ({}): remove those without the group's data from the file",
            joined(sets)
        );
    }
    // Without the last leader's UUID, no writable server is hidden as its replica.
    let only_set =
        last_leader.map(|last| ServerInfo { replica_set: last.replica_set.clone(), ..ServerInfo::default() });
    let roles = decide(servers, only_set.as_ref());
    let each = addresses.iter().zip(&roles);
    let (claimants, others): (Vec<_>, Vec<_>) = each.partition(|(_, role)| **role == Role::Claimant);
    if claimants.len() > 1 {
        return format!(
            "several servers are writable, and none is used: {}",
            joined(claimants.iter().map(|(address, _)| address))
        );
    }
    let reasons = others.iter().filter_map(|(address, role)| Some(format!("{address}: {}", role.problem()?)));
    format!("no server is known to lead; {}", Vec::from_iter(reasons).join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::tarantool::info::Upstream;

    /// Servers are named by their positions. Unless told otherwise, one runs, is read-only, and follows all others.
    fn server(position: usize, words: &str) -> Heartbeat {
        let has = |word| words.split(' ').any(|other| other == word);
        let upstream =
            |other| if other != position && !has("cut") { Upstream::Following } else { Upstream::Reconnecting };
        let members = (0..3).filter(|_| !has("foreign")).map(|other| (other.to_string(), upstream(other)));
        match words {
            "pending" => Heartbeat::Pending,
            "silent" => Heartbeat::Silent(String::new()),
            _ => Heartbeat::Answered(ServerInfo {
                uuid: position.to_string(),
                status: if has("orphan") { "orphan" } else { RUNNING }.to_owned(),
                is_read_only: !has("rw"),
                term: words.split(' ').find_map(|word| word.parse().ok()),
                knows_winner: has("won"),
                members: members.collect(),
                replica_set: Some(if has("stranger") { "other" } else { "own" }.to_owned()),
                is_starting: has("starting"),
                signature: Some(if has("behind") { 5 } else { 500 }),
                ..ServerInfo::default()
            }),
        }
    }

    #[test]
    fn roles_follow_from_the_answers() {
        for (servers, last_leader, expected) in [
            (["rw", "ro", "ro"], None, "LRR"),
            (["rw", "foreign", "cut"], Some("0"), "L--"),
            (["rw orphan", "rw", "orphan"], None, "-L-"),
            (["rw", "rw", "ro"], None, "CC-"),
            (["rw", "rw", "ro"], Some("0"), "RRR"),
            (["silent", "cut", "foreign"], Some("0"), "-R-"),
            (["silent", "ro", "ro"], None, "---"),
            (["rw 2 won cut", "rw 3 won", "3 won"], Some("0"), "-LR"),
            // The winner is still read-only.
            (["rw 2 won", "3 won", "silent"], None, "---"),
            // A lone candidate.
            (["rw 2 won", "2 won", "9 cut"], None, "LR-"),
            (["rw", "ro", "pending"], None, "C--"),
            (["rw", "ro", "pending"], Some("0"), "LR-"),
            (["rw", "starting", "ro"], None, "L-R"),
            (["rw starting", "ro", "ro"], None, "-RR"),
            // An empty server with the group's UUID, before and after a replica is promoted.
            (["rw foreign behind", "cut", "cut"], Some("9"), "---"),
            (["rw foreign behind 9 won", "rw cut 2 won", "cut 2 won"], None, "-L-"),
            // A promoted replica that lags, a leader that replicas are joining, and a lone server that has or has not led.
            (["rw behind", "cut", "cut"], None, "L--"),
            (["rw foreign behind", "ro", "cut"], None, "LR-"),
            (["rw foreign behind", "silent", "silent"], None, "---"),
            (["rw foreign behind", "silent", "silent"], Some("0"), "L--"),
            (["rw stranger", "ro", "ro"], None, "F--"),
            (["rw stranger 9 won", "rw 2 won", "2 won"], None, "FLR"),
            (["rw stranger", "rw", "silent"], None, "FF-"),
            (["rw stranger", "stranger", "rw"], None, "LRF"),
            (["rw stranger", "stranger", "rw"], Some("0"), "FFL"),
            (["rw stranger", "stranger", "stranger"], Some("0"), "LRR"),
        ] {
            let heartbeats: [_; 3] = std::array::from_fn(|at| server(at, servers[at]));
            let facts =
                heartbeats.each_ref().map(|it| ServerFacts { was_in_sync: true, ..ServerFacts::without_history(it) });
            let last = last_leader.map(|position: &str| server(position.parse().unwrap(), "rw"));
            let letters = decide(&facts, last.as_ref().and_then(Heartbeat::info)).into_iter().map(|role| match role {
                Role::Leader => 'L',
                Role::Replica => 'R',
                Role::Claimant => 'C',
                Role::Foreign(_) => 'F',
                Role::Unused(_) => '-',
            });
            assert_eq!(String::from_iter(letters), expected, "{servers:?} after {last_leader:?}");
        }
    }

    #[test]
    fn an_empty_server_stays_unused_while_the_others_are_silent_or_if_it_is_read_only() {
        let [last_leader, replica, silent] = [server(0, "rw"), server(1, "cut"), server(1, "silent")];
        for words in ["rw foreign behind", "foreign behind"] {
            let empty = server(0, words);
            let silent = ServerFacts { heartbeat: &silent, ..ServerFacts::without_history(&replica) };
            let roles = decide(&[ServerFacts::without_history(&empty), silent], last_leader.info());
            assert_eq!(roles[0], Role::Unused(LOST_DATA.to_owned()), "{words}");
        }
    }
}
