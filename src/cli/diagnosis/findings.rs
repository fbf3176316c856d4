//! The overview's two headline findings: whether clients are being served, and whether data is at risk.

use std::collections::BTreeSet;

use super::health::ShardHealth;
use super::troubles::{Trouble, subject};
use super::{ClusterFacts, Finding, Severity};
use crate::cli::status::backup::BackupStatus;
use crate::cli::status::figures::{age, grouped, latency, share};
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::prose::{count_of, joined, named};
use crate::protocol::reports::vitals::{TroubleKind, VitalsReport};
use crate::topology::SLOT_COUNT;

impl Finding {
    pub(super) fn new(severity: Severity, word: &'static str, says: impl ToString) -> Self {
        Self { severity, word, says: says.to_string(), advice: None }
    }
}

/// A finding made from the first problem of this kind.
fn by_trouble(troubles: &[Trouble], kind: TroubleKind, word: &'static str) -> Option<Finding> {
    troubles
        .iter()
        .find(|trouble| trouble.kind == kind)
        .map(|trouble| Finding::new(trouble.severity, word, &trouble.says))
}

/// The data shards that match a predicate, or `None` if there are none.
fn data_shards<'a, 'b>(
    facts: &'a ClusterFacts<'b>,
    is: impl Fn(&ShardHealth<'b>) -> bool,
) -> Option<Vec<&'a ShardHealth<'b>>> {
    let shards: Vec<_> = facts.shards.iter().filter(|shard| !shard.is_catalog() && is(shard)).collect();
    (!shards.is_empty()).then_some(shards)
}

/// The most severe condition that affects clients.
pub fn clients(facts: &ClusterFacts<'_>, troubles: &[Trouble]) -> Finding {
    if facts.gathered.is_silent() {
        return Finding::new(Severity::Critical, "UNKNOWN", "no node answers here");
    } else if facts.gathered.catalog.is_none() {
        return Finding::new(Severity::Critical, "WAIT", "there is no cluster yet");
    }
    leaderless(facts)
        .or_else(|| by_trouble(troubles, TroubleKind::RequestsFail, "FAIL"))
        .or_else(|| full(facts))
        .or_else(|| without_proxies(facts))
        .or_else(|| parked(facts))
        .or_else(|| unreported(facts))
        .or_else(|| by_trouble(troubles, TroubleKind::SlowAnswers, "SLOW"))
        .unwrap_or_else(|| Finding::new(Severity::Fine, "OK", served(facts)))
}

fn leaderless(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let shards = data_shards(facts, |shard| shard.status.slots > 0 && facts.is_leaderless(shard))?;
    let slots = share(shards.iter().map(|shard| u64::from(shard.status.slots)).sum(), SLOT_COUNT as u64);
    let since = facts.leaderless_since(&shards);
    let since = since.map_or_else(String::new, |since| format!(" for {}", age(facts.now_ms.saturating_sub(since))));
    let requests = match (facts.load.waiting.filter(|waiting| *waiting > 0), facts.load.all.errors()) {
        (Some(wait), Some(fail)) => format!("requests: {} wait, {} a second fail", grouped(wait), grouped(fail)),
        (Some(wait), None) => format!("requests: {} wait, and fail at their deadline", grouped(wait)),
        (None, Some(fail)) => format!("requests: {} a second fail", grouped(fail)),
        (None, None) => "how many requests fail is unknown".to_owned(),
    };
    let says = format!("no leader of {}{since}, {slots} of all slots; {requests}", subject(&shards));
    Some(Finding::new(Severity::Critical, "WAIT", says))
}

fn full(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let has_no_memory = |shard: &ShardHealth<'_>| {
        shard.leader.and_then(|it| facts.insights.get(it)).is_some_and(|it| it.vitals.is_memory_full)
    };
    let memory = if facts.has_disk() { "`disk` allowance is" } else { "memory is" };
    let lacks_files = facts.gathered.reports().any(|report| report.disk.missing_file.is_some());
    let disks = if lacks_files { "data files are gone, or the disks are" } else { "disks are" };
    let by_disks = data_shards(facts, ShardHealth::is_full).map(|shards| (shards, disks));
    let (shards, what) = by_disks.or_else(|| Some((data_shards(facts, has_no_memory)?, memory)))?;
    Some(Finding::new(
        Severity::Critical,
        "FULL",
        format!("writes that add data are refused on {}: the {what} full", subject(&shards)),
    ))
}

