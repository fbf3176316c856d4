//! Tracks how long requests wait before they are accepted, for the slow log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sampling::RequestSampler;
use crate::net::Moment;
use crate::proxy::process::{ClientId, WaitedFor};

/// Shorter holds are normal, and are not logged whatever the threshold.
const HOLD_MIN: Duration = Duration::from_millis(10);

/// The requests that wait to be accepted, at most one per client.
#[derive(Debug, Default)]
pub struct Holds {
    held: BTreeMap<ClientId, Hold>,
    /// The hold whose request is being retried now, if it belongs in the slow log.
    overdue: Option<Hold>,
}

#[derive(Clone, Copy, Debug)]
pub struct Hold {
    pub since: Moment,
    pub waits_for: WaitedFor,
}

impl Holds {
    pub fn insert(&mut self, id: ClientId, hold: Hold) {
        self.held.insert(id, hold);
    }

    pub fn forget(&mut self, id: ClientId) {
        self.held.remove(&id);
    }

    /// Takes a client's hold, whose request is retried next. After a long hold, the sampler is made to inspect that request.
    #[inline]
    pub fn begin_retry(
        &mut self,
        id: ClientId,
        now: Moment,
        slow_from: Option<Duration>,
        sampler: &mut RequestSampler,
    ) -> Option<Hold> {
        let hold = self.held.remove(&id)?;
        if slow_from.is_some_and(|slow| now.since(hold.since) >= slow.max(HOLD_MIN)) {
            self.overdue = Some(hold);
            sampler.inspect_next();
        }
        Some(hold)
    }

    /// The hold of the request that was just accepted, if it was long.
    pub const fn take_overdue(&mut self) -> Option<Hold> {
        self.overdue.take()
    }

    /// Continues the hold from its original start, unless the request was accepted.
    pub fn end_retry(&mut self, id: ClientId, hold: Hold, is_accepted: bool) {
        self.overdue = None;
        if !is_accepted {
            self.held.entry(id).or_insert(hold).since = hold.since;
        }
    }
}
