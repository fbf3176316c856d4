//! The diagnosis of groups of Redis or Tarantool servers. Only the servers can be queried, since their proxies report no state or load.

use super::troubles::Trouble;
use super::{Finding, Severity};
use crate::cli::status::figures::share;
use crate::cli::status::groups::{GroupStatus, GroupsStatus, ServerStatus};
use crate::protocol::prose::named;
use crate::protocol::reports::vitals::TroubleKind;
use crate::proxy::redis::ServerRole;
use crate::topology::SLOT_COUNT;
use crate::topology::compact::CompactSort;
use crate::topology::config::GroupKind;

impl GroupStatus {
    pub fn is_silent(&self) -> bool {
        self.servers_seen.iter().all(|server| server.role.is_none())
    }

    pub fn slot_count(&self) -> u64 {
        self.share.first_slot.zip(self.share.last_slot).map_or(0, |(first, last)| u64::from(last - first) + 1)
    }
}

impl GroupsStatus {
    /// Whether clients are served, and whether the data is safe.
    pub fn verdict(&self) -> [Finding; 2] {
        let groups = &self.shards;
        let names = |is: fn(&GroupStatus) -> bool| named(groups.iter().filter(|it| is(it)).map(|it| &it.share.name));
        let waiting = groups.iter().filter(|group| group.leader.is_none()).map(GroupStatus::slot_count).sum();
        let clients = match names(|group| group.leader.is_none()) {
            _ if groups.iter().all(GroupStatus::is_silent) => {
                Finding::new(Severity::Critical, "UNKNOWN", "no server answers here")
            }
            Some(names) => {
                let says = format!("no leader of shard {names}, {} of all slots", share(waiting, SLOT_COUNT as u64));
                Finding::new(Severity::Critical, "WAIT", says)
            }
            None => Finding::new(Severity::Fine, "OK", "each shard has a leader; the proxies are not checked"),
        };
        let data = match names(|group| group.leader.is_none() || is_unreplicated(group)) {
            _ if groups.iter().all(GroupStatus::is_silent) => {
                Finding::new(Severity::Warning, "UNKNOWN", "no server answers here")
            }
            Some(names) => Finding {
                advice: Some("give each leader a replica on another machine"),
                ..Finding::new(Severity::Warning, "IN DANGER", format!("nothing is replicated in shard {names}"))
            },
            None => Finding::new(Severity::Fine, "AS USUAL", "a leader that fails may lose its latest writes"),
        };
        [clients, data]
    }

    /// All problems, most severe first.
    pub fn troubles(&self) -> Vec<Trouble> {
        let troubles_of = match self.product {
            GroupKind::Redis => troubles_of,
            GroupKind::Tarantool(_) => super::tarantool::troubles_of,
        };
        let mut all: Vec<Trouble> = self.shards.iter().flat_map(troubles_of).collect();
        all.extend(self.refused.iter().map(|reason| {
            let says = format!("the file is refused, and version {} is followed: {reason}", self.version);
            Trouble::new(TroubleKind::FileRefused, "this file", says, "clients are not affected. Correct the file")
        }));
        all.compact_sort_by_key(Trouble::rank);
        all
    }
}

pub fn troubles_of(group: &GroupStatus) -> Vec<Trouble> {
    let name = &group.share.name;
    let servers = group.servers_seen.iter().map(|it| ("server", &it.addr, &it.problem));
    let sentinels = group.sentinels.iter().map(|it| ("sentinel", &it.addr, &it.problem));
    let gone = servers.chain(sentinels).filter_map(|(part, addr, problem)| {
        let says = format!("{part} {addr} of shard {name} cannot be asked: {}", problem.as_ref()?);
        let advice = match &group.leader {
            _ if part == "sentinel" => "restart it".to_owned(),
            Some(leader) => format!("restart it as a replica of {leader}, so that it does not claim to lead"),
            None if group.servers_seen.len() == 1 => "restart it, with its RDB or AOF files".to_owned(),
            None => "if it led, promote a replica before you restart it: it may come back empty or outdated, and its \
                replicas would copy that"
                .to_owned(),
        };
        Some(Trouble::new(TroubleKind::ProcessGone, addr, says, advice))
    });
    let leaderless = group.problem.as_ref().map(|problem| {
        let leads = |server: &&ServerStatus| matches!(server.seen, Some(ServerRole::Leader { .. }));
        let advice = match group.servers_seen.iter().filter(leads).count() {
            _ if group.is_silent() => "start its servers. If they are running, check this machine's network and file",
            0 => {
                "wait for the sentinels, if there are any; otherwise make sure that the old leader is down, and run \
                 REPLICAOF NO ONE on the replica with the highest offset"
            }
            _ => {
                "wait for the sentinels, if there are any; otherwise keep the leader that has the data. REPLICAOF \
                 erases a server's keys, so save them first"
            }
        };
        Trouble::new(TroubleKind::ShardWithoutLeader, name, format!("shard {name}: {problem}"), advice)
    });
    let alone = is_alone(group).then(|| {
        let says = format!("one more failure stops shard {name}: no replica follows its leader");
        Trouble::new(
            TroubleKind::OneFailureLeft,
            name,
            says,
            "start its replicas, and leave its leader alone until then",
        )
    });
    gone.chain(leaderless).chain(alone).collect()
}

/// Whether a group has a leader and configured replicas, but none that is connected.
pub fn is_alone(group: &GroupStatus) -> bool {
    let follows = |server: &ServerStatus| match server.election {
        Some(_) => server.role == Some("replica"),
        None => server.seen == Some(ServerRole::Replica { connected: true }),
    };
    group.leader.is_some() && group.servers_seen.len() > 1 && !group.servers_seen.iter().any(follows)
}

/// Whether a group's leader has no replica, listed in the file or not.
fn is_unreplicated(group: &GroupStatus) -> bool {
    let is_bare = |it: &ServerStatus| match &it.election {
        Some(election) => election.is_alone,
        None => it.seen == Some(ServerRole::Leader { replicas: 0 }),
    };
    is_alone(group) || group.servers_seen.iter().any(|it| group.leader.as_ref() == Some(&it.addr) && is_bare(it))
}
