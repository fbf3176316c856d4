//! A measured round trip, and how much of it timeouts add to their fixed part (docs/internals/timeouts.md).
//!
//! A link has no sample for two seconds. Moves and cross-shard transactions still make progress then, because
//! their timeouts also grow with each retry.

use std::time::Duration;

/// The estimate is the shortest of this many recent samples, so one stall does not lengthen any timeout.
const SAMPLES: usize = 3;
/// The fixed parts of all timeouts already cover a round trip below this.
const LOCAL_MAX: Duration = Duration::from_millis(10);
/// Timeouts stop growing here. Elections fail over longer round trips anyway.
const ALLOWANCE_MAX: Duration = Duration::from_millis(500);

/// The recent round trips to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundTrip {
    /// The newest first.
    samples: [Option<Duration>; SAMPLES],
}

impl RoundTrip {
    pub fn note(&mut self, took: Duration) {
        self.samples.rotate_right(1);
        self.samples[0] = Some(took);
    }

    /// The newest sample.
    pub const fn last(&self) -> Option<Duration> {
        self.samples[0]
    }

    /// The shortest recent sample, or zero before the first one.
    pub fn estimate(&self) -> Duration {
        self.samples.into_iter().flatten().min().unwrap_or_default()
    }

    /// What a timeout adds for each round trip that it covers: zero on a local network.
    pub fn allowance(&self) -> Duration {
        let estimate = self.estimate();
        if estimate < LOCAL_MAX { Duration::ZERO } else { estimate.min(ALLOWANCE_MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowance_ms(samples_ms: &[u64]) -> u128 {
        let mut round_trip = RoundTrip::default();
        samples_ms.iter().for_each(|ms| round_trip.note(Duration::from_millis(*ms)));
        round_trip.allowance().as_millis()
    }

    #[test]
    fn timeouts_follow_a_lasting_delay_and_ignore_a_stall() {
        assert_eq!(allowance_ms(&[]), 0);
        assert_eq!(allowance_ms(&[2, 9, 3]), 0, "a local network");
        assert_eq!(allowance_ms(&[200]), 200);
        assert_eq!(allowance_ms(&[1, 3000, 900]), 0, "a stall");
        assert_eq!(allowance_ms(&[1, 45, 40, 41]), 40, "the route got longer");
        assert_eq!(allowance_ms(&[200, 200, 200, 1]), 0, "the route got shorter");
        assert_eq!(allowance_ms(&[9000]), 500);
    }
}
