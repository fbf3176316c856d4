//! Finds followers that are slow to answer reads, so that the routing table avoids them for a while.
//!
//! It looks at the age of reads in the periodic scan of requests. So the data path does nothing for it, and a follower is noticed
//! before its answer comes. A read that has waited elsewhere may be blamed on it too, which only sends reads to the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Request, Requests};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::clients::State;
use crate::proxy::leaders::{Avoided, Links, RoutingTable};
use crate::proxy::process::{NodeIndex, ShardIndex};

/// A read is slow after this long, plus so many round trips to the leader.
const SLOW_TIME: Duration = Duration::from_millis(100);
const SLOW_ROUND_TRIPS: u32 = 3;
const AVOIDED_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct SlowFollowers {
    avoided_until: BTreeMap<ShardIndex, Moment>,
}

/// The node of the shard's leader, if this is a read at another.
fn leader_beside(request: &Request, routing: &RoutingTable) -> Option<NodeIndex> {
    let is_read = request.state == State::InFlight && !request.write && !request.is_idle();
    is_read.then(|| routing.leader_node(request.shard))?.filter(|leader| *leader != request.backend.node)
}

impl SlowFollowers {
    pub fn scan(&mut self, requests: &Requests, links: &Links, routing: &mut RoutingTable, now: Moment) {
        for (shard, _) in self.avoided_until.extract_if(.., |_, until| now >= *until) {
            routing.set_avoided(shard, None);
        }
        let is_slow = |request: &Request| {
            let Some(beyond) = now.since(request.accepted_at).checked_sub(SLOW_TIME) else { return false };
            let round_trip = leader_beside(request, routing).and_then(|leader| links[leader].health.round_trip());
            round_trip.is_some_and(|round_trip| beyond > round_trip * SLOW_ROUND_TRIPS)
        };
        for request in requests.select(is_slow).into_iter().map(|key| &requests[key]) {
            if !routing.avoids(request.shard, request.backend.node, request.sent_level()) && !request.may_take_long() {
                self.avoid(request, routing, now);
            }
        }
    }

    /// Handles a replica's refusal of a read for which it was too far behind.
    pub fn note_behind(&mut self, request: &Request, routing: &mut RoutingTable, now: Moment) {
        if request.sent_level() == ReadLevel::Strong && leader_beside(request, routing).is_some() {
            self.avoid(request, routing, now);
        }
    }

    fn avoid(&mut self, request: &Request, routing: &mut RoutingTable, now: Moment) {
        if planted::is(Bug::ReadsStick) {
            return;
        }
        routing.set_avoided(request.shard, Some(Avoided { node: request.backend.node, level: request.sent_level() }));
        self.avoided_until.insert(request.shard, now + AVOIDED_TIME);
    }

    /// The number of shards with an avoided follower.
    pub fn count(&self) -> usize {
        self.avoided_until.len()
    }
}
