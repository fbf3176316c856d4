//! The overview for groups of Redis servers. Only the servers can be queried, since their proxies report no state or load.

use super::figures::{grouped, share};
use super::onsets::Onsets;
use super::slots::SlotMap;
use super::troubles::Trouble;
use super::{Finding, Overview, ProcessLine, Severity, ShardLine, StatusWithTroubles, raw};
use crate::cli::status::groups::{GroupStatus, GroupsStatus, ServerStatus};
use crate::protocol::prose::{count_of, joined, named};
use crate::protocol::reports::vitals::TroubleKind;
use crate::proxy::redis::ServerRole;
use crate::topology::compact::CompactSort;
use crate::topology::config::GroupKind;
use crate::topology::{GroupsConfig, SLOT_COUNT};

impl GroupsStatus {
    /// Whether clients are served, and whether the data is safe.
    pub fn verdict(&self) -> [Finding; 2] {
        let groups = &self.shards;
        let names = |is: fn(&GroupStatus) -> bool| named(groups.iter().filter(|it| is(it)).map(|it| &it.share.name));
        let waiting = groups.iter().filter(|group| group.leader.is_none()).map(slot_count).sum();
        let clients = match names(|group| group.leader.is_none()) {
            _ if groups.iter().all(is_silent) => Finding::new(Severity::Critical, "UNKNOWN", "no server answers here"),
            Some(names) => {
                let says = format!("no leader of shard {names}, {} of all slots", share(waiting, SLOT_COUNT as u64));
                Finding::new(Severity::Critical, "WAIT", says)
            }
            None => Finding::new(Severity::Fine, "OK", "each shard has a leader; the proxies are not checked"),
        };
        let data = match names(|group| group.leader.is_none() || is_unreplicated(group)) {
            _ if groups.iter().all(is_silent) => Finding::new(Severity::Warning, "UNKNOWN", "no server answers here"),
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

fn troubles_of(group: &GroupStatus) -> Vec<Trouble> {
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
            _ if is_silent(group) => "start its servers. If they are running, check this machine's network and file",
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
fn is_alone(group: &GroupStatus) -> bool {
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

fn is_silent(group: &GroupStatus) -> bool {
    group.servers_seen.iter().all(|server| server.role.is_none())
}

fn slot_count(group: &GroupStatus) -> u64 {
    group.share.first_slot.zip(group.share.last_slot).map_or(0, |(first, last)| u64::from(last - first) + 1)
}

impl Overview {
    pub(super) fn of_redis(config: &GroupsConfig, status: &GroupsStatus, onsets: &mut Onsets, now_ms: u64) -> Self {
        let (mut troubles, groups) = (status.troubles(), &status.shards);
        onsets.carry(&mut troubles, now_ms);
        let [clients, data] = status.verdict();
        let mut shards: Vec<ShardLine> = groups.iter().map(shard_line).collect();
        shards.compact_sort_by_key(|line| std::cmp::Reverse(line.severity));
        let mut processes: Vec<ProcessLine> = groups.iter().flat_map(process_lines).collect();
        processes.compact_sort_by_key(|line| std::cmp::Reverse(line.severity));
        Self {
            heading: format!("{} of Redis servers, version {}", count_of(groups.len(), "shard"), status.version),
            at_ms: now_ms,
            clients,
            data,
            events: Vec::new(),
            slots: SlotMap::of_redis(config, |shard| groups[shard].leader.is_none()),
            shards,
            processes,
            load: None,
            lacks_shards: groups.iter().any(is_silent),
            placement: Vec::new(),
            indexes: None,
            remarks: status.logins.notice().into_iter().chain([status.promise.to_owned()]).collect(),
            status: raw(&StatusWithTroubles { status, troubles: &troubles }),
            troubles,
        }
    }
}

fn shard_line(group: &GroupStatus) -> ShardLine {
    let newest = group.servers_seen.iter().filter_map(|server| server.offset).max().unwrap_or(0);
    let replica = |server: &ServerStatus| match server.offset.filter(|offset| *offset >= 0) {
        Some(offset) => format!("{} ({} bytes)", server.addr, grouped(newest.abs_diff(offset))),
        None => format!("{} away", server.addr),
    };
    ShardLine {
        name: group.share.name.to_string(),
        severity: troubles_of(group).iter().map(|trouble| trouble.severity).max().unwrap_or_default(),
        slots: grouped(slot_count(group)),
        leader: group.leader.clone(),
        replicas: joined(group.servers_seen.iter().map(replica)),
        ..ShardLine::default()
    }
}

fn process_lines(group: &GroupStatus) -> impl Iterator<Item = ProcessLine> {
    let servers = group.servers_seen.iter().map(|it| ("server", &it.addr, &it.problem, it.role.unwrap_or_default()));
    let sentinels = group.sentinels.iter().map(|it| ("sentinel", &it.addr, &it.problem, "up"));
    servers.chain(sentinels).map(|(part, addr, problem, state)| ProcessLine {
        name: addr.clone(),
        part,
        severity: if problem.is_some() { Severity::Critical } else { Severity::Fine },
        state: problem.clone().unwrap_or_else(|| state.to_owned()),
        work: format!("shard {}", group.share.name),
        ..ProcessLine::default()
    })
}
