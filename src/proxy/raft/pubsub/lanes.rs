//! Sends published messages to a relay node.
//!
//! All workers choose the same relay for a lane, so all subscribers see the same order. `PUBLISH` uses a single lane, which matches the
//! total order of one Redis server. Sharded channels are spread over the other lanes.
//!
//! Invariant: a relay is sent all unsettled messages of its lane, in order.

use std::collections::VecDeque;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::blanks::Recipient;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::routing::request::State;
use crate::frontend::{ClientId, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::errors;
use crate::protocol::internal::pubsub::{LANES, ToHub, check_channel};
use crate::protocol::resp::request::Args;
use crate::proxy::raft::RaftShards;
use crate::topology::Slot;

const NOT_RELAYED: &str = "UNAVAILABLE no node could be reached in time; nothing was published";
const RELAY_SILENT: &str = "TIMEOUT no node answered in time; a message may or may not reach its subscribers";
/// A larger message would congest the connections that requests share.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
struct Outgoing {
    sequence: u64,
    born: Moment,
    request: Vec<u8>,
    /// `None` once it is answered.
    recipient: Option<Recipient>,
}

/// An ordered sequence of requests to a relay.
#[derive(Debug, Default)]
pub struct PublishLane {
    /// The relay node and its connection number.
    relay: Option<(NodeIndex, u64)>,
    unsettled: VecDeque<Outgoing>,
    last_sequence: u64,
    /// The highest sequence number sent to any relay.
    sent: u64,
}

/// The slot of a request's channel, if that is sharded.
pub fn slot_of(spec: &CommandSpec, args: Args<'_>) -> Option<Slot> {
    (spec.id == CommandId::SPublish).then(|| Slot::of_key(args.get(1)))
}

fn lane_of(slot: Option<Slot>) -> usize {
    slot.map_or(0, |slot| 1 + slot.index() % (LANES - 1))
}

impl Frontend<RaftShards> {
    /// Accepts `PUBLISH` or `SPUBLISH`. It is sent once the client's earlier requests are answered, so that subscribers see their writes.
    /// It may also directly follow a message in the same lane.
    pub(in crate::proxy::raft) fn take_publish(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Taken {
        if let Err(error) = check_channel(args.get(1)) {
            return self.reject(id, &error);
        }
        let slot = slot_of(spec, args);
        let last = self.clients[id].last.some().map(|last| &self.requests[last]);
        let follows = last.is_some_and(|it| {
            it.state == State::Scattered && it.command.id() == spec.id && lane_of(it.slot) == lane_of(slot)
        });
        if !follows && self.clients.must_drain(id) {
            return Taken::Later;
        }
        self.join_hubs();
        let request = self.claim_whole(id, spec, args.bytes().len());
        (self.requests[request].state, self.requests[request].slot) = (State::Scattered, slot);
        self.relay(slot, args.bytes().to_vec(), Recipient::Request(self.requests.id(request)));
        Taken::Yes
    }

    pub(super) fn relay(&mut self, slot: Option<Slot>, request: Vec<u8>, recipient: Recipient) {
        if request.len() > MESSAGE_BYTES_MAX {
            return self.fail(recipient, &errors::too_large("the message", MESSAGE_BYTES_MAX));
        }
        let number = lane_of(slot);
        if self.backend.messages.lanes[number].relay.is_none() {
            self.choose_relay(number);
        }
        let lane = &mut self.backend.messages.lanes[number];
        lane.last_sequence += 1;
        let (sequence, at) = (lane.last_sequence, lane.unsettled.len());
        lane.unsettled.push_back(Outgoing { sequence, born: self.now, request, recipient: Some(recipient) });
        self.stats.relayed.add(1);
        self.send_lane(number, at);
    }

    /// Sends a lane's messages from index `from` on, if its relay is connected.
    fn send_lane(&mut self, number: usize, from: usize) {
        let mut lane = std::mem::take(&mut self.backend.messages.lanes[number]);
        if let Some((node, _)) = lane.relay.filter(|(node, link)| self.backend.links[node.at()].hub.number == *link) {
            for Outgoing { sequence, born, request, .. } in lane.unsettled.range(from..) {
                let age = self.now.since(*born);
                self.tell_hub(node, ToHub::Relay { lane: number as u8, sequence: *sequence, age, request });
            }
            lane.sent = lane.last_sequence;
        }
        self.backend.messages.lanes[number] = lane;
    }

    fn choose_relay(&mut self, number: usize) {
        let nodes = self.backend.routing.nodes().iter().zip(&self.backend.links).zip(0..);
        let best = nodes.filter(|((node, _), _)| node.up).max_by_key(|((node, link), _)| {
            (link.hub.seasoned_at <= self.now, xxh3_64_with_seed(node.name.as_str().as_bytes(), number as u64))
        });
        let best = best.map(|((_, link), index)| (NodeIndex(index), link.hub.number));
        if std::mem::replace(&mut self.backend.messages.lanes[number].relay, best) != best {
            self.send_lane(number, 0);
        }
    }

    /// Chooses new relays after nodes connect or disconnect, and fails overdue requests.
    pub(super) fn review_lanes(&mut self) {
        for number in 0..LANES {
            if self.backend.messages.lanes[number].last_sequence > 0 {
                self.choose_relay(number);
                self.expire_lane(number);
            }
        }
    }

    fn expire_lane(&mut self, number: usize) {
        loop {
            let lane = &mut self.backend.messages.lanes[number];
            // They are answered in order.
            let at = lane.unsettled.partition_point(|it| it.recipient.is_none());
            let is_overdue =
                |it: &&mut Outgoing| self.now.since(it.born) >= self.settings.limits.patience(it.request.len());
            let Some(first) = lane.unsettled.get_mut(at).filter(is_overdue) else { return };
            let (Some(recipient), was_sent) = (first.recipient.take(), first.sequence <= lane.sent) else { return };
            if !was_sent {
                lane.unsettled.remove(at);
            }
            self.fail(recipient, if was_sent { RELAY_SILENT } else { NOT_RELAYED });
        }
    }

    fn fail(&mut self, recipient: Recipient, error: &str) {
        self.fill(recipient, format!("-{error}\r\n").as_bytes());
    }

    /// Handles a relay's report that a request is answered, settled, or both.
    pub(super) fn take_relayed(
        &mut self,
        node: NodeIndex,
        (number, sequence): (u8, u64),
        reply: Option<&[u8]>,
        is_settled: bool,
    ) {
        let relay = Some((node, self.backend.links[node.at()].hub.number));
        let lane = self.backend.messages.lanes.get_mut(usize::from(number)).filter(|lane| lane.relay == relay);
        let Some(PublishLane { unsettled, .. }) = lane else { return };
        let Ok(at) = unsettled.binary_search_by_key(&sequence, |it| it.sequence) else { return };
        // A node that becomes the relay again may resume in the middle. It was resent everything, and will answer that too.
        if at > 0 && unsettled[at - 1].recipient.is_some() {
            return;
        }
        let answered = reply.and_then(|reply| Some((unsettled[at].recipient.take()?, reply)));
        if is_settled && unsettled[at].recipient.is_none() {
            unsettled.drain(..=at);
        }
        answered.into_iter().for_each(|(recipient, reply)| self.fill(recipient, reply));
    }
}
