//! `CLIENT PAUSE`: suspends all requests, or only writes, until a deadline.

use crate::net::Moment;

/// The most recently requested pause. The default has already expired.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientPause {
    until: Moment,
    writes_only: bool,
}

impl ClientPause {
    pub const fn new(until: Moment, writes_only: bool) -> Self {
        Self { until, writes_only }
    }

    /// Whether a request must wait now. `writes` is called only if the result depends on it.
    #[inline]
    pub fn holds(&self, now: Moment, writes: impl FnOnce() -> bool) -> bool {
        now < self.until && (!self.writes_only || writes())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_pause_is_over_in_time_and_may_be_for_writes_alone() {
        let at = |ms| Moment::at(Duration::from_millis(ms));
        let (all, writes) = (ClientPause::new(at(10), false), ClientPause::new(at(10), true));
        assert!(all.holds(at(9), || false) && !all.holds(at(10), || true));
        assert!(writes.holds(at(9), || true) && !writes.holds(at(9), || false));
        assert!(!ClientPause::default().holds(at(0), || true));
    }
}
