//! The output of `pontoon balance`: the islands (sets of hosts that share shards), and each leadership transfer with its outcome.

use serde::Serialize;

use super::gather::Gathered;
use crate::cluster::scheduler::leaders::Leaders;
use crate::protocol::prose::{count_of, joined, table};
use crate::topology::Catalog;
use crate::topology::balance::{Candidate, HostShare, Island, Placement, Situation, Transfer, Unfit, Weigh};
use crate::topology::compact::CollectMap;

/// What `--json` prints.
#[derive(Debug, Serialize)]
pub struct BalanceView {
    /// What is balanced: the number of leaders or their write load.
    pub weigh: Weigh,
    /// The leader distribution before and after the transfers.
    pub islands: Vec<Island>,
    pub transfers: Vec<TransferView>,
    /// The shards whose leaders cannot be moved, with the reasons.
    pub held: Vec<HeldView>,
}

/// A shard whose leader cannot be moved.
#[derive(Debug, Serialize)]
pub struct HeldView {
    shard: String,
    reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TransferView {
    pub shard: String,
    /// The current leader.
    pub from: String,
    /// The current leader's host.
    pub from_host: String,
    /// The new leader.
    pub to: String,
    /// The new leader's host.
    pub to_host: String,
    /// The outcome so far.
    pub outcome: TransferOutcome,
    /// The duration of the transfer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
}

/// The outcome of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferOutcome {
    Planned,
    Done,
    /// It failed for this reason.
    Failed(String),
}

impl TransferView {
    /// A transfer that has not begun.
    pub fn planned(situation: &Situation, transfer: Transfer) -> Self {
        let place = |number: usize| {
            let Candidate { name, host, .. } = &situation.candidates[number];
            (name.clone(), host.clone())
        };
        let ((from, from_host), (to, to_host)) = (place(transfer.from), place(transfer.to));
        let shard = situation.shards[transfer.shard].name.clone();
        Self { shard, from, from_host, to, to_host, outcome: TransferOutcome::Planned, took_ms: None }
    }

    pub fn text(&self) -> String {
        let Self { shard, from, from_host, to, to_host, outcome, took_ms } = self;
        let place = |name: &str, host: &str| if name == host { name.to_owned() } else { format!("{name} on {host}") };
        let what = format!("shard {shard}: {} -> {}", place(from, from_host), place(to, to_host));
        match (outcome, took_ms) {
            (TransferOutcome::Done, Some(ms)) => format!("{what}, in {ms} ms"),
            (TransferOutcome::Planned | TransferOutcome::Done, _) => what,
            (TransferOutcome::Failed(reason), _) => format!("{what}: {reason}"),
        }
    }
}

impl BalanceView {
    /// The view of a plan, before any transfer has begun.
    pub fn of(situation: &Situation, placement: &Placement, weigh: Weigh) -> Self {
        let held = situation.shards.iter().filter_map(|shard| {
            let reason = shard.held.clone().filter(|_| shard.leader.is_some())?;
            Some(HeldView { shard: shard.name.clone(), reason })
        });
        Self {
            weigh,
            held: held.collect(),
            islands: placement.islands.clone(),
            transfers: placement.transfers.iter().map(|transfer| TransferView::planned(situation, *transfer)).collect(),
        }
    }

    pub fn text(&self) -> String {
        let mut lines = islands(&self.islands);
        for held in &self.held {
            lines.push(format!("shard {} keeps its leader for now: {}", held.shard, held.reason));
        }
        match self.transfers.len() {
            0 => lines.push("no transfer would spread the leaders more evenly".to_owned()),
            count => {
                lines.push(format!("{}:", count_of(count, "transfer")));
                lines.extend(self.transfers.iter().map(|transfer| format!("  {}", transfer.text())));
            }
        }
        lines.join("\n")
    }
}

/// The distribution of leaders over hosts, for `status`.
#[derive(Debug, Default, Serialize)]
pub struct HostLeaders {
    /// The islands with their hosts.
    pub islands: Vec<Island>,
    /// The total number of leaders that hosts have in excess of their shares.
    pub imbalance: u64,
    /// The number of transfers needed to remove the imbalance.
    pub transfers: usize,
    /// Whether automatic balancing is enabled.
    pub auto: bool,
}

impl HostLeaders {
    pub fn of(catalog: &Catalog, gathered: &Gathered) -> Self {
        let reports = gathered.reports().map(|report| (report.node.clone(), report.leaders.clone()));
        let leaders = Leaders::of(catalog, &reports.collect_map());
        let placement = Placement::of(&leaders.situation, catalog.balance.weigh);
        let (imbalance, transfers) = (placement.excess(), placement.transfers.len());
        Self { islands: placement.islands, imbalance, transfers, auto: catalog.balance.auto }
    }

    /// The table of hosts, or nothing for a single host.
    pub fn lines(&self) -> Vec<String> {
        let hosts =
            || self.islands.iter().enumerate().flat_map(|(n, island)| island.hosts.iter().map(move |h| (n + 1, h)));
        if hosts().count() < 2 {
            return Vec::new();
        }
        let rows = hosts().map(|(island, host)| {
            let mut numbers = [island as u64, host.leaders, host.share, host.writes].map(|number| number.to_string());
            if host.unfit.values().any(|unfit| *unfit == Unfit::Silent) {
                numbers[3] = "?".to_owned();
            }
            [host.host.clone()].into_iter().chain(numbers).chain([nodes(host)]).collect()
        });
        let mut lines = table(&["HOST", "ISLAND", "LEADERS", "SHARE", "WRITES/S", "NODES"], rows);
        if self.transfers > 0 {
            let how = if self.auto {
                "the cluster performs them once it is stable"
            } else {
                "`pontoon balance` performs them"
            };
            let (imbalance, transfers) = (self.imbalance, self.transfers);
            lines.push(format!("excess leaders on hosts: {imbalance}; transfers needed: {transfers}; {how}"));
        }
        lines
    }
}

/// A table for each island.
fn islands(islands: &[Island]) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, island) in islands.iter().enumerate() {
        if number > 0 {
            lines.push(String::new());
        }
        let (hosts, shards) = (count_of(island.hosts.len(), "host"), count_of(island.shards, "shard"));
        lines.push(format!("island {}: {hosts}, {shards}", number + 1));
        let head = ["HOST", "ZONE", "LEADERS", "AFTER", "SHARE", "WRITES/S", "AFTER", "NODES"];
        lines.extend(table(&head, island.hosts.iter().map(row)));
        lines.push(String::new());
    }
    lines
}

fn row(host: &HostShare) -> Vec<String> {
    let zones = if host.zones.is_empty() { "-".to_owned() } else { host.zones.join(", ") };
    let numbers = [host.leaders, host.leaders_after, host.share, host.writes, host.writes_after];
    let numbers = numbers.iter().map(ToString::to_string);
    [host.host.clone(), zones].into_iter().chain(numbers).chain([nodes(host)]).collect()
}

fn nodes(host: &HostShare) -> String {
    let node = |name: &String| match host.unfit.get(name) {
        Some(unfit) => format!("{name} ({})", unfit.text()),
        None => name.clone(),
    };
    joined(host.nodes.iter().map(node))
}
