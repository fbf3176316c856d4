//! Since when there is a trouble: as the nodes know it, and else as who looks again and again does.

use std::collections::BTreeMap;

use super::connectivity::Connectivity;
use super::troubles::Trouble;
use crate::protocol::reports::vitals::TroubleKind;
use crate::status::gather::Insights;

/// What a node has found so soon after its start was there before.
const FOUND_AT_START_MS: u64 = 1000;
/// Requests that wait fail together, every few seconds. So a trouble of the load stays for so long.
const WAVE_MS: u64 = 3000;
/// After so long without a look, nothing is known of the time between.
const GAP_MS: u64 = 10_000;

/// By the kind of a trouble and what it is about. The last who saw it begin counts, since a node that is cut off misses all others, and
/// all leaders, from then on.
pub fn of_nodes<'a>(insights: &'a Insights, connectivity: &Connectivity<'_>) -> BTreeMap<(&'a str, &'a str), u64> {
    let (mut found, mut seen) = (BTreeMap::new(), BTreeMap::new());
    for (node, insight) in insights {
        let up_ms = connectivity.members.get(node).map_or(0, |report| report.up_ms);
        for condition in &insight.vitals.conditions {
            let (what, since) = ((&*condition.kind, &*condition.about), insight.at_ms.saturating_sub(condition.for_ms));
            if condition.for_ms.saturating_add(FOUND_AT_START_MS) >= up_ms {
                found.entry(what).and_modify(|first| *first = since.min(*first)).or_insert(since);
            } else {
                seen.entry(what).and_modify(|last| *last = since.max(*last)).or_insert(since);
            }
        }
    }
    found.extend(seen);
    found
}

/// The troubles of the last look, each with when it was last seen.
#[derive(Debug, Default)]
pub struct Onsets {
    seen: Vec<(Trouble, u64)>,
    looked_ms: u64,
}

impl Onsets {
    /// Completes the troubles of this look by those before, and puts the worst first.
    pub fn carry(&mut self, troubles: &mut Vec<Trouble>, now_ms: u64) {
        let was_watching = now_ms.abs_diff(std::mem::replace(&mut self.looked_ms, now_ms)) <= GAP_MS;
        let mut before = std::mem::take(&mut self.seen);
        for trouble in troubles.iter_mut().filter(|_| was_watching) {
            let known = before.iter().position(|(it, _)| (it.kind, &it.about) == (trouble.kind, &trouble.about));
            let seen_since = known.map_or(Some(now_ms), |at| before.swap_remove(at).0.since_ms);
            trouble.since_ms = trouble.since_ms.or(seen_since);
        }
        self.seen = troubles.iter().map(|trouble| (trouble.clone(), now_ms)).collect();
        for (trouble, seen_ms) in before {
            let comes_in_waves = matches!(trouble.kind, TroubleKind::RequestsFail | TroubleKind::SlowAnswers);
            if comes_in_waves && now_ms.abs_diff(seen_ms) < WAVE_MS {
                troubles.push(trouble.clone());
                self.seen.push((trouble, seen_ms));
            }
        }
        troubles.sort_by_key(Trouble::rank);
    }
}
