//! Decides from the servers' `box.info` which one leads a group, and which are its replicas.
//!
//! `election.state` is ignored: a winner can stay read-only for long, and without elections, the writable server calls itself a follower.

use crate::planted::{self, Bug};
use crate::protocol::prose::joined;
use crate::protocol::tarantool::info::{RUNNING, ServerInfo};
use crate::topology::HostPort;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// The first one has neither succeeded nor failed yet.
    Pending,
    /// With the reason.
    Silent(String),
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
    /// With the reason.
    Unused(String),
}

/// The role of each server. `last_leader` is the UUID of the one that led most recently.
pub fn decide(servers: &[&Heartbeat], last_leader: Option<&str>) -> Vec<Role> {
    let answers = || servers.iter().filter_map(|server| server.info());
    // A lone candidate raises its term without deposing the leader.
    let elected_term = answers().filter(|info| info.knows_winner).filter_map(|info| info.term).max();
    let is_deposed = |info: &ServerInfo| info.term < elected_term && !planted::is(Bug::TarantoolOldTermLeads);
    let claims = |info: &ServerInfo| info.status == RUNNING && !info.is_read_only && !is_deposed(info);
    // A server that has not answered yet may be writable too. Adding one does not interrupt the present leader.
    let is_complete = !servers.contains(&&Heartbeat::Pending);
    let leader = match Vec::from_iter(answers().filter(|info| claims(info)))[..] {
        [only] if is_complete || last_leader == Some(&only.uuid) => Some(only.uuid.as_str()),
        _ => None,
    };
    let replicates = |info: &ServerInfo| {
        let is_source = |(uuid, is_followed): &(String, bool)| match leader {
            Some(leader) => uuid == leader && *is_followed,
            None => last_leader == Some(uuid),
        };
        info.members.iter().any(is_source) || planted::is(Bug::TarantoolForeignReplica)
    };
    let role = |server: &&Heartbeat| {
        let info = match server {
            Heartbeat::Pending => return Role::Unused("it has not answered yet".to_owned()),
            Heartbeat::Silent(reason) => return Role::Unused(reason.clone()),
            Heartbeat::Answered(info) => info,
        };
        match leader {
            _ if info.status != RUNNING => Role::Unused(format!("its status is `{}`", info.status)),
            Some(_) if claims(info) => Role::Leader,
            _ if replicates(info) => Role::Replica,
            None if claims(info) => Role::Claimant,
            _ if !info.is_read_only => Role::Unused("it is writable, but a later term has a leader".to_owned()),
            Some(_) => Role::Unused("it does not follow the leader".to_owned()),
            None => Role::Unused("it is read-only".to_owned()),
        }
    };
    servers.iter().map(role).collect()
}

/// Why a group without a leader has none.
pub fn why_leaderless(addresses: &[HostPort], servers: &[&Heartbeat]) -> String {
    let roles = decide(servers, None);
    let each = addresses.iter().zip(&roles);
    let claimants =
        Vec::from_iter(each.clone().filter(|(_, role)| **role == Role::Claimant).map(|(address, _)| address));
    if claimants.len() > 1 {
        return format!("several servers are writable, and none is used: {}", joined(claimants));
    }
    let reasons = each.filter_map(|(address, role)| match role {
        Role::Unused(reason) => Some(format!("{address}: {reason}")),
        _ => None,
    });
    format!("no server is known to lead; {}", Vec::from_iter(reasons).join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers are named by their positions. Unless told otherwise, one runs, is read-only, and follows all others.
    fn server(position: usize, words: &str) -> Heartbeat {
        let has = |word| words.split(' ').any(|other| other == word);
        let members =
            (0..3).filter(|_| !has("foreign")).map(|other| (other.to_string(), other != position && !has("cut")));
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
                signature: None,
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
        ] {
            let heartbeats: [_; 3] = std::array::from_fn(|at| server(at, servers[at]));
            let letters = decide(&heartbeats.each_ref(), last_leader).into_iter().map(|role| match role {
                Role::Leader => 'L',
                Role::Replica => 'R',
                Role::Claimant => 'C',
                Role::Unused(_) => '-',
            });
            assert_eq!(String::from_iter(letters), expected, "{servers:?} after {last_leader:?}");
        }
    }
}
