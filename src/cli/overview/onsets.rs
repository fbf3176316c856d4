//! What who looks again and again knows beyond the nodes: since when it has seen a trouble, and which ones come in waves.

use super::troubles::Trouble;
use crate::protocol::vitals::TroubleKind;

/// Requests that wait fail together, every few seconds. So a trouble of the load stays for so long.
const WAVE_MS: u64 = 3000;
/// After so long without a look, nothing is known of the time between.
const GAP_MS: u64 = 10_000;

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
            trouble.since_ms = trouble.since_ms.into_iter().chain(seen_since).min();
        }
        self.seen = troubles.iter().map(|trouble| (trouble.clone(), now_ms)).collect();
        for (trouble, seen_ms) in before {
            let comes_in_waves = matches!(trouble.kind, TroubleKind::RequestsFail | TroubleKind::SlowAnswers);
            if comes_in_waves && now_ms.abs_diff(seen_ms) < WAVE_MS {
                troubles.push(trouble.clone());
                self.seen.push((trouble, seen_ms));
            }
        }
        troubles.sort_by_key(|trouble| trouble.kind);
    }
}
