//! A snapshot of a cluster, as `pontoon dashboard` and `pontoon top` show it. It answers five questions: are clients being served, is data
//! at risk, what should the operator do, when did it start, and what causes the load.
//!
//! `poller` does the I/O, and the other modules are pure. The web page and the terminal render the same `tables`, so they cannot disagree.

pub mod events;
mod indexes;
mod placement;
pub mod poller;
mod redis;
pub mod slots;
pub mod tables;
pub mod text;
pub mod timeline;

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use crate::cli::diagnosis::health::ShardHealth;
use crate::cli::diagnosis::load::{ClusterLoad, Rates};
use crate::cli::diagnosis::onsets::Onsets;
use crate::cli::diagnosis::troubles::Trouble;
use crate::cli::diagnosis::{ClusterFacts, Finding, Severity, StatusWithTroubles, findings};
use crate::cli::status::databases::DatabaseStatus;
use crate::cli::status::figures::{age, grouped, grouped_if_known, latency};
use crate::cli::status::progress::MoveStatus;
use crate::cli::status::report::{ReplicaView, StatusReport};
use crate::protocol::prose::{count_of, joined, named, size};
use crate::protocol::reports::cpu::ReplicaCpu;
use crate::protocol::reports::store::StoreReport;
use crate::protocol::reports::vitals::ProxyState;
use crate::topology::ShardName;
use crate::topology::compact::CompactSort;
use events::ClusterEvent;
use indexes::IndexesLine;
use placement::PlacementLine;
use slots::SlotMap;

/// A shard with a replica that lags by more entries than this is sorted toward the top.
const LAG_NOTABLE: u64 = 1000;

/// Everything that the dashboard shows for one poll. Its JSON is the body of `/api/cluster`, and the output of `top --json`.
#[derive(Debug, Serialize)]
pub struct Overview {
    /// A one-line summary of the cluster.
    #[serde(skip)]
    pub heading: String,
    /// The time of the poll, in Unix milliseconds.
    pub at_ms: u64,
    /// Whether clients are being served.
    pub clients: Finding,
    /// Whether data is at risk.
    pub data: Finding,
    /// The problems, most severe first.
    pub troubles: Vec<Trouble>,
    /// The events, newest first.
    pub events: Vec<ClusterEvent>,
    /// `None` for groups of Redis servers, whose proxies have no nodes to report to.
    pub load: Option<ClusterLoad>,
    /// The owner of each slot.
    pub slots: SlotMap,
    /// The shards, least healthy first.
    #[serde(skip)]
    pub shards: Vec<ShardLine>,
    /// The nodes and proxies, least healthy first.
    #[serde(skip)]
    pub processes: Vec<ProcessLine>,
    /// The replicas of each node, by zone.
    #[serde(skip)]
    pub placement: Vec<PlacementLine>,
    #[serde(skip)]
    pub indexes: Option<IndexesLine>,
    /// Empty if a spread database 0 has all keys, and no quota.
    #[serde(skip)]
    pub databases: Vec<DatabaseStatus>,
    /// Whether some shard has no replica that reported, so that lists of keys are incomplete.
    #[serde(skip)]
    pub lacks_shards: bool,
    /// The remaining notes of `status`.
    #[serde(skip)]
    pub remarks: Vec<String>,
    /// What `status --json` prints.
    pub status: Box<RawValue>,
}

/// A row of the shard table.
#[derive(Debug, Default)]
pub struct ShardLine {
    name: String,
    severity: Severity,
    slots: String,
    moves: String,
    leader: Option<String>,
    replicas: String,
    lag: u64,
    rates: Option<Rates>,
    /// Keys and bytes.
    holds: Option<(u64, u64)>,
    cpu: ReplicaCpu,
}

/// A row of the process table: a node, a proxy or a Redis server.
#[derive(Debug, Default)]
pub struct ProcessLine {
    name: String,
    part: &'static str,
    severity: Severity,
    address: String,
    state: String,
    work: String,
    memory: String,
    store: Option<StoreReport>,
    disk_free: String,
    threads: String,
    longest_turn: String,
    release: String,
}

