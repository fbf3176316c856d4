//! Diagnoses a cluster, as a pure function of its status: whether clients are served, whether data is at risk, and what the operator should
//! do. `pontoon status`, `pontoon top` and the dashboard all show this one verdict.

pub mod connectivity;
pub mod findings;
pub mod groups;
pub mod health;
pub mod load;
pub mod onsets;
pub mod sheet;
mod tarantool;
mod tolerance;
pub mod troubles;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::cli::status::gather::{Gathered, Insights};
use crate::cli::status::report::StatusReport;
use connectivity::Connectivity;
use health::ShardHealth;
use load::ClusterLoad;
use troubles::Trouble;

/// The severity of a problem or a finding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Nothing is wrong.
    #[default]
    Fine,
    /// It can wait until working hours.
    Warning,
    /// It needs attention now.
    Critical,
}

/// A headline finding, about clients or about data.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A one-word summary.
    pub word: &'static str,
    /// A one-sentence explanation.
    pub says: String,
    /// What to do about it, if no problem covers that.
    #[serde(skip)]
    pub advice: Option<&'static str>,
}

/// The gathered reports, and the derived facts that all checks share.
pub struct ClusterFacts<'a> {
    pub gathered: &'a Gathered,
    pub insights: &'a Insights,
    pub status: &'a StatusReport,
    pub connectivity: Connectivity<'a>,
    /// The catalog's group first.
    pub shards: Vec<ShardHealth<'a>>,
    pub load: ClusterLoad,
    /// The start time of each problem as the nodes know it, by kind and subject.
    onsets: BTreeMap<(&'a str, &'a str), u64>,
    pub now_ms: u64,
}

/// `pontoon status --json`.
#[derive(Serialize)]
pub struct StatusWithTroubles<'a, S> {
    /// The rest of the status.
    #[serde(flatten)]
    pub status: &'a S,
    /// The problems, most severe first.
    pub troubles: &'a [Trouble],
}

impl<'a> ClusterFacts<'a> {
    pub fn of(gathered: &'a Gathered, insights: &'a Insights, status: &'a StatusReport, now_ms: u64) -> Self {
        let connectivity = Connectivity::of(gathered, insights);
        let shards = ShardHealth::all(gathered, status, &connectivity);
        let missed = connectivity.missed_proxies.iter().map(|(sign, _)| &*sign.run_id);
        let proxies: Vec<&str> = status.proxies.iter().map(|proxy| &*proxy.run_id).chain(missed).collect();
        let load = ClusterLoad::of(insights, gathered.catalog.as_ref(), &proxies);
        let onsets = onsets::of_nodes(insights, &connectivity);
        let mut facts = Self { gathered, insights, status, connectivity, shards, load, onsets, now_ms };
        for shard in &facts.shards {
            if shard.status.slots > 0 && facts.is_leaderless(shard) {
                facts.load.doubt(&shard.record.name);
            }
        }
        facts
    }

    fn has_disk(&self) -> bool {
        self.gathered.reports().any(|report| report.store.is_some())
    }

    /// The single failures that would stop a shard or the catalog and are not reported as problems, each with its remedy.
    pub fn weak_points(&self) -> Vec<(String, &'static str)> {
        let Some(catalog) = self.gathered.catalog.as_ref().filter(|it| it.nodes.len() > 1) else { return Vec::new() };
        let is_working = |it: &&ShardHealth<'_>| !self.is_leaderless(it) && !it.is_full() && !it.has_no_spare();
        tolerance::weak_points(self.shards.iter().filter(is_working), catalog)
    }
}
