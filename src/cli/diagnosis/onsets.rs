//! Determines when each problem began: from the nodes' reports if possible, and otherwise from successive polls.

use std::collections::BTreeMap;

use super::connectivity::Connectivity;
use super::troubles::Trouble;
use crate::cli::status::gather::Insights;
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::compact::CompactSort;

/// A problem that a node detects this soon after starting is assumed to predate the start.
const FOUND_AT_START_MS: u64 = 1000;
/// Waiting requests fail in waves, every few seconds, so a load problem stays visible for this long.
const WAVE_MS: u64 = 3000;
/// After a gap this long between polls, start times cannot be inferred from the previous poll.
const GAP_MS: u64 = 10_000;

/// The start times that the nodes report, by kind and subject. The latest observed start wins, because a partitioned node misses all other
/// nodes and all leaders from the start of its own partition.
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

/// The problems of the previous poll, each with the time at which it was last seen.
#[derive(Debug, Default)]
pub struct Onsets {
    seen: Vec<(Trouble, u64)>,
    looked_ms: u64,
}

impl Onsets {
    /// Completes this poll's problems with what earlier polls saw, and sorts them by severity.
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
        troubles.compact_sort_by_key(Trouble::rank);
    }
}
