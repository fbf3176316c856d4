//! `CLIENT PAUSE`: suspends all requests, or only writes, until a deadline.

use super::session::Session;
use super::transaction::Transaction;
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec};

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

    /// Whether this request has to wait for the end of the pause.
    #[inline]
    pub fn holds_request<'a>(&self, now: Moment, spec: &CommandSpec, session: impl FnOnce() -> &'a Session) -> bool {
        let commits = || spec.id == CommandId::Exec && session().transaction().is_some_and(Transaction::writes);
        self.holds(now, || spec.is_write() || spec.publishes() || commits())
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
