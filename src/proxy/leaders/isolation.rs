//! What follows when a worker lacks nodes: whether another proxy would serve its clients better, and when they have missed notifications.
//!
//! A node that no proxy reaches is as good as dead. One that others reach may lead or relay for them, and it reports a gap only when this
//! worker is back, which may be never.

use std::collections::BTreeSet;
use std::time::Duration;

use super::link::Links;
use super::roster;
use super::table::RoutingTable;
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::internal::pubsub::{KEPT, NoticeKind};
use crate::topology::NodeName;

const ASK_EVERY: Duration = Duration::from_secs(1);
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Isolation {
    asked: Option<Moment>,
    /// When a node last listed the nodes that each other proxy lacks, and those lists.
    others: Option<(Moment, Vec<BTreeSet<NodeName>>)>,
    without_leader: GapTimer,
    without_relay: GapTimer,
}

/// Fires each time that a condition has held for as long as nodes retain notifications.
#[derive(Debug, Default)]
struct GapTimer(Option<Moment>);

impl GapTimer {
    fn fires(&mut self, holds: bool, now: Moment) -> bool {
        let is_due = holds && self.0.take_if(|since| now.since(*since) >= KEPT).is_some();
        self.0 = holds.then(|| self.0.unwrap_or(now));
        is_due && !planted::is(Bug::SilentFeed)
    }
}

impl Isolation {
    pub fn receive(&mut self, payload: &[u8], now: Moment) -> Result<(), FrameError> {
        self.others = Some((now, serde_json::from_slice(payload).map_err(|_| FrameError::Malformed("reach"))?));
        Ok(())
    }

    /// Asks about the other proxies if that is due. Returns the kinds of notification that clients may have missed.
    pub fn tick(&mut self, routing: &RoutingTable, links: &mut Links, now: Moment) -> &'static [NoticeKind] {
        if routing.lacking().next().is_none() {
            *self = Self::default();
            return &[];
        }
        self.others.take_if(|(at, _)| now.since(*at) >= ANSWER_AGE_MAX);
        if self.asked.is_none_or(|at| now.since(at) >= ASK_EVERY)
            && let Some(node) = roster::source(links, routing)
        {
            self.asked = Some(now);
            links.send(node, |out| put_message(out, Kind::Reach, |_| {}));
        }
        let is_reached =
            |node: &NodeName| self.others.iter().flat_map(|(_, all)| all).any(|lacks| !lacks.contains(node));
        let lacks_relay = routing.lacking().any(is_reached);
        let lacks_leader = match routing.reach() {
            Reach::MissesLeader | Reach::NoShard | Reach::Nothing => true,
            // The replicas that know of a leader may all be out of reach.
            Reach::AllThatLead => lacks_relay,
            Reach::Starting | Reach::All => false,
        };
        match (self.without_leader.fires(lacks_leader, now), self.without_relay.fires(lacks_relay, now)) {
            (true, _) => &NoticeKind::ALL,
            (false, true) => &[NoticeKind::Messages],
            (false, false) => &[],
        }
    }

    /// The worker's reach, for its readiness. A leader that is missing does not count if no other proxy has them all.
    pub fn reach(&self, routing: &RoutingTable) -> Reach {
        let reach = routing.reach();
        let Some((_, others)) = self.others.as_ref().filter(|_| reach == Reach::MissesLeader) else { return reach };
        let is_shared = others.iter().all(|lacks| routing.leader_names().any(|leader| lacks.contains(leader)));
        if is_shared && !planted::is(Bug::UnreadyTogether) { Reach::AllThatLead } else { reach }
    }
}
