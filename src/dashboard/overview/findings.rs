//! The overview's two headline findings: whether clients are being served, and whether data is at risk.

use std::collections::BTreeSet;

use super::figures::{age, grouped, latency, share};
use super::health::ShardHealth;
use super::troubles::{Trouble, subject};
use super::{ClusterFacts, Finding, Severity};
use crate::protocol::prose::{count_of, named};
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::SLOT_COUNT;

impl Finding {
    pub(super) fn new(severity: Severity, word: &'static str, says: impl ToString) -> Self {
        Self { severity, word, says: says.to_string() }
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
        .or_else(|| by_trouble(troubles, TroubleKind::SlowAnswers, "SLOW"))
        .unwrap_or_else(|| Finding::new(Severity::Fine, "OK", served(facts)))
}

fn leaderless(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let shards = data_shards(facts, |shard| shard.status.slots > 0 && facts.is_leaderless(shard))?;
    let slots = share(shards.iter().map(|shard| u64::from(shard.status.slots)).sum(), SLOT_COUNT as u64);
    let since = facts.leaderless_since(&shards);
    let since = since.map_or_else(String::new, |since| format!(" for {}", age(facts.now_ms.saturating_sub(since))));
    let (wait, fail) = (grouped(facts.load.waiting), grouped(facts.load.all.errors_per_second));
    let says = format!(
        "no leader of {}{since}, {slots} of all slots; requests: {wait} wait, {fail} a second fail",
        subject(&shards)
    );
    Some(Finding::new(Severity::Critical, "WAIT", says))
}

fn full(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let has_no_memory = |shard: &ShardHealth<'_>| {
        shard.leader.and_then(|it| facts.insights.get(it)).is_some_and(|it| it.vitals.is_memory_full)
    };
    let by_disks = data_shards(facts, ShardHealth::is_full).map(|shards| (shards, "disks are"));
    let (shards, what) = by_disks.or_else(|| Some((data_shards(facts, has_no_memory)?, "memory is")))?;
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
    let none = |severity| {
        Finding::new(severity, "NO PROXY", "each shard has a leader, but no proxy is connected to the nodes")
    };
    match (named(hit), has_proxy) {
        (Some(names), true) => Some(Finding::new(
            Severity::Warning,
            "PARTLY",
            format!("clients of {names} may need another proxy; {}", served(facts)),
        )),
        (Some(_), false) => Some(none(Severity::Critical)),
        (None, false) if facts.load.clients == 0 => Some(none(Severity::Warning)),
        (None, _) => None,
    }
}

fn parked(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let waiting = Some(facts.load.waiting).filter(|waiting| *waiting > 0)?;
    Some(Finding::new(
        Severity::Warning,
        "WAIT",
        format!("requests that wait for a node: {}; {}", grouped(waiting), served(facts)),
    ))
}

fn served(facts: &ClusterFacts<'_>) -> String {
    let (clients, all) = (count_of(facts.load.clients as usize, "client"), facts.load.all);
    let times = all.p50_us.zip(all.p99_us).map(|(p50, p99)| format!(", p50 {}, p99 {}", latency(p50), latency(p99)));
    let requests = if all.requests_per_second == 1 { "request" } else { "requests" };
    format!("{clients}, {} {requests} a second{}", grouped(all.requests_per_second), times.unwrap_or_default())
}

/// The most severe risk to the data.
pub fn data(facts: &ClusterFacts<'_>, troubles: &[Trouble]) -> Finding {
    if facts.gathered.is_silent() {
        return Finding::new(Severity::Warning, "UNKNOWN", "stopping a node loses no data");
    } else if facts.gathered.catalog.is_none() {
        return Finding::new(Severity::Warning, "NONE", "the nodes that answer have no data");
    }
    by_trouble(troubles, TroubleKind::ShardLost, "LOST")
        .or_else(|| by_trouble(troubles, TroubleKind::ReplicasDiffer, "IN DANGER"))
        .or_else(|| thinned(facts))
        .or_else(|| by_trouble(troubles, TroubleKind::BackupFails, "BACKUP FAILS"))
        .unwrap_or_else(|| kept(facts))
}

fn thinned(facts: &ClusterFacts<'_>) -> Option<Finding> {
    let stopped = data_shards(facts, |shard| facts.is_leaderless(shard)).map(|shards| {
        match named(shards.iter().flat_map(|shard| &shard.away).collect::<BTreeSet<_>>()) {
            Some(nodes) => format!("keep the disks of {nodes}, which may have the last writes of {}", subject(&shards)),
            None => format!("the disks of {} are all intact", subject(&shards)),
        }
    });
    let full = data_shards(facts, ShardHealth::is_full)
        .map(|shards| format!("no majority of {} has free disk space", subject(&shards)));
    let thin = data_shards(facts, ShardHealth::has_no_spare)
        .map(|shards| format!("one more failure stops {}", subject(&shards)));
    let says = stopped.into_iter().chain(full).chain(thin).reduce(|says, more| says + "; " + &more)?;
    Some(Finding::new(Severity::Warning, "NOTHING LOST", says))
}

fn kept(facts: &ClusterFacts<'_>) -> Finding {
    let backup = facts.status.backup.as_ref().map_or_else(String::new, |backup| format!("; {}", backup.line()));
    if let Some(shards) = data_shards(facts, |shard| shard.voters == 1) {
        return Finding::new(
            Severity::Fine,
            "NOTHING LOST",
            format!("only one replica keeps {}{backup}", subject(&shards)),
        );
    }
    // During an election no replica has a leader, so count the live voters instead.
    let disks =
        |shard: &ShardHealth<'_>| if shard.leader.is_some() { shard.working } else { shard.living - shard.full.len() };
    let fewest = facts.shards.iter().filter(|shard| !shard.is_catalog()).map(disks).min().unwrap_or(0);
    Finding::new(Severity::Fine, "SAFE", format!("each shard is on {fewest} disks or more{backup}"))
}