impl Overview {
    /// The overview of a Raft cluster. `troubles` holds the problems found in `facts`, and any others that the caller knows of.
    fn of(facts: ClusterFacts<'_>, mut troubles: Vec<Trouble>, onsets: &mut Onsets) -> Self {
        onsets.carry(&mut troubles, facts.now_ms);
        let status = facts.status;
        let waiting: Vec<&ShardHealth<'_>> = facts.shards.iter().filter(|shard| facts.is_leaderless(shard)).collect();
        let mut remarks: Vec<String> = status.progress.summary().into_iter().chain(status.remarks()).collect();
        remarks.extend(status.logins.as_ref().and_then(|logins| logins.notice()));
        remarks.extend(status.tls.lines(facts.now_ms / 1000));
        let proxies =
            if facts.gathered.is_silent() { "? proxies".to_owned() } else { count_of(status.proxies.len(), "proxy") };
        let counts = format!("{}, {proxies}", count_of(status.nodes.len(), "node"));
        Self {
            heading: match status.cluster {
                Some(_) => {
                    let shards = count_of(status.shards.len(), "shard");
                    format!("{shards}, {counts}, version {}, {}", status.version, total_keys(status))
                }
                None => counts,
            },
            at_ms: facts.now_ms,
            clients: findings::clients(&facts, &troubles),
            data: findings::data(&facts, &troubles),
            events: events::merged(facts.insights),
            slots: facts.gathered.catalog.as_ref().map_or_else(SlotMap::default, |catalog| {
                SlotMap::of(catalog, &waiting.iter().map(|shard| shard.record.id).collect())
            }),
            shards: shard_lines(&facts),
            processes: process_lines(&facts),
            placement: placement::lines(&facts),
            indexes: IndexesLine::of(&facts),
            databases: Some(DatabaseStatus::all(facts.gathered))
                .filter(|all| DatabaseStatus::are_shown(all))
                .unwrap_or_default(),
            lacks_shards: facts.insights.is_empty()
                || status.shards.iter().any(|shard| match &shard.leader {
                    Some(leader) => !facts.insights.contains_key(leader),
                    None => !shard.replicas.iter().any(|replica| replica.alive),
                }),
            remarks,
            status: raw(&StatusWithTroubles { status, troubles: &troubles }),
            troubles,
            load: Some(facts.load),
        }
    }

    /// What to do while there are no problems.
    pub fn calm_advice(&self) -> &'static str {
        self.clients.advice.or(self.data.advice).unwrap_or("nothing")
    }

    /// The highest severity among its problems.
    pub fn severity(&self) -> Severity {
        self.troubles.iter().map(|trouble| trouble.severity).max().unwrap_or_default()
    }
}

/// The keys of all databases. Only leaders report them.
fn total_keys(status: &StatusReport) -> String {
    let keys = status.keys();
    let is_partial = status.shards.iter().any(|shard| shard.leader.is_none());
    if is_partial && keys == 0 {
        return "? keys".to_owned();
    }
    let bound = if is_partial { "at least " } else { "" };
    format!("{bound}{} {}", grouped(keys), if keys == 1 { "key" } else { "keys" })
}

fn raw(value: &impl Serialize) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("a status is plain data")
}

fn shard_lines(facts: &ClusterFacts<'_>) -> Vec<ShardLine> {
    let mut moves: BTreeMap<&ShardName, Vec<String>> = BTreeMap::new();
    for MoveStatus { from, to, slots_left, eta_ms, .. } in
        facts.status.progress.moves.iter().filter(|it| it.slots_left > 0)
    {
        let eta = eta_ms.map_or_else(String::new, |eta| format!(" in {}", age(eta)));
        moves.entry(from).or_default().push(format!("{slots_left} to {to}{eta}"));
        moves.entry(to).or_default().push(format!("{slots_left} from {from}"));
    }
    let line = |shard: &ShardHealth<'_>| {
        let (status, is_catalog) = (shard.status, shard.is_catalog());
        let rates = (!is_catalog).then(|| facts.load.of_shard(&status.name)).flatten();
        // As in the heading, internal keys do not count. Only a leader reports the others separately.
        let databases = facts.gathered.leader(status.id).map(|(_, leader)| &leader.databases);
        let keys = databases.map_or(status.keys, |all| all.iter().map(|database| database.keys).sum());
        let is_failing = rates.is_some_and(|rates| rates.errors_per_second > 0);
        ShardLine {
            name: status.name.to_string(),
            severity: match () {
                () if facts.is_leaderless(shard) || is_failing => Severity::Critical,
                () if shard.working.len() < shard.voters => Severity::Warning,
                () => Severity::Fine,
            },
            slots: if is_catalog { String::new() } else { grouped(status.slots.into()) },
            moves: moves.get(&status.name).and_then(named).unwrap_or_default(),
            leader: shard
                .leader
                .map(ToString::to_string)
                .or_else(|| facts.gathered.is_silent().then(|| "?".to_owned())),
            replicas: joined(status.replicas.iter().map(replica_text)),
            lag: status.replicas.iter().filter_map(|replica| replica.lag).max().unwrap_or(0),
            rates,
            cpu: status.cpu.unwrap_or_default(),
            holds: (!is_catalog && status.replicas.iter().any(|replica| replica.alive)).then_some((keys, status.bytes)),
        }
    };
    let mut lines: Vec<ShardLine> = facts.shards.iter().map(line).collect();
    // Rates change with every poll, so sort by them only if the table is truncated. Otherwise rows would jump around needlessly.
    let are_many = lines.len() > tables::SHARDS_SHOWN;
    lines.compact_sort_by_key(|line| {
        let is_slow = line.rates.is_some_and(|rates| rates.is_slow());
        let load = line.rates.filter(|_| are_many).map_or(0, |rates| rates.requests_per_second);
        let is_notable = (is_slow, are_many && line.lag > LAG_NOTABLE, are_many && !line.moves.is_empty());
        std::cmp::Reverse((line.severity, is_notable, load, !line.slots.is_empty()))
    });
    lines
}

