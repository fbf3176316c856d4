//! Replies that wait for nodes, such as for the count of a `PUBLISH` in a transaction, or for all nodes to confirm a subscription.
//!
//! Connection commands write their replies immediately, and leave a placeholder for what they cannot know yet. The client gets the reply
//! once all its placeholders are filled.

use std::collections::VecDeque;

use slab::Slab;

use crate::proxy::process::ClientRef;
use crate::proxy::routing::lane_of;
use crate::topology::Slot;

/// What fills a placeholder.
#[derive(Debug)]
pub enum Step {
    /// No bytes, once all nodes know this worker's subscriptions.
    Sync,
    /// A relay's reply to a request, which has a slot if its channel is sharded. No bytes if its client wants no replies.
    Relay { slot: Option<Slot>, request: Vec<u8>, is_muted: bool },
    /// The reply to this subscription change, which runs once all earlier placeholders are filled.
    Change(Vec<u8>),
}

/// What waits for a node's response.
#[derive(Clone, Copy, Debug)]
pub enum Recipient {
    /// The request with this ID. The response is its entire reply.
    Request(u64),
    /// A held reply, and the index of the placeholder.
    Placeholder(usize, usize),
    /// A client whose next request [waits](super::barriers).
    Barrier(ClientRef),
}

#[derive(Debug)]
struct HeldReply {
    request: u64,
    bytes: Vec<u8>,
    /// Each placeholder's offset in `bytes`, and its contents unless it is muted.
    contents: Vec<(usize, Option<Vec<u8>>)>,
    /// The steps that have not started, with the indexes of their placeholders.
    steps: VecDeque<(usize, Step)>,
    /// The number of steps in flight.
    missing: usize,
    /// The lane of the latest sharded message.
    lane: Option<usize>,
    /// Guards against reentry, because a step may complete while it is being started.
    is_advancing: bool,
}

impl HeldReply {
    /// Sharded messages that are in flight together keep their order only within one lane. They have no order with those of `PUBLISH`.
    fn may_start(&self, step: &Step) -> bool {
        self.missing == 0
            || match step {
                Step::Sync | Step::Relay { slot: None, .. } => true,
                Step::Relay { slot, .. } => self.lane.is_none_or(|lane| lane == lane_of(*slot)),
                Step::Change(_) => false,
            }
    }
}

#[derive(Debug, Default)]
pub struct Placeholders {
    /// The placeholders of the reply that is being written.
    open: Vec<(usize, Step)>,
    held: Slab<HeldReply>,
}

impl Placeholders {
    pub fn leave(&mut self, offset: usize, step: Step) {
        self.open.push((offset, step));
    }

    pub const fn are_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether an earlier command of the reply that is being written has not taken effect yet.
    pub fn have_pending_effects(&self) -> bool {
        self.open.iter().rev().any(|(_, step)| !matches!(step, Step::Sync))
    }

    /// Holds back the reply that was just written for the request with this ID. Returns its key.
    pub fn hold(&mut self, request: u64, bytes: Vec<u8>) -> usize {
        let open = std::mem::take(&mut self.open);
        let is_muted = |step: &Step| matches!(step, Step::Relay { is_muted: true, .. });
        let contents = open.iter().map(|(offset, step)| (*offset, (!is_muted(step)).then(Vec::new))).collect();
        let steps = open.into_iter().map(|(_, step)| step).enumerate().collect();
        self.held.insert(HeldReply { request, bytes, contents, steps, missing: 0, lane: None, is_advancing: false })
    }

    /// Fills a placeholder. Returns whether the caller has to advance the reply.
    pub fn fill(&mut self, held: usize, index: usize, bytes: &[u8]) -> bool {
        let reply = &mut self.held[held];
        if let (_, Some(content)) = &mut reply.contents[index] {
            bytes.clone_into(content);
        }
        reply.missing -= 1;
        !reply.is_advancing
    }

    /// The ID of the request that a held reply belongs to.
    pub fn request_of(&self, held: usize) -> Option<u64> {
        self.held.get(held).map(|reply| reply.request)
    }

    /// The next step that may start, with the ID of its request and the recipient of its result.
    pub fn next_step(&mut self, held: usize) -> Option<(Step, u64, Recipient)> {
        let reply = &mut self.held[held];
        reply.is_advancing = reply.steps.front().is_some_and(|(_, step)| reply.may_start(step));
        let (index, step) = reply.is_advancing.then(|| reply.steps.pop_front())??;
        reply.missing += 1;
        if let Step::Relay { slot: slot @ Some(_), .. } = step {
            reply.lane = Some(lane_of(slot));
        }
        Some((step, reply.request, Recipient::Placeholder(held, index)))
    }

    /// Removes a reply whose steps have all completed, and returns it with the ID of its request.
    pub fn take_complete(&mut self, held: usize, buffer: impl FnOnce() -> Vec<u8>) -> Option<(u64, Vec<u8>)> {
        let HeldReply { request, bytes, contents, .. } =
            (self.held[held].missing == 0).then(|| self.held.remove(held))?;
        let (mut reply, mut from) = (buffer(), 0);
        for (offset, content) in contents {
            reply.extend_from_slice(&bytes[std::mem::replace(&mut from, offset)..offset]);
            reply.extend_from_slice(&content.unwrap_or_default());
        }
        reply.extend_from_slice(&bytes[from..]);
        Some((request, reply))
    }
}
