//! A leader's *lulls*, in which it starts no cross-shard work, so that reads over all keys can succeed (docs/internals/order.md).
//!
//! They are not logged, because no read trusts them.
//!
//! Invariant: on the leader that keeps the schedule, a lull never grows longer, and the next begins only after as much time again.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{TxnAction, TxnActions};
use crate::net::Moment;
use crate::node::answers::{Client, Ticket};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::lull::LullRequest;

#[derive(Debug)]
struct Lull {
    began: Moment,
    until: Moment,
    readers: BTreeSet<Client>,
    /// The requests that wait for running work, and until when.
    draining: Vec<(Ticket, Moment)>,
}

#[derive(Debug, Default)]
pub struct Lulls {
    current: Option<Lull>,
    /// When the next may begin.
    next_at: Moment,
    /// The requests for the next, and the lengths that they ask for.
    waiting: Vec<(Ticket, Duration)>,
}

impl Lulls {
    #[inline]
    pub const fn is_on(&self) -> bool {
        self.current.is_some()
    }

    /// Whether [`Self::review`] has something to do, now or later.
    #[inline]
    pub const fn is_busy(&self) -> bool {
        self.is_on() || !self.waiting.is_empty()
    }

    pub fn ask(&mut self, request: LullRequest, ticket: Ticket, now: Moment, actions: &mut TxnActions) {
        match request {
            LullRequest::Begin(length) => match &mut self.current {
                Some(lull) if lull.until.since(now) >= length / 2 && !lull.readers.is_empty() => {
                    lull.readers.insert(ticket.sender());
                    answer(ticket, lull.until.since(now), actions);
                }
                _ => self.waiting.push((ticket, length)),
            },
            LullRequest::Hold(length) => {
                let lull = self.current.get_or_insert_with(|| Lull::new(now, length));
                // A reader that has begun the lull here asks for the time that was left a round trip ago.
                if lull.readers.insert(ticket.sender()) {
                    lull.until = lull.until.max(now + length);
                }
                lull.draining.push((ticket, now + length / 2));
            }
            LullRequest::End => {
                self.current.iter_mut().for_each(|lull| _ = lull.readers.remove(&ticket.sender()));
                answer(ticket, Duration::ZERO, actions);
            }
        }
    }

    pub fn end_if_over(&mut self, now: Moment, actions: &mut TxnActions) {
        if let Some(lull) = self.current.take_if(|lull| lull.until <= now || lull.readers.is_empty()) {
            self.next_at = now + now.since(lull.began);
            lull.draining.into_iter().for_each(|(ticket, _)| answer(ticket, Duration::ZERO, actions));
        }
    }

    /// Begins the next lull if it is due, and answers the requests that need not wait for running work any longer.
    pub fn review(&mut self, is_drained: bool, now: Moment, actions: &mut TxnActions) {
        if let Some(Lull { until, draining, .. }) = &mut self.current {
            let ready = draining.extract_if(.., |(_, latest)| is_drained || *latest <= now);
            ready.for_each(|(ticket, _)| answer(ticket, until.since(now), actions));
        } else if let Some(length) = self.waiting.iter().map(|(_, length)| *length).max()
            && self.next_at <= now
        {
            let lull = self.current.insert(Lull::new(now, length));
            for (ticket, _) in self.waiting.drain(..) {
                lull.readers.insert(ticket.sender());
                answer(ticket, length, actions);
            }
        }
    }

    /// Forgets everything. The proxies ask the next leader.
    pub fn reset(&mut self, actions: &mut TxnActions) {
        let Self { current, waiting, .. } = std::mem::take(self);
        let draining = current.into_iter().flat_map(|lull| lull.draining).map(|(ticket, _)| ticket);
        for ticket in draining.chain(waiting.into_iter().map(|(ticket, _)| ticket)) {
            actions.refuse(ticket, RefusalReason::NotLeader);
        }
    }
}

impl Lull {
    fn new(now: Moment, length: Duration) -> Self {
        Self { began: now, until: now + length, readers: BTreeSet::new(), draining: Vec::new() }
    }
}

fn answer(ticket: Ticket, left: Duration, actions: &mut TxnActions) {
    actions.0.push(TxnAction::Reply(ticket, format!(":{}\r\n", left.as_millis()).into()));
}
