//! Replies that wait for nodes, such as for the count of a `PUBLISH` in a transaction, or for all nodes to confirm a subscription.
//!
//! Connection commands write their replies immediately, and leave a *blank* (a placeholder) for what they cannot know yet. The client gets
//! the reply once all its blanks are filled.

use std::collections::VecDeque;

use slab::Slab;

use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::routing::route::command_of;
use crate::frontend::{ClientRef, Frontend};
use crate::proxy::raft::RaftShards;
use crate::topology::Slot;

/// What fills a blank.
#[derive(Debug)]
pub enum Errand {
    /// No bytes, once all nodes know this worker's subscriptions.
    Sync,
    /// A relay's reply to this request, which has a slot if its channel is sharded.
    Relay(Option<Slot>, Vec<u8>),
    /// The reply to this subscription change, which runs once all earlier blanks are filled.
    Change(Vec<u8>),
}

/// What waits for a node's response.
#[derive(Clone, Copy, Debug)]
pub enum Recipient {
    /// The request with this ID. The response is its entire reply.
    Request(u64),
    /// A held reply, and the index of the blank.
    Blank(usize, usize),
    /// A client whose next request [waits](super::barriers).
    Barrier(ClientRef),
}

#[derive(Debug)]
struct HeldReply {
    request: u64,
    bytes: Vec<u8>,
    /// Each blank's offset in `bytes`, and its contents.
    blanks: Vec<(usize, Vec<u8>)>,
    /// The errands that have not started, with the indexes of their blanks.
    errands: VecDeque<(usize, Errand)>,
    /// The number of errands in flight.
    missing: usize,
    /// Guards against reentry, because an errand may complete while it is being started.
    is_advancing: bool,
}

#[derive(Debug, Default)]
pub struct Blanks {
    /// The blanks of the reply that is being written.
    open: Vec<(usize, Errand)>,
    held: Slab<HeldReply>,
}

impl Blanks {
    pub fn leave(&mut self, offset: usize, errand: Errand) {
        self.open.push((offset, errand));
    }

    pub const fn are_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether an earlier command of the reply that is being written has not taken effect yet.
    pub fn have_pending_effects(&self) -> bool {
        self.open.iter().rev().any(|(_, errand)| !matches!(errand, Errand::Sync))
    }
}

impl Frontend<RaftShards> {
    /// Holds back the reply that was just written, and starts the errands that fill its blanks.
    pub(in crate::proxy::raft) fn hold_reply(&mut self, request: RequestKey, bytes: Vec<u8>) {
        self.requests[request].state = State::Scattered;
        let all = &mut self.backend.messages.blanks;
        let open = std::mem::take(&mut all.open);
        let blanks = open.iter().map(|(offset, _)| (*offset, Vec::new())).collect();
        let (request, errands) = (self.requests.id(request), open.into_iter().map(|(_, it)| it).enumerate().collect());
        let held = all.held.insert(HeldReply { request, bytes, blanks, errands, missing: 0, is_advancing: false });
        self.advance_reply(held);
    }

    /// Delivers a response to its recipient, whose client may have disconnected.
    pub(super) fn fill(&mut self, recipient: Recipient, bytes: &[u8]) {
        let (held, number) = match recipient {
            Recipient::Request(id) => {
                return self.requests.find(id).into_iter().for_each(|it| self.answer(it, bytes, None));
            }
            Recipient::Barrier(client) => {
                self.backend.messages.barriers.pass(client);
                return self.clients.wake(client);
            }
            Recipient::Blank(held, number) => (held, number),
        };
        let all = &mut self.backend.messages.blanks.held;
        all[held].blanks[number].1 = bytes.to_vec();
        all[held].missing -= 1;
        if !all[held].is_advancing {
            self.advance_reply(held);
        }
    }

    /// Starts the errands that are ready, and answers the client if none remain.
    fn advance_reply(&mut self, held: usize) {
        loop {
            let reply = &mut self.backend.messages.blanks.held[held];
            let is_due =
                reply.errands.front().is_some_and(|(_, it)| reply.missing == 0 || !matches!(it, Errand::Change(_)));
            reply.is_advancing = is_due;
            let Some((number, errand)) = is_due.then(|| reply.errands.pop_front()).flatten() else { break };
            reply.missing += 1;
            let (request, recipient) = (reply.request, Recipient::Blank(held, number));
            match errand {
                Errand::Sync => self.sync_hubs(recipient),
                Errand::Relay(slot, command) => self.relay(slot, command, recipient),
                Errand::Change(command) => {
                    let lines = self.change_for(request, &command).unwrap_or_default();
                    self.fill(recipient, &lines);
                }
            }
        }
        if self.backend.messages.blanks.held[held].missing == 0 {
            self.finish_reply(held);
        }
    }

    /// Runs a deferred subscription change. Returns `None` if the client has disconnected.
    fn change_for(&mut self, request: u64, command: &[u8]) -> Option<Vec<u8>> {
        let (id, mut spans, mut lines) = (self.requests[self.requests.find(request)?].client, Vec::new(), Vec::new());
        let (spec, args) = command_of(command, &mut spans)?;
        self.change_subscriptions(id, spec, args, &mut lines);
        Some(lines)
    }

    fn finish_reply(&mut self, held: usize) {
        let HeldReply { request, bytes, blanks, .. } = self.backend.messages.blanks.held.remove(held);
        let Some(request) = self.requests.find(request) else { return };
        let (mut reply, mut from) = (self.clients.take_buffer(), 0);
        for (offset, filling) in blanks {
            reply.extend_from_slice(&bytes[std::mem::replace(&mut from, offset)..offset]);
            reply.extend_from_slice(&filling);
        }
        reply.extend_from_slice(&bytes[from..]);
        self.answer_with(request, reply);
    }
}
