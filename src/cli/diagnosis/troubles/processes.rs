//! Problems of nodes, proxies and their machines: down or partitioned, out of disk or memory, slow or overloaded disks, and clock skew.

use super::Trouble;
use crate::cli::diagnosis::{ClusterFacts, Severity};
use crate::cli::status::faults::{self, Subject};
use crate::cli::status::figures::{age, latency};
use crate::cli::status::gather::Insight;
use crate::protocol::internal::control::NodeReport;
use crate::protocol::prose::{named, size};
use crate::protocol::reports::vitals::{CLOCK_OFF_MS, ProxySign, ProxyState, TroubleKind};
use crate::topology::{Catalog, NodeName};

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let mut all: Vec<Trouble> =
        facts.connectivity.missed_proxies.iter().copied().map(proxy_gone).chain(links(facts)).collect();
    let median_ms = median_clock(facts);
    for answer in &facts.gathered.answers {
        let node = &answer.target.node;
        match &answer.report {
            Err(reason) => all.push(node_gone(facts, node, &answer.target.addr, reason)),
            Ok(report) => {
                let insight = facts.insights.get(node);
                let found = [
                    stranger(facts, report),
                    files_gone(report).or_else(|| disk(report, insight)),
                    memory(facts, report, insight),
                    insight.and_then(|insight| slow_disk(node, insight)),
                    store_behind(report),
                    thrashing(report),
                    cache_small(report),
                    clock(report, insight.zip(median_ms)),
                ];
                all.extend(found.into_iter().flatten());
            }
        }
    }
    all
}

fn links(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    let nodes = facts.connectivity.cut_off.iter().map(|(node, peers)| ("node", node.as_str(), peers));
    let proxies = facts.connectivity.cut_proxies.iter().map(|(proxy, nodes)| ("proxy", *proxy, nodes));
    nodes.chain(proxies).map(|(part, name, others)| {
        let others = named(others).unwrap_or_default();
        let (says, advice) = (
            format!("{part} {name} runs, and is cut off from {others}"),
            format!("check the network between {name} and {others}"),
        );
        Trouble::new(TroubleKind::ProcessGone, name, says, advice + "; no restart is needed")
    })
}

fn proxy_gone((sign, heard_ms): (&ProxySign, u64)) -> Trouble {
    let name = &sign.name;
    let (says, advice) = match sign.state {
        ProxyState::Silent => {
            ("is not responding to any node", "check whether it hangs or its network is down; restart it")
        }
        _ => (
            "disappeared without a clean shutdown",
            "restart or replace it: it holds no data. If it is running, check its network",
        ),
    };
    Trouble::new(TroubleKind::ProcessGone, name, format!("proxy {name} {says}"), advice).since(Some(heard_ms))
}

fn node_gone(facts: &ClusterFacts<'_>, node: &NodeName, addr: &str, reason: &str) -> Trouble {
    let says = format!("node {node} at {addr} does not answer: {reason}");
    let trouble = |says, advice: String| Trouble::new(TroubleKind::ProcessGone, node, says, advice);
    let warning = |says, advice| Trouble { severity: Severity::Warning, ..trouble(says, advice) };
    let is_replaced =
        |catalog: &Catalog| catalog.autopilot.placement.is_some() && catalog.replicas_on(node).next().is_none();
    let is_unused = |catalog: &Catalog| {
        catalog.nodes.get(node).is_some_and(|it| it.incarnation.is_none()) && catalog.replicas_on(node).next().is_none()
    };
    if let Some(hearers) = facts.connectivity.unseen.get(node).and_then(named) {
        let advice = match facts.connectivity.suspects.cause_of(node) {
            Some(cause) => format!("{node} is running: {}", super::suspects::remedy(cause, node.as_str())),
            None => format!("{node} is running: check this machine's route to it, config file and secret"),
        };
        warning(format!("{says}. But it is reachable from {hearers}"), advice)
    } else if facts.gathered.is_stopped_dev() {
        trouble(says, crate::cli::status::gather::START_DEV.to_owned())
    } else if facts.gathered.is_silent() {
        trouble(
            says,
            format!(
                "start {node}. If it is running, this machine has the wrong config file or secret, or cannot \
                 reach the nodes"
            ),
        )
    } else if facts.gathered.catalog.as_ref().is_some_and(is_unused) {
        warning(says, format!("start {node}: it is new, and no shard needs it yet"))
    } else if facts.gathered.catalog.as_ref().is_some_and(is_replaced) {
        warning(says, format!("start {node}, or run `pontoon reshard remove-node {node}`: it has no replicas left"))
    } else {
        trouble(
            says,
            format!(
                "start {node}, with its disk mounted: it catches up automatically. If it exits again, check its log"
            ),
        )
    }
}

fn stranger(facts: &ClusterFacts<'_>, report: &NodeReport) -> Option<Trouble> {
    let node = &report.node;
    faults::stranger(Subject::Named(node), facts.gathered.catalog.as_ref()?, report).map(|says| {
        let advice =
            format!("if its disk is not mounted, stop {node} now. If the disk is lost, wait, and read its log");
        Trouble::new(TroubleKind::ProcessGone, node, says, advice)
    })
}

fn files_gone(report: &NodeReport) -> Option<Trouble> {
    let node = &report.node;
    let says = faults::files_gone(Subject::Named(node), report)?;
    let advice = format!("keep {node} running. If the files were moved, move them back; otherwise take a backup first");
    Some(Trouble::new(TroubleKind::FilesGone, node, says, advice))
}

