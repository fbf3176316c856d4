//! Holds the reply to a request that may have published through the log, until the subscribers' workers have its messages.
//!
//! The node that has answered has also sent the messages, and is asked for a *receipt*. It returns that like the reply to a `PUBLISH`:
//! once all those workers have confirmed. So the client's next message cannot overtake these, whichever way it takes.

use std::time::Duration;

use super::fences::timeout;
use crate::net::Moment;
use crate::protocol::internal::pubsub::{LANES, ToHub};
use crate::proxy::leaders::Links;
use crate::proxy::process::NodeIndex;

/// A receipt is an empty request in this lane, which has no messages.
pub const RECEIPT_LANE: u8 = LANES as u8;

#[derive(Debug)]
struct Awaited {
    node: NodeIndex,
    number: u64,
    asked: Moment,
    request: u64,
    reply: Vec<u8>,
}

/// The replies that wait, oldest first.
#[derive(Debug, Default)]
pub struct Receipts {
    last_number: u64,
    awaited: Vec<Awaited>,
}

impl Receipts {
    pub const fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Holds the reply to the request with this ID.
    pub fn hold(&mut self, node: NodeIndex, (request, reply): (u64, Vec<u8>), links: &mut Links, now: Moment) {
        // A request of this turn has not been written yet, so it serves all replies of the turn.
        if self.awaited.last().is_none_or(|last| (last.node, last.asked) != (node, now)) {
            self.last_number += 1;
            let receipt =
                ToHub::Relay { lane: RECEIPT_LANE, sequence: self.last_number, age: Duration::ZERO, request: &[] };
            links.send_to_hub(node, receipt);
        }
        self.awaited.push(Awaited { node, number: self.last_number, asked: now, request, reply });
    }

    /// Removes the replies that a receipt covers, with the IDs of their requests.
    pub fn confirm(&mut self, node: NodeIndex, number: u64) -> Vec<(u64, Vec<u8>)> {
        self.release(|it| it.node == node && it.number <= number)
    }

    /// Removes those whose node is late. They are committed, so their clients must not get an error. The node itself waits for a hung
    /// worker for about one timeout.
    pub fn expire(&mut self, round_trip: Duration, now: Moment) -> Vec<(u64, Vec<u8>)> {
        self.release(|it| now.since(it.asked) >= timeout(round_trip) * 5)
    }

    fn release(&mut self, is_due: impl Fn(&Awaited) -> bool) -> Vec<(u64, Vec<u8>)> {
        self.awaited.extract_if(.., |it| is_due(it)).map(|it| (it.request, it.reply)).collect()
    }
}