fn replica_text(replica: &ReplicaView) -> String {
    let leaving = if replica.leaving { " leaving" } else { "" };
    match replica.lag {
        Some(lag) => format!("{} ({}){leaving}", replica.node, grouped(lag)),
        None => format!("{} away{leaving}", replica.node),
    }
}

fn process_lines(facts: &ClusterFacts<'_>) -> Vec<ProcessLine> {
    let nodes = facts.gathered.answers.iter().zip(&facts.status.nodes).map(|(answer, summary)| {
        let (name, address) = (answer.target.node.to_string(), answer.target.addr.clone());
        let line = ProcessLine { name, part: "node", address, ..ProcessLine::default() };
        let Ok(report) = &answer.report else {
            return ProcessLine {
                severity: Severity::Critical,
                state: summary.problem.clone().unwrap_or_default(),
                ..line
            };
        };
        let limit = Some(report.memory_limit_bytes).filter(|limit| *limit > 0);
        let shards = report.replicas.iter().filter(|it| it.shard != crate::topology::ShardId::CATALOG).count();
        ProcessLine {
            severity: if summary.problem.is_some() { Severity::Warning } else { Severity::Fine },
            state: summary.problem.clone().unwrap_or_else(|| format!("up for {}", age(report.up_ms))),
            work: format!("leads {} of {}", report.leaders.leading.len(), count_of(shards, "shard")),
            memory: size(report.memory_bytes) + &limit.map_or_else(String::new, |limit| format!(" of {}", size(limit))),
            store: report.store,
            disk_free: report.disk.free_bytes.map(size).unwrap_or_default(),
            threads: report.cpu.as_ref().map(|cpu| cpu.threads.to_string()).unwrap_or_default(),
            longest_turn: report.cpu.as_ref().map(|cpu| latency(cpu.longest_turn_us)).unwrap_or_default(),
            release: report.release.version.clone(),
            ..line
        }
    });
    let connected = facts.status.proxies.iter().filter(|proxy| !facts.connectivity.misses(&proxy.run_id));
    let connected = connected.map(|proxy| ProcessLine {
        name: proxy.name.clone(),
        part: "proxy",
        address: format!("{}:{}", proxy.from.as_deref().unwrap_or_default(), proxy.port),
        state: if proxy.is_ending { "ends" } else { "up" }.to_owned(),
        work: match facts.load.processes.get(&proxy.run_id) {
            Some((clients, rates)) => {
                format!("{}, {} requests/s", count_of(*clients as usize, "client"), grouped_if_known(rates.requests()))
            }
            None => "?".to_owned(),
        },
        release: proxy.release.version.clone(),
        ..ProcessLine::default()
    });
    let missed = facts.connectivity.missed_proxies.iter().map(|(sign, _)| ProcessLine {
        name: sign.name.clone(),
        part: "proxy",
        severity: Severity::Critical,
        state: if sign.state == ProxyState::Silent { "silent" } else { "gone" }.to_owned(),
        ..ProcessLine::default()
    });
    let mut lines: Vec<ProcessLine> = nodes.chain(connected).chain(missed).collect();
    lines.compact_sort_by_key(|line| std::cmp::Reverse(line.severity));
    lines
}

#[cfg(test)]
mod tests;
