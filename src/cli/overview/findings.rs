//! The answers to the first two questions: can clients work, and is data in danger?

use super::figures::{age, grouped, latency, share};
use super::health::ShardHealth;
use super::troubles::{Trouble, subject};
use super::{Facts, Finding, Severity};
use crate::protocol::prose::{count_of, named};
use crate::protocol::vitals::TroubleKind;
use crate::topology::SLOT_COUNT;

impl Finding {
    pub(super) fn new(severity: Severity, word: &'static str, says: impl ToString) -> Self {
        Self { severity, word, says: says.to_string() }
    }
}

fn first(troubles: &[Trouble], kind: TroubleKind) -> Option<&Trouble> {
    troubles.iter().find(|trouble| trouble.kind == kind)
}

fn data_shards<'a, 'b>(facts: &'a Facts<'b>, is: impl Fn(&ShardHealth<'b>) -> bool) -> Vec<&'a ShardHealth<'b>> {
    facts.shards.iter().filter(|shard| !shard.is_catalog() && is(shard)).collect()
}

pub fn clients(facts: &Facts<'_>, troubles: &[Trouble]) -> Finding {
    let (load, critical) = (&facts.load, |word, says: &str| Finding::new(Severity::Critical, word, says));
    let waiting = data_shards(facts, |shard| shard.status.slots > 0 && facts.is_leaderless(shard));
    if facts.gathered.is_silent() {
        return critical("UNKNOWN", "no node answers here");
    } else if facts.gathered.catalog.is_none() {
        return critical("WAIT", "there is no cluster yet");
    } else if !waiting.is_empty() {
        let slots = share(waiting.iter().map(|shard| u64::from(shard.status.slots)).sum(), SLOT_COUNT as u64);
        let trouble =
            first(troubles, TroubleKind::ShardLost).or_else(|| first(troubles, TroubleKind::ShardWithoutLeader));
        let since = trouble.and_then(|trouble| trouble.since_ms);
        let since = since.map_or_else(String::new, |since| format!(" for {}", age(facts.now_ms.saturating_sub(since))));
        let (wait, fail) = (grouped(load.waiting), grouped(load.all.errors_per_second));
        let says = format!(
            "no leader of {}{since}, {slots} of all slots; requests: {wait} wait, {fail} a second fail",
            subject(&waiting)
        );
        return critical("WAIT", &says);
    } else if let Some(trouble) = first(troubles, TroubleKind::RequestsFail) {
        return critical("FAIL", &trouble.says);
    } else if let Some(trouble) = first(troubles, TroubleKind::SlowAnswers) {
        return Finding::new(Severity::Warning, "SLOW", &trouble.says);
    }
    let missed = facts.missed_proxies();
    let has_proxy = facts.status.proxies.iter().any(|proxy| missed.iter().all(|(it, _)| it.run_id != proxy.run_id));
    if !has_proxy && (load.clients == 0 || !missed.is_empty()) {
        let severity = if missed.is_empty() { Severity::Warning } else { Severity::Critical };
        return Finding::new(severity, "NO PROXY", "each shard has a leader, but no proxy speaks to the nodes");
    }
    let mut says = format!(
        "{}, {} requests a second",
        count_of(load.clients as usize, "client"),
        grouped(load.all.requests_per_second)
    );
    if let Some((p50, p99)) = load.all.p50_us.zip(load.all.p99_us) {
        says += &format!(", p50 {}, p99 {}", latency(p50), latency(p99));
    }
    Finding::new(Severity::Fine, "OK", says)
}

pub fn data(facts: &Facts<'_>, troubles: &[Trouble]) -> Finding {
    if facts.gathered.is_silent() {
        return Finding::new(Severity::Warning, "UNKNOWN", "all that was acknowledged is on the disks of the nodes");
    } else if let Some(trouble) = first(troubles, TroubleKind::ShardLost) {
        return Finding::new(Severity::Critical, "LOST", &trouble.says);
    } else if let Some(trouble) = first(troubles, TroubleKind::ReplicasDiffer) {
        return Finding::new(Severity::Critical, "IN DANGER", &trouble.says);
    }
    let mut dangers = Vec::new();
    let stopped = data_shards(facts, |shard| facts.is_leaderless(shard) && shard.lacking() > 0);
    if !stopped.is_empty() {
        let nodes: std::collections::BTreeSet<_> = stopped.iter().flat_map(|shard| &shard.away).collect();
        let disks =
            named(nodes).map_or_else(|| "disks that are lost".to_owned(), |nodes| format!("the disks of {nodes}"));
        dangers.push(format!("the last writes of {} may be only on {disks}", subject(&stopped)));
    }
    let without_spare = data_shards(facts, ShardHealth::has_no_spare);
    if !without_spare.is_empty() {
        dangers.push(format!("one more failure stops {}", subject(&without_spare)));
    }
    if !dangers.is_empty() {
        return Finding::new(Severity::Warning, "NOTHING LOST", dangers.join("; "));
    }
    let backup = facts.status.backup.as_ref().map_or_else(String::new, |backup| format!("; {}", backup.line()));
    let single = data_shards(facts, |shard| shard.voters == 1);
    match data_shards(facts, |_| true).iter().map(|shard| shard.answering).min() {
        None => Finding::new(Severity::Fine, "NONE", "there is no cluster yet"),
        Some(_) if !single.is_empty() => {
            Finding::new(Severity::Fine, "NOTHING LOST", format!("only one replica keeps {}{backup}", subject(&single)))
        }
        Some(fewest) => {
            Finding::new(Severity::Fine, "SAFE", format!("each shard is on {fewest} disks or more{backup}"))
        }
    }
}
