//! Tracks what delayed a queue's requests, so that errors and the slow log can report what each one waited for.
//!
//! Delays are recorded only off the fast path: on a refusal, a lost connection, or when no node is available.

use std::time::Duration;

use super::Request;
use super::client::RaftClient;
use super::dispatch::NODES_LOST_MAX;
use super::queue::RequestQueue;
use super::request::PendingKind;
use crate::net::Moment;
use crate::protocol::errors::Cause;
use crate::protocol::internal::frame::RefusalReason;
use crate::proxy::clients::State;
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::WaitedFor;

/// A queue's most recent period of delay, which may have had several causes in a row.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delay {
    /// When the delay was last observed.
    until: Moment,
    /// The latest cause and its duration.
    latest: (WaitedFor, Duration),
    /// The longest-lasting cause and its duration.
    longest: (WaitedFor, Duration),
}

impl Delay {
    /// Records that a request has waited for something since it arrived at `accepted_at`, or since the previous call.
    pub fn note(&mut self, waited_for: WaitedFor, accepted_at: Moment, now: Moment) {
        if self.until <= accepted_at {
            *self = Self { until: accepted_at, ..Self::default() };
        }
        let so_far = if self.latest.0 == waited_for { self.latest.1 } else { Duration::ZERO };
        self.latest = (waited_for, so_far + now.since(self.until));
        self.until = now;
        if self.latest.1 >= self.longest.1 {
            self.longest = self.latest;
        }
    }

    /// The main cause of delay for a request that arrived at `accepted_at`, if it was delayed for at least half of its time.
    fn of(&self, accepted_at: Moment, now: Moment) -> Option<WaitedFor> {
        (self.until > accepted_at && self.until.since(accepted_at) >= now.since(self.until)).then_some(self.longest.0)
    }
}

/// The cause of delay that a refusal implies, if any.
pub const fn of_refusal(reason: RefusalReason) -> Option<WaitedFor> {
    use RefusalReason as R;
    match reason {
        R::NotLeader | R::Dropped | R::Unknown => Some(WaitedFor::Leader),
        R::NotOwner => Some(WaitedFor::MovingSlot),
        R::Loading | R::Behind | R::ExpiryUnsettled | R::NoReplica => Some(WaitedFor::LaggingReplica),
        R::Busy | R::Backpressure => Some(WaitedFor::BusyShard),
        R::Locked | R::RoundTrips | R::ShardSilent | R::SlotMoving | R::Shed => None,
        R::Superseded | R::DeadlinePassed | R::Forgotten | R::Cancelled | R::DiskFull | R::TooLong | R::NoSource => {
            None
        }
    }
}

pub fn cause_of_failure(request: &Request, client: &RaftClient, routing: &RoutingTable, now: Moment) -> Cause {
    let named = request.backend.refused.filter(|reason| reason.is_timeout()).and_then(Cause::of_refusal);
    let has_leader = routing.leader_node(request.shard).is_some();
    let lacks_participant = request.backend.down_participant.is_some_and(|shard| routing.leader_node(shard).is_none());
    let is_first = request.backend.previous_in_queue.some().is_none();
    match (cause_of_slowness(request, 0, client, routing, now), named) {
        _ if request.backend.read.nodes_lost >= NODES_LOST_MAX => Cause::Slow,
        (WaitedFor::Leader, _) => Cause::NoLeader,
        (WaitedFor::BusyShard, _) => Cause::Overload,
        (_, Some(cause)) => cause,
        _ if !has_leader => Cause::NoLeader,
        _ if lacks_participant => Cause::SilentShard,
        (WaitedFor::MovingSlot, _) => Cause::MovingSlot,
        (WaitedFor::FullLink, _) => Cause::FullLink,
        (WaitedFor::LaggingReplica, _) => Cause::LaggingReplica,
        (WaitedFor::Locks, _) => Cause::Locks,
        _ if request.backend.refused == Some(RefusalReason::Busy) => Cause::Overload,
        _ if request.state != State::InFlight && !is_first => Cause::EarlierRequests,
        _ => Cause::Slow,
    }
}

/// What a request waited for. Called when it is answered or fails.
pub fn cause_of_slowness(
    request: &Request,
    reply_bytes: usize,
    client: &RaftClient,
    routing: &RoutingTable,
    now: Moment,
) -> WaitedFor {
    let delay = client.queue(request.shard).and_then(RequestQueue::delay);
    let is_overdue = request.deadline.has_passed(now);
    match delay.and_then(|delay| delay.of(request.accepted_at, now)) {
        Some(waited_for) => waited_for,
        None if is_overdue && routing.leader_node(request.shard).is_none() => WaitedFor::Leader,
        // Replies are never empty, so the request is failing without even a refusal from its node.
        None if reply_bytes == 0 && request.state == State::InFlight => WaitedFor::SilentNode,
        None if request.backend.refused == Some(RefusalReason::Locked) => WaitedFor::Locks,
        None if request.backend.has_moved || request.backend.refused == Some(RefusalReason::SlotMoving) => {
            WaitedFor::MovingSlot
        }
        None if matches!(request.backend.kind, PendingKind::CrossShard { .. }) => WaitedFor::Locks,
        None => match WaitedFor::by_kind(request, reply_bytes) {
            WaitedFor::Node if request.backend.read.after_writes => WaitedFor::EarlierRequests,
            other => other,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    #[test]
    fn what_lasted_longest_is_to_blame_if_it_took_half_of_the_time() {
        let mut delay = Delay::default();
        assert_eq!(delay.of(at(0), at(50)), None);
        delay.note(WaitedFor::SilentNode, at(100), at(1600));
        (1601..1700).for_each(|ms| delay.note(WaitedFor::Leader, at(100), at(ms)));
        assert_eq!(delay.of(at(100), at(1705)), Some(WaitedFor::SilentNode));
        assert_eq!(delay.of(at(1700), at(1750)), None, "it came later");

        delay.note(WaitedFor::SilentNode, at(5000), at(5002));
        assert_eq!(delay.of(at(5000), at(5100)), None, "something else took the rest");
        (5003..5400).for_each(|ms| delay.note(WaitedFor::Leader, at(5000), at(ms)));
        assert_eq!(delay.of(at(5000), at(5405)), Some(WaitedFor::Leader), "the first delay is forgotten");
    }
}
