//! Troubles of nodes and proxies, and of their machines: gone, full, slow, with a wrong clock.

use std::collections::BTreeMap;

use super::Trouble;
use crate::cli::gather::Insight;
use crate::cli::membership::is_stranger;
use crate::cli::outlook::size;
use crate::cli::overview::Facts;
use crate::cli::overview::figures::{age, latency};
use crate::protocol::control::NodeReport;
use crate::protocol::vitals::{CLOCK_OFF_MS, ProxySign, ProxyState, TroubleKind};
use crate::topology::NodeName;

pub fn all(facts: &Facts<'_>) -> Vec<Trouble> {
    let mut all: Vec<Trouble> = facts.missed_proxies().into_iter().map(proxy_gone).collect();
    let median_ms = median_clock(facts);
    for answer in &facts.gathered.answers {
        let node = &answer.target.node;
        match &answer.report {
            Err(reason) => all.push(node_gone(facts, node, &answer.target.addr, reason)),
            Ok(report) => {
                let insight = facts.insights.get(node);
                let found = [
                    stranger(facts, report),
                    disk(report, insight),
                    memory(facts, report, insight),
                    insight.and_then(|insight| slow_disk(node, insight)),
                    clock(report, insight.zip(median_ms)),
                ];
                all.extend(found.into_iter().flatten());
            }
        }
    }
    all
}

impl Facts<'_> {
    /// The proxies that no node hears, and that told none of their end; each with when it was last heard.
    pub(in crate::cli::overview) fn missed_proxies(&self) -> Vec<(&ProxySign, u64)> {
        let mut best: BTreeMap<&str, (&ProxySign, u64)> = BTreeMap::new();
        for insight in self.insights.values() {
            for sign in &insight.vitals.proxies {
                let told = (sign, insight.at_ms.saturating_sub(sign.ago_ms));
                let known = best.entry(&sign.run_id).or_insert(told);
                *known = if sign.state < known.0.state { told } else { *known };
            }
        }
        best.into_values().filter(|(sign, _)| sign.state >= ProxyState::Silent).collect()
    }
}

fn proxy_gone((sign, heard_ms): (&ProxySign, u64)) -> Trouble {
    let name = &sign.name;
    let (says, advice) = match sign.state {
        ProxyState::Silent => ("says nothing to any node", "see whether it hangs or its network is down; restart it"),
        _ => ("went without being stopped", "start it again, or another: it has no data"),
    };
    Trouble::new(TroubleKind::ProcessGone, name, format!("proxy {name} {says}"), advice).since(Some(heard_ms))
}

fn node_gone(facts: &Facts<'_>, node: &NodeName, addr: &str, reason: &str) -> Trouble {
    let advice = if facts.gathered.is_silent() {
        format!("start {node}. If it runs, this machine has a wrong file or secret, or no way to the nodes")
    } else {
        format!("start {node}, with its disk mounted: it catches up by itself. If it ends again, its log says why")
    };
    Trouble::new(TroubleKind::ProcessGone, node, format!("node {node} at {addr} does not answer: {reason}"), advice)
}

fn stranger(facts: &Facts<'_>, report: &NodeReport) -> Option<Trouble> {
    let node = &report.node;
    is_stranger(facts.gathered.catalog.as_ref()?, report).then(|| {
        let says =
            format!("node {node} answers from another data directory than the cluster knows, and asks for its place");
        let advice =
            format!("if its disk is not mounted, stop {node} now. If the disk is lost, wait, and read its log");
        Trouble::new(TroubleKind::ProcessGone, node, says, advice)
    })
}

fn disk(report: &NodeReport, insight: Option<&Insight>) -> Option<Trouble> {
    let (node, free) = (&report.node, size(report.disk.free_bytes?));
    let says = if report.disk.is_full {
        format!("the disk of {node} is nearly full: {free} are free, {} are needed", size(report.disk.wanted_bytes))
    } else {
        format!("the disk of {node} will be full in {}: {free} are free", age(insight?.vitals.disk_full_in_ms?))
    };
    let advice =
        "make room on the disk or enlarge it, but delete nothing in the data directory; it heals by itself then";
    Some(Trouble::new(TroubleKind::DiskFills, node, says, advice))
}

fn memory(facts: &Facts<'_>, report: &NodeReport, insight: Option<&Insight>) -> Option<Trouble> {
    let (node, limit) = (&report.node, Some(report.memory_limit_bytes).filter(|limit| *limit > 0)?);
    let used = format!("{} of {}", size(report.memory_bytes), size(limit));
    // A large write is refused before the limit is reached.
    let refuses = facts.load.errors.contains_key("OOM") && report.memory_bytes >= limit - limit / 10;
    let says = if refuses || insight.map_or(report.memory_bytes > limit, |it| it.vitals.is_memory_full) {
        format!("the memory of {node} is full, {used}: writes that add are refused")
    } else {
        format!("the memory of {node} will be full in {}: {used}", age(insight?.vitals.memory_full_in_ms?))
    };
    let advice = "delete keys, raise `maxmemory` if the machine has room, or add nodes; it heals by itself then";
    Some(Trouble::new(TroubleKind::MemoryFills, node, says, advice))
}

fn slow_disk(node: &NodeName, insight: &Insight) -> Option<Trouble> {
    let says =
        format!("the disk of {node} takes {} to sync", latency(insight.vitals.slow_sync_ms?.saturating_mul(1000)));
    let advice =
        format!("see what else uses that disk; `pontoon evict-leaders {node}` keeps clients from waiting for it");
    Some(Trouble::new(TroubleKind::SlowDisk, node, says, advice))
}

/// How far the clock in the middle is ahead of the one here, which decides between two.
fn median_clock(facts: &Facts<'_>) -> Option<i64> {
    let mut ahead: Vec<i64> = facts.insights.values().map(Insight::clock_ahead_ms).collect();
    ahead.sort_unstable();
    let (low, high) = (ahead.get(ahead.len().checked_sub(1)? / 2)?, ahead[ahead.len() / 2]);
    Some(0.clamp(*low, high))
}

/// Nodes take seconds to agree that a clock has jumped. Who asks them all sees it at once.
fn clock(report: &NodeReport, seen: Option<(&Insight, i64)>) -> Option<Trouble> {
    let seen_ms = seen.and_then(|(insight, median_ms)| {
        let off_ms = insight.clock_ahead_ms().saturating_sub(median_ms);
        (off_ms.unsigned_abs() > CLOCK_OFF_MS + insight.took_ms).then_some(off_ms)
    });
    let (node, off_ms) = (&report.node, seen_ms.or(report.clock.is_far.then_some(report.clock.off_ms))?);
    let way = if off_ms > 0 { "ahead of" } else { "behind" };
    let effect = if report.clock.is_far { "it leads no shard" } else { "keys with a date may expire wrongly" };
    let says =
        format!("the clock of {node} is {} {way} the others: {effect}", age(off_ms.unsigned_abs().saturating_add(500)));
    Some(Trouble::new(
        TroubleKind::ClockOff,
        node,
        says,
        format!("run NTP on the machine of {node}; it needs no restart"),
    ))
}
