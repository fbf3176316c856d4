//! How even the shards are by size and load, and what the cluster does or would do about it.

use serde::Serialize;

use super::autopilot::{LINES_MAX, at_most};
use super::gather::Gathered;
use crate::protocol::prose::{count_of, size};
use crate::protocol::reports::autopilot::decision_text;
use crate::protocol::reports::slots::{ShardShare, SlotReport};
use crate::topology::config::PlacementConfig;
use crate::topology::{Catalog, ShardId};

#[derive(Clone, Debug, Serialize)]
pub struct SlotStatus {
    #[serde(flatten)]
    pub report: SlotReport,
    /// `[placement]`, if it has `slots = "measured"`.
    #[serde(skip)]
    pub measured: Option<PlacementConfig>,
}

impl SlotStatus {
    /// `None` until the catalog's leader has measured the shards.
    pub fn of(catalog: &Catalog, gathered: &Gathered) -> Option<Self> {
        let (leader, _) = gathered.leader(ShardId::CATALOG)?;
        let report = gathered.report(leader)?.placement.slots.clone().filter(|report| !report.shards.is_empty())?;
        Some(Self { report, measured: catalog.measured_placement() })
    }

    /// None for even shards that are balanced by count.
    pub fn lines(&self) -> Vec<String> {
        let uneven = Vec::from_iter(self.report.uneven().map(uneven_text));
        let mode = match self.measured {
            None if uneven.is_empty() => return Vec::new(),
            None => "balanced by count".to_owned(),
            Some(PlacementConfig { max_shards: None, .. }) => "balanced by size and load".to_owned(),
            Some(placement @ PlacementConfig { max_shards: Some(most), .. }) => format!(
                "balanced by size and load over {} of at most {most}, each up to {}",
                count_of(self.report.shards.len(), "shard"),
                size(placement.shard_bytes_max())
            ),
        };
        let sizes = self.report.shards.iter().map(|share| share.size_percent);
        let [least, most] = [sizes.clone().min(), sizes.max()].map(|percent| percent.unwrap_or(100));
        let state = match uneven.len() {
            0 if least >= 75 && most <= 120 => "all shards are even".to_owned(),
            0 => format!("shards have {least}% to {most}% of their share of the data, which is not worth a move"),
            count => count_of(count, "uneven shard"),
        };
        let waiting = self.report.waiting.iter().map(|reason| format!("waiting: {reason}"));
        let details = at_most(uneven.into_iter(), LINES_MAX).chain(waiting).map(|line| format!("  {line}"));
        [format!("slots: {mode}; {state}")].into_iter().chain(details).collect()
    }

    /// The decisions that it would take next.
    pub fn preview_lines(&self) -> Vec<String> {
        let when = match (&self.measured, &self.report.waiting) {
            _ if self.report.planned.is_empty() => return Vec::new(),
            (None, _) => "with `slots = \"measured\"`, the autopilot would decide:".to_owned(),
            (Some(_), reason) => {
                format!("{}; otherwise the autopilot would decide:", reason.as_deref().unwrap_or("it waits"))
            }
        };
        [when].into_iter().chain(self.report.planned.iter().map(|it| format!("  {}", decision_text(it)))).collect()
    }
}

pub fn uneven_text(share: &ShardShare) -> String {
    match &share.oversized {
        Some(slot) => format!("{}: {}, so more shards will not help", share.text(), slot.text()),
        None => share.text(),
    }
}