fn without_proxies(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let connectivity = &facts.connectivity;
    let has_proxy = facts.status.proxies.iter().any(|proxy| !connectivity.misses(&proxy.run_id));
    let hit =
        connectivity.missed_proxies.iter().map(|(sign, _)| &*sign.name).chain(connectivity.cut_proxies.keys().copied());
    let none = || Finding {
        advice: Some("start a proxy. If one is running, check its network, config file and secret"),
        ..Finding::new(
            Severity::Critical,
            "NO PROXY",
            "each shard has a leader, but no proxy is connected to the nodes",
        )
    };
    match (named(hit), has_proxy) {
        (Some(names), true) => Some(Finding::new(
            Severity::Warning,
            "PARTLY",
            format!("clients of {names} may need another proxy; {}", served(facts)),
        )),
        (Some(_), false) => Some(none()),
        (None, false) if facts.load.clients.is_none() => Some(none()),
        (None, _) => None,
    }
}

fn parked(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let waiting = facts.load.waiting.filter(|waiting| *waiting > 0)?;
    Some(Finding::new(
        Severity::Warning,
        "WAIT",
        format!("requests that wait for a node: {}; {}", grouped(waiting), served(facts)),
    ))
}

fn unreported(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let says = "each shard has a leader, but no proxy has reported its load";
    let has_reported = |proxy: &ProxyReport| facts.load.processes.contains_key(&proxy.run_id);
    (facts.load.clients.is_none() && !facts.status.proxies.iter().any(has_reported))
        .then(|| Finding::new(Severity::Warning, "UNKNOWN", says))
}

fn served(facts: &ClusterFacts<'_>) -> String {
    let (load, all) = (&facts.load, facts.load.all);
    let clients = load.clients.map(|clients| count_of(clients as usize, "client"));
    let requests = match all.requests() {
        Some(1) => "1 request a second".to_owned(),
        Some(rate) => format!("{} requests a second", grouped(rate)),
        None => "the request rate is unknown".to_owned(),
    };
    let times = all.p50_us.zip(all.p99_us).map(|(p50, p99)| format!("p50 {}, p99 {}", latency(p50), latency(p99)));
    let figures = joined(clients.into_iter().chain([requests]).chain(times));
    if load.complete { figures } else { figures + " (not all proxies have reported)" }
}

/// The most severe risk to the data.
pub fn data(facts: &ClusterFacts<'_>, troubles: &[Trouble]) -> Finding {
    if facts.gathered.is_silent() {
        return Finding::new(Severity::Warning, "UNKNOWN", "no node answers here; keep all data directories");
    } else if facts.gathered.catalog.is_none() {
        return Finding::new(Severity::Warning, "NONE", "the nodes that answer have no data");
    }
    by_trouble(troubles, TroubleKind::ShardLost, "LOST")
        .or_else(|| by_trouble(troubles, TroubleKind::ReplicasDiffer, "IN DANGER"))
        .or_else(|| by_trouble(troubles, TroubleKind::StoreDamaged, "IN DANGER"))
        .or_else(|| by_trouble(troubles, TroubleKind::FilesGone, "IN DANGER"))
        .or_else(|| unseen(facts))
        .or_else(|| copied(facts))
        .or_else(|| thinned(facts))
        .or_else(|| by_trouble(troubles, TroubleKind::BackupFails, "BACKUP FAILS"))
        .or_else(|| in_memory(facts))
        .unwrap_or_else(|| kept(facts))
}

/// Without any replica's report, nothing is known about a shard's data.
fn unseen(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let shards = data_shards(facts, |shard| shard.living.is_empty() && shard.idle.is_empty())?;
    let nodes = named(shards.iter().flat_map(|shard| &shard.away).collect::<BTreeSet<_>>())?;
    let says = format!("no replica of {} answers: keep the disks of {nodes}", subject(&shards));
    Some(Finding::new(Severity::Warning, "UNKNOWN", says))
}

fn nodes_where(facts: &ClusterFacts<'_>, is: impl Fn(&VitalsReport) -> bool) -> Option<String> {
    named(facts.insights.iter().filter(|(_, insight)| is(&insight.vitals)).map(|(node, _)| node))
}

