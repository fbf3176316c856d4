//! The overview for groups of Redis servers.

use super::slots::SlotMap;
use super::{Overview, ProcessLine, ShardLine, raw};
use crate::cli::diagnosis::groups::troubles_of;
use crate::cli::diagnosis::onsets::Onsets;
use crate::cli::diagnosis::{Severity, StatusWithTroubles};
use crate::cli::status::figures::grouped;
use crate::cli::status::groups::{GroupStatus, GroupsStatus, ServerStatus};
use crate::protocol::prose::{count_of, joined};
use crate::topology::GroupsConfig;
use crate::topology::compact::CompactSort;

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
            lacks_shards: groups.iter().any(GroupStatus::is_silent),
            placement: Vec::new(),
            indexes: None,
            databases: Vec::new(),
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
        slots: grouped(group.slot_count()),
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
