//! A link without requests rests, and carries fewer heartbeats. A worker that uses few nodes thus costs the others little.
//!
//! Invariant: a link with an unanswered request never rests, because a node detaches the blocked clients of a worker that seems stalled.

use std::time::Duration;

use crate::net::Moment;

#[derive(Debug, Default)]
pub struct LinkRest {
    was_used: bool,
    /// When it was last seen in use. `None` while it rests.
    used_at: Option<Moment>,
}

impl LinkRest {
    #[inline]
    pub const fn note_use(&mut self) {
        self.was_used = true;
    }

    /// Returns whether the link rests. `has_requests` is called only when it is about to.
    pub fn review(&mut self, now: Moment, has_requests: impl FnOnce() -> bool) -> bool {
        if std::mem::take(&mut self.was_used) {
            self.used_at = Some(now);
        } else if self.used_at.is_some_and(|at| now.since(at) >= AT_REST_AFTER) {
            self.used_at = has_requests().then_some(now);
        }
        self.used_at.is_none()
    }
}

/// The time without requests after which a worker ticks less often, and a link carries fewer heartbeats.
pub const AT_REST_AFTER: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_rests_only_after_its_last_request_was_answered() {
        let at = |periods| Moment::at(AT_REST_AFTER * periods);
        let mut rest = LinkRest::default();
        rest.note_use();
        assert!(!rest.review(at(0), || false));
        assert!(!rest.review(at(1), || true));
        assert!(rest.review(at(2), || false));
        rest.note_use();
        assert!(!rest.review(at(3), || false));
    }
}
