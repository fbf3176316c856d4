//! Diagnoses a cluster's problems ("troubles") and suggests remedies, as a pure function of the gathered reports. Each problem has the same
//! name as its alert and as its runbook in `docs/alerts/`.
//!
//! Problems appear immediately, whereas alerts fire after a delay. One cause yields one problem, however many shards it affects.

mod autopilot;
mod backup;
mod engines;
mod indexes;
mod poison;
mod processes;
mod quotas;
mod requests;
mod settings;
mod shards;
mod suspects;

pub(super) use shards::subject;

use serde::Serialize;

use super::{ClusterFacts, Severity};
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::compact::CompactSort;

#[derive(Clone, Debug, Serialize)]
pub struct Trouble {
    /// The kind, which names its alert and runbook.
    pub kind: TroubleKind,
    pub severity: Severity,
    /// The subject: the name of a node or a proxy, the names of shards, or `cluster`.
    pub about: String,
    /// When it began, in Unix milliseconds, if known.
    pub since_ms: Option<u64>,
    pub says: String,
    #[serde(rename = "do")]
    pub advice: String,
    /// The path of its runbook.
    pub page: String,
}

/// The subject of a problem that concerns no single process or shard.
const CLUSTER: &str = "cluster";

impl Trouble {
    /// Creates a problem with an unknown start time.
    pub fn new(kind: TroubleKind, about: impl ToString, says: String, advice: impl ToString) -> Self {
        let severity = if kind.is_critical() { Severity::Critical } else { Severity::Warning };
        let (about, advice, page) = (about.to_string(), advice.to_string(), format!("alerts/{}", kind.name()));
        Self { kind, severity, about, since_ms: None, says, advice, page }
    }

    /// A sort key that puts the most severe problem first.
    pub fn rank(&self) -> impl Ord + use<> {
        (std::cmp::Reverse(self.severity), self.kind)
    }

    fn since(self, since_ms: Option<u64>) -> Self {
        Self { since_ms, ..self }
    }
}

impl ClusterFacts<'_> {
    /// All problems, most severe first.
    pub fn troubles(&self) -> Vec<Trouble> {
        let mut all = shards::all(self);
        all.extend(poison::all(self));
        all.extend(processes::all(self));
        all.extend(suspects::all(self));
        all.extend(engines::all(self));
        all.extend(indexes::all(self));
        all.extend(quotas::all(self));
        all.extend(requests::all(self));
        all.extend(autopilot::all(self));
        all.extend(backup::all(self));
        all.extend(settings::all(self));
        for trouble in all.iter_mut().filter(|trouble| trouble.since_ms.is_none()) {
            trouble.since_ms = self.onset(trouble.kind, &trouble.about);
        }
        all.compact_sort_by_key(Trouble::rank);
        all
    }

    /// When this problem began, according to the nodes.
    fn onset(&self, kind: TroubleKind, about: &str) -> Option<u64> {
        self.onsets.get(&(kind.name(), about)).copied()
    }
}
