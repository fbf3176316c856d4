//! What is wrong with a cluster, and what to do about it: a pure function of what was gathered. A trouble has the name of its alert and
//! of its page in `docs/alerts/`.
//!
//! Troubles show at once; it is the alerts that wait. What has one cause is one trouble, however many shards it hits.

mod processes;
mod requests;
mod settings;
mod shards;

pub(super) use shards::subject;

use serde::Serialize;

use super::{ClusterFacts, Severity};
use crate::protocol::reports::vitals::TroubleKind;

/// Something that is wrong.
#[derive(Clone, Debug, Serialize)]
pub struct Trouble {
    /// What.
    pub kind: TroubleKind,
    /// How bad that is.
    pub severity: Severity,
    /// The name of a node or a proxy, those of shards, or `cluster`.
    pub about: String,
    /// When it began, in milliseconds since 1970; none where nobody knows.
    pub since_ms: Option<u64>,
    /// What is wrong, for people.
    pub says: String,
    /// What they should do.
    #[serde(rename = "do")]
    pub advice: String,
    /// Where that is told at length.
    pub page: String,
}

/// What a trouble is about that concerns no single process or shard.
const CLUSTER: &str = "cluster";

impl Trouble {
    /// One that began nobody knows when.
    pub fn new(kind: TroubleKind, about: impl ToString, says: String, advice: impl ToString) -> Self {
        let severity = if kind.is_critical() { Severity::Critical } else { Severity::Warning };
        let (about, advice, page) = (about.to_string(), advice.to_string(), format!("alerts/{}", kind.name()));
        Self { kind, severity, about, since_ms: None, says, advice, page }
    }

    /// The worst has the lowest.
    pub fn rank(&self) -> impl Ord + use<> {
        (std::cmp::Reverse(self.severity), self.kind)
    }

    fn since(self, since_ms: Option<u64>) -> Self {
        Self { since_ms, ..self }
    }
}

impl ClusterFacts<'_> {
    /// All troubles, the worst first.
    pub fn troubles(&self) -> Vec<Trouble> {
        let mut all = shards::all(self);
        all.extend(processes::all(self));
        all.extend(requests::all(self));
        all.extend(settings::all(self));
        for trouble in all.iter_mut().filter(|trouble| trouble.since_ms.is_none()) {
            trouble.since_ms = self.onset(trouble.kind, &trouble.about);
        }
        all.sort_by_key(Trouble::rank);
        all
    }

    /// Since when nodes know of this.
    fn onset(&self, kind: TroubleKind, about: &str) -> Option<u64> {
        self.onsets.get(&(kind.name(), about)).copied()
    }
}