fn disk(report: &NodeReport, insight: Option<&Insight>) -> Option<Trouble> {
    let (node, free) = (&report.node, size(report.disk.free_bytes?));
    let filling = || {
        Some(format!("the disk of {node} will be full in {}: {free} are free", age(insight?.vitals.disk_full_in_ms?)))
    };
    let says = faults::full_disk(Subject::Named(node), report).or_else(filling)?;
    let advice =
        "free up disk space or enlarge the disk, but delete nothing in the data directory; recovery is automatic";
    Some(Trouble::new(TroubleKind::DiskFills, node, says, advice))
}

fn memory(facts: &ClusterFacts<'_>, report: &NodeReport, insight: Option<&Insight>) -> Option<Trouble> {
    if let Some(working) = report.working_memory.filter(|it| it.is_short) {
        let (what, advice) = match working.is_machine_full {
            true => ("machine", "stop other programs there, or delete keys; recovery is automatic"),
            false => ("container", "delete keys, or give the node more memory; recovery is automatic"),
        };
        let says = format!("the {what} of {} is nearly full: writes that add data are refused", report.node);
        return Some(Trouble::new(TroubleKind::MemoryFills, &report.node, says, advice));
    }
    let (node, bytes, limit) =
        (&report.node, report.data_bytes(), Some(report.data_limit_bytes()).filter(|limit| *limit > 0)?);
    let used = format!("{} of {}", size(bytes), size(limit));
    let (what, raise) = match report.store {
        Some(_) => ("`disk` allowance", "raise `disk` if the nodes have spare storage"),
        None => ("memory", "raise `maxmemory` if the machine has spare memory"),
    };
    // A large write is refused before the limit is reached.
    let refuses = facts.load.errors.contains_key("OOM") && bytes >= limit - limit / 10;
    let says = if refuses || insight.map_or(bytes > limit, |it| it.vitals.is_memory_full) {
        format!("the {what} of {node} is full, {used}: writes that add data are refused")
    } else {
        format!("the {what} of {node} will be full in {}: {used}", age(insight?.vitals.memory_full_in_ms?))
    };
    let advice = format!("delete keys, {raise}, or add nodes; recovery is automatic");
    Some(Trouble::new(TroubleKind::MemoryFills, node, says, advice))
}

fn store_behind(report: &NodeReport) -> Option<Trouble> {
    let (node, store) = (&report.node, report.store.filter(|store| store.is_behind)?);
    let says =
        format!("writes wait for checkpoints or compaction on {node}, whose stores have up to {} runs", store.runs);
    let advice = "write less, use a faster disk, or add nodes; no data is in danger, and recovery is automatic";
    Some(Trouble::new(TroubleKind::StoreBehind, node, says, advice))
}

fn thrashing(report: &NodeReport) -> Option<Trouble> {
    let (node, counts) = (&report.node, report.store.filter(|store| store.is_thrashing)?.counts);
    let (missed, took) = (100 - counts.hit_percent()?, latency(counts.mean_fetch_us()?));
    let says = format!("{node} is thrashing: {missed}% of its requests wait for the disk, and a fetch takes {took}");
    let advice =
        "raise `maxmemory` if the machine has spare memory, slow down clients that read all keys, or add nodes";
    Some(Trouble::new(TroubleKind::Thrashing, node, says, advice))
}

fn cache_small(report: &NodeReport) -> Option<Trouble> {
    let (node, store) = (&report.node, report.store.filter(|store| store.is_cache_small())?);
    let (filters, cache) = (size(store.filter_bytes), size(store.cache_bytes));
    let says =
        format!("{node} has {filters} of filters and a block cache of {cache}, so even new keys wait for the disk");
    let advice = "raise `maxmemory` and restart the nodes one by one, or add nodes";
    Some(Trouble::new(TroubleKind::CacheSmall, node, says, advice))
}

fn slow_disk(node: &NodeName, insight: &Insight) -> Option<Trouble> {
    let says =
        format!("the disk of {node} takes {} to sync", latency(insight.vitals.slow_sync_ms?.saturating_mul(1000)));
    let advice =
        format!("check what else uses that disk; `pontoon evict-leaders {node}` keeps clients from waiting for it");
    Some(Trouble::new(TroubleKind::SlowDisk, node, says, advice))
}

/// How far the median node clock is ahead of the local one. With an even number of nodes, the local clock breaks the tie.
fn median_clock(facts: &ClusterFacts<'_>) -> Option<i64> {
    let mut ahead: Vec<i64> = facts.insights.values().map(Insight::clock_ahead_ms).collect();
    ahead.sort_unstable();
    let (low, high) = (ahead.get(ahead.len().checked_sub(1)? / 2)?, ahead[ahead.len() / 2]);
    Some(0.clamp(*low, high))
}

/// Detects clock skew. Nodes take seconds to agree that a clock has jumped, but comparing all their clocks here shows it at once.
fn clock(report: &NodeReport, seen: Option<(&Insight, i64)>) -> Option<Trouble> {
    let seen_ms = seen.and_then(|(insight, median_ms)| {
        let off_ms = insight.clock_ahead_ms().saturating_sub(median_ms);
        (off_ms.unsigned_abs() > CLOCK_OFF_MS + insight.took_ms).then_some(off_ms)
    });
    let node = &report.node;
    let says = faults::wrong_clock(Subject::Named(node), report, seen_ms)?;
    Some(Trouble::new(
        TroubleKind::ClockOff,
        node,
        says,
        format!("run NTP on the machine of {node}; no restart is needed"),
    ))
}
