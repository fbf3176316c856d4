//! Problems of automatic placement: moves that cannot go on, and pauses that may have been forgotten.

use super::{CLUSTER, Trouble};
use crate::dashboard::overview::ClusterFacts;
use crate::protocol::prose::named;
use crate::protocol::reports::vitals::TroubleKind;

const PAUSE_MS_MAX: u64 = 3_600_000;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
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
