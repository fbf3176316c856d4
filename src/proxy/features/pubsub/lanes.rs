//! Sends published messages to a relay node.
//!
//! All workers choose the same relay for a lane, so all subscribers see the same order. `PUBLISH` uses a single lane, which matches the
//! total order of one Redis server. Sharded channels are spread over the other lanes.
//!
//! Invariant: a relay is sent all unsettled messages of its lane, in order.

use std::collections::VecDeque;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::placeholders::Recipient;
use crate::net::Moment;
use crate::protocol::internal::pubsub::{LANES, ToHub};
use crate::proxy::leaders::{Links, RoutingTable};
use crate::proxy::process::{NodeIndex, WorkerLimits};

const NOT_RELAYED: &str = "UNAVAILABLE no node could be reached in time; nothing was published";
const RELAY_SILENT: &str = "TIMEOUT no node answered in time; a message may or may not reach its subscribers";

#[derive(Debug)]
struct Outgoing {
    sequence: u64,
    accepted_at: Moment,
    request: Vec<u8>,
    /// `None` once it is answered.
    recipient: Option<Recipient>,
}

/// An ordered sequence of requests to a relay.
#[derive(Debug, Default)]
pub struct PublishLane {
    number: u8,
    /// The relay node and its connection number.
    relay: Option<(NodeIndex, u64)>,
    unsettled: VecDeque<Outgoing>,
    last_sequence: u64,
    /// The highest sequence number sent to any relay.
    sent: u64,
}

impl PublishLane {
    pub fn all() -> [Self; LANES] {
        std::array::from_fn(|number| Self { number: number as u8, ..Self::default() })
    }

    pub fn publish(
        &mut self,
        request: Vec<u8>,
        recipient: Recipient,
        routing: &RoutingTable,
        links: &mut Links,
        now: Moment,
    ) {
        if self.relay.is_none() {
            self.choose_relay(routing, links, now);
        }
        self.last_sequence += 1;
        let recipient = Some(recipient);
        self.unsettled.push_back(Outgoing { sequence: self.last_sequence, accepted_at: now, request, recipient });
        self.send(self.unsettled.len() - 1, links, now);
    }

    /// Sends the messages from index `from` on, if the relay is connected.
    fn send(&mut self, from: usize, links: &mut Links, now: Moment) {
        if let Some((node, _)) = self.relay.filter(|(node, link)| links[*node].hub.number() == *link) {
            for Outgoing { sequence, accepted_at, request, .. } in self.unsettled.range(from..) {
                let age = now.since(*accepted_at);
                links.send_to_hub(node, ToHub::Relay { lane: self.number, sequence: *sequence, age, request });
            }
            self.sent = self.last_sequence;
        }
    }

    pub const fn is_used(&self) -> bool {
        self.last_sequence > 0
    }

    /// Chooses the relay by rendezvous hashing. A new one is sent all unsettled messages.
    pub fn choose_relay(&mut self, routing: &RoutingTable, links: &mut Links, now: Moment) {
        let best = links.nodes().filter(|node| routing.node(*node).up).max_by_key(|node| {
            let name = routing.node(*node).name.as_str();
            (links[*node].hub.is_warm(now), xxh3_64_with_seed(name.as_bytes(), self.number.into()))
        });
        let best = best.map(|node| (node, links[node].hub.number()));
        if std::mem::replace(&mut self.relay, best) != best {
            self.send(0, links, now);
        }
    }

    /// Gives up the oldest unanswered request if it is overdue. Returns its recipient and the error.
    pub fn next_expired(&mut self, limits: &WorkerLimits, now: Moment) -> Option<(Recipient, &'static str)> {
        // They are answered in order.
        let at = self.unsettled.partition_point(|it| it.recipient.is_none());
        let first =
            self.unsettled.get_mut(at).filter(|it| now.since(it.accepted_at) >= limits.timeout(it.request.len()))?;
        let recipient = first.recipient.take()?;
        if first.sequence <= self.sent {
            return Some((recipient, RELAY_SILENT));
        }
        self.unsettled.remove(at);
        Some((recipient, NOT_RELAYED))
    }

    /// Handles a relay's report that a request is answered, settled, or both. Returns the recipient of the reply.
    pub fn acknowledge(
        &mut self,
        node: NodeIndex,
        sequence: u64,
        has_reply: bool,
        is_settled: bool,
        links: &Links,
    ) -> Option<Recipient> {
        self.relay.filter(|relay| *relay == (node, links[node].hub.number()))?;
        let unsettled = &mut self.unsettled;
        let at = unsettled.binary_search_by_key(&sequence, |it| it.sequence).ok()?;
        // A node that becomes the relay again may resume in the middle. It was resent everything, and will answer that too.
        if at > 0 && unsettled[at - 1].recipient.is_some() {
            return None;
        }
        let recipient = unsettled[at].recipient.take_if(|_| has_reply);
        if is_settled && unsettled[at].recipient.is_none() {
            unsettled.drain(..=at);
        }
        recipient
    }
}
