//! Problems of a node's engines: one CPU is not enough for a shard, or an engine does not respond.

use std::collections::{BTreeMap, BTreeSet};

use super::Trouble;
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::status::figures::share;
use crate::protocol::internal::control::NodeReport;
use crate::protocol::prose::named;
use crate::protocol::reports::cpu::CpuLimit;
use crate::protocol::reports::slots::Measure;
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::{NodeName, ShardId};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// One key gets at least half of the shard's requests. Holds its name and that share.
    HotKey(String, String),
    /// One slot has over half of the shard's load. Holds a sentence that says so.
    HotSlot(String),
    /// The shard needs more than one CPU.
    Shard { lacks_threads: bool },
    /// Several shards share the node's threads, of which there are this many.
    Threads(usize),
}

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let mut limits: Vec<_> = facts
        .gathered
        .reports()
        .filter_map(|report| Some((&report.node, report.cpu.as_ref()?)))
        .flat_map(|(node, cpu)| cpu.limits.iter().map(move |limit| (node, cpu.threads, limit)))
        .collect();
    // Followers apply the same writes, so a busy shard is reported once, preferably on its leader.
    let leads = |node, shard: &ShardId| facts.gathered.leader(*shard).is_some_and(|(leader, _)| leader == node);
    limits.sort_by_cached_key(|(node, _, limit)| !limit.shards.iter().any(|shard| leads(*node, shard)));
    let (mut reported, mut found) = (BTreeSet::new(), BTreeMap::<_, Vec<ShardId>>::new());
    for (node, threads, limit) in limits {
        let cause = cause(facts, threads, limit);
        let is_new = |shard: &ShardId| matches!(cause, Cause::Threads(_)) || reported.insert(*shard);
        let shards: Vec<ShardId> = limit.shards.iter().copied().filter(is_new).collect();
        if !shards.is_empty() {
            found.entry((node, cause)).or_default().extend(shards);
        }
    }
    let limited = found.into_iter().map(|((node, cause), shards)| limited(node, &subject(facts, &shards), cause));
    facts.gathered.reports().filter_map(|report| stalled(facts, report)).chain(limited).collect()
}

fn cause(facts: &ClusterFacts<'_>, threads: usize, limit: &CpuLimit) -> Cause {
    let lacks_threads = limit.lacks_threads;
    match limit.shards[..] {
        [shard] => hot_key(facts, shard).or_else(|| hot_slot(facts, shard)).unwrap_or(Cause::Shard { lacks_threads }),
        _ if lacks_threads => Cause::Threads(threads),
        _ => Cause::Shard { lacks_threads },
    }
}

fn hot_key(facts: &ClusterFacts<'_>, shard: ShardId) -> Option<Cause> {
    let name = &facts.gathered.catalog.as_ref()?.shard(shard)?.name;
    let key = &facts.load.hot_keys.iter().find(|it| it.shard.as_ref() == Some(name))?.key;
    let (part, whole) =
        (key.reads_per_second + key.writes_per_second, facts.load.shards.get(name)?.requests_per_second);
    (2 * part >= whole).then(|| Cause::HotKey(key.key.clone(), share(part, whole)))
}

fn hot_slot(facts: &ClusterFacts<'_>, shard: ShardId) -> Option<Cause> {
    let name = &facts.gathered.catalog.as_ref()?.shard(shard)?.name;
    let share = facts.status.slot_balance.as_ref()?.report.shards.iter().find(|share| share.shard == *name)?;
    share.oversized.as_ref().filter(|slot| slot.measure == Measure::Load).map(|slot| Cause::HotSlot(slot.text()))
}

/// Like `shard a is`.
fn subject(facts: &ClusterFacts<'_>, shards: &[ShardId]) -> String {
    let label =
        |shard: &ShardId| facts.gathered.catalog.as_ref().map_or_else(|| shard.to_string(), |it| it.label_of(*shard));
    let names = named(shards.iter().map(label)).unwrap_or_default();
    if shards.len() == 1 { format!("shard {names} is") } else { format!("shards {names} are") }
}

fn limited(node: &NodeName, subject: &str, cause: Cause) -> Trouble {
    const ADD_SHARDS: &str = "`pontoon reshard add-shard NAME` moves part of the keys to another CPU";
    let (says, advice) = match cause {
        Cause::HotKey(key, share) => (
            format!("one CPU on {node}: key {key} gets {share} of its requests"),
            "more shards do not help: split that key, cache it in clients, or read it at read level `any`".to_owned(),
        ),
        Cause::HotSlot(slot) => (
            format!("one CPU on {node}: {slot}"),
            "more shards do not help: split that key or hash tag, or list the database in `spread` under [databases]"
                .to_owned(),
        ),
        Cause::Shard { lacks_threads } => {
            let threads = format!("; also raise `--threads` of {node}, or put the new shards on other nodes");
            (
                format!("one CPU on {node}: add shards"),
                ADD_SHARDS.to_owned() + if lacks_threads { &threads } else { "" },
            )
        }
        Cause::Threads(threads) => (
            match threads {
                1 => format!("one CPU on {node}: raise `--threads`"),
                _ => format!("the {threads} threads of {node}: raise `--threads`"),
            },
            format!("restart {node} with more threads, or merge the per-core nodes of its host into one"),
        ),
    };
    Trouble::new(TroubleKind::CpuLimit, node, format!("{subject} limited by {says}"), advice)
}

fn stalled(facts: &ClusterFacts<'_>, report: &NodeReport) -> Option<Trouble> {
    let (node, stalls) = (&report.node, &report.cpu.as_ref()?.stalls);
    let for_ms = stalls.iter().map(|stall| stall.for_ms).max()?;
    let shards: Vec<ShardId> = stalls.iter().flat_map(|stall| &stall.shards).copied().collect();
    let says = format!("{} not responding on {node}", subject(facts, &shards));
    let advice =
        format!("wait if {node} has just started; otherwise check the slow requests, and restart it if this lasts");
    Some(Trouble::new(TroubleKind::ShardStalls, node, says, advice).since(Some(facts.now_ms.saturating_sub(for_ms))))
}