/// Copied directories are worth a word only while they may be what keeps a group from electing a leader.
fn copied(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let nodes = nodes_where(facts, |vitals| vitals.is_copy)?;
    let shards = Vec::from_iter(facts.shards.iter().filter(|shard| facts.is_leaderless(shard)));
    if shards.is_empty() {
        return None;
    }
    let (awaited, advice) = match named(shards.iter().flat_map(|shard| &shard.away).collect::<BTreeSet<_>>()) {
        Some(away) => (
            away,
            "start the missing nodes. Only if their disks are lost, delete the file `origin` in the copy and restart its node",
        ),
        None => (
            "all replicas".to_owned(),
            "if this lasts, delete the file `origin` in the newest copies and restart their nodes",
        ),
    };
    let says =
        format!("the data of {nodes} is a copy, which may be old, so {} must wait for {awaited}", subject(&shards));
    Some(Finding { advice: Some(advice), ..Finding::new(Severity::Warning, "UNKNOWN", says) })
}

fn in_memory(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let nodes = nodes_where(facts, |vitals| vitals.is_in_memory)?;
    let says = format!("the data of {nodes} is on a tmpfs, which a reboot erases; {}", backup(facts));
    Some(Finding { advice: Some("put --data on a disk"), ..Finding::new(Severity::Warning, "IN DANGER", says) })
}

/// The groups, the catalog's included, that have stopped or would stop at the next failure.
fn thinned(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let groups = |is: &dyn Fn(&ShardHealth<'_>) -> bool| {
        Some(facts.shards.iter().filter(|shard| is(shard)).collect::<Vec<_>>()).filter(|shards| !shards.is_empty())
    };
    let stopped = groups(&|shard| facts.is_leaderless(shard)).map(|shards| {
        match named(shards.iter().flat_map(|shard| &shard.away).collect::<BTreeSet<_>>()) {
            Some(nodes) => format!("keep the disks of {nodes}, which may have the last writes of {}", subject(&shards)),
            None => format!("the disks of {} are all intact", subject(&shards)),
        }
    });
    let full = groups(&|shard| shard.is_full())
        .map(|shards| format!("no majority of {} has free disk space", subject(&shards)));
    let thin =
        groups(&|shard| shard.has_no_spare()).map(|shards| format!("one more failure stops {}", subject(&shards)));
    let (weak, advice): (Vec<String>, Vec<&str>) = facts.weak_points().into_iter().unzip();
    let says = stopped.into_iter().chain(full).chain(thin).chain(weak).reduce(|says, more| says + "; " + &more)?;
    let says = if advice.is_empty() { says } else { format!("{says}; {}", backup(facts)) };
    Some(Finding { advice: advice.first().copied(), ..Finding::new(Severity::Warning, "NOTHING LOST", says) })
}

fn backup(facts: &ClusterFacts<'_>) -> String {
    facts.status.backup.as_ref().map_or_else(|| "no backup".to_owned(), BackupStatus::line)
}

/// The finding if every group survives any single failure, or if the cluster is one node, which is a deliberate choice.
fn kept(facts: &ClusterFacts<'_>) -> Finding {
    let backup = backup(facts);
    if let Some(shards) = data_shards(facts, |shard| shard.voters == 1) {
        let says = format!("only one replica keeps {}; {backup}", subject(&shards));
        return Finding::new(Severity::Fine, "NOTHING LOST", says);
    }
    // During an election no replica has a leader, so count the live voters instead.
    let replicas = |shard: &ShardHealth<'_>| match shard.leader {
        Some(_) => shard.working.len(),
        None => shard.living.len() - shard.full.len(),
    };
    let fewest = facts.shards.iter().filter(|shard| !shard.is_catalog()).map(replicas).min().unwrap_or(0);
    let nodes = facts.gathered.catalog.iter().flat_map(|catalog| catalog.nodes.values());
    let hosts = BTreeSet::from_iter(nodes.map(|node| node.host()));
    let place = if hosts.len() == 1 { ", all on one machine" } else { "" };
    Finding::new(Severity::Fine, "SAFE", format!("each shard has at least {fewest} replicas{place}; {backup}"))
}
