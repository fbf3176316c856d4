//! Problems of automatic placement: moves that cannot go on, pauses that may have been forgotten, and uneven shards.

use super::{CLUSTER, Trouble};
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::status::slots::{SlotStatus, uneven_text};
use crate::protocol::prose::named;
use crate::protocol::reports::slots::ShardShare;
use crate::protocol::reports::vitals::TroubleKind;

const PAUSE_MS_MAX: u64 = 3_600_000;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let mut all = of_replicas(facts);
    all.extend(facts.status.slot_balance.iter().flat_map(uneven));
    all
}

/// Each oversized slot is a cause of its own. All other uneven shards have the same remedy.
fn uneven(slots: &SlotStatus) -> Vec<Trouble> {
    const SPLIT: &str = "split that key or hash tag, or list the database in `spread` under [databases]";
    let (oversized, others): (Vec<_>, Vec<_>) = slots.report.uneven().partition(|share| share.oversized.is_some());
    let of_slot = |share: &ShardShare| Trouble::new(TroubleKind::UnevenShards, &share.shard, uneven_text(share), SPLIT);
    let mut all = Vec::from_iter(oversized.into_iter().map(of_slot));
    if let Some(worst) = others.iter().max_by_key(|share| share.size_percent.max(share.load_percent)) {
        let advice = match slots.measured {
            None => "set `slots = \"measured\"` under [placement]",
            Some(_) => "slots move by themselves; `pontoon autopilot` shows what they wait for",
        };
        let about = named(others.iter().map(|share| &share.shard)).unwrap_or_default();
        all.push(Trouble::new(TroubleKind::UnevenShards, about, worst.text(), advice));
    }
    all
}

fn of_replicas(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let Some(autopilot) = &facts.status.autopilot else { return Vec::new() };
    let blocked = autopilot.round.blocked().map(|waiting| {
        let shards = named(&waiting.shards).unwrap_or_default();
        let says = format!("cannot {} {shards}: {}", waiting.motive.name(), waiting.reason);
        Trouble::new(
            TroubleKind::RepairBlocked,
            shards,
            says,
            "start the dead nodes, make room, or add new nodes; `pontoon autopilot` shows more",
        )
    });
    let old = autopilot.pauses.iter().filter(|pause| autopilot.now_ms.saturating_sub(pause.since_ms) > PAUSE_MS_MAX);
    let paused = old.map(|pause| {
        let about = pause.node.as_ref().map_or(CLUSTER, |node| node.as_str());
        let advice = "when the maintenance is over, run `pontoon autopilot resume`";
        Trouble::new(TroubleKind::AutopilotPaused, about, autopilot.pause_text(pause), advice)
            .since(Some(pause.since_ms))
    });
    blocked.chain(paused).collect()
}
