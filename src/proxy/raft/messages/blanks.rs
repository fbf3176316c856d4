//! Replies that wait for nodes: the count of a `PUBLISH` in a transaction, or the word of all that they know of a subscription.
//!
//! Commands of the connection write their replies at once, and leave a blank for what they cannot know. The client gets the reply when all
//! its blanks are filled.

use slab::Slab;

use crate::frontend::Frontend;
use crate::frontend::request::{RequestKey, State};
use crate::proxy::raft::RaftShards;
use crate::topology::Slot;

/// What fills a blank.
#[derive(Debug)]
pub enum Errand {
    /// Nothing, once all nodes know what this worker listens to.
    Sync,
    /// A relay's reply to this request, which has a slot if its channel is sharded.
    Relay(Option<Slot>, Vec<u8>),
}

/// Who waits for a node's word.
#[derive(Clone, Copy, Debug)]
pub enum Recipient {
    /// The request of this id, whose whole reply it is.
    Request(u64),
    /// A held reply, and which of its blanks.
    Blank(usize, usize),
}

#[derive(Debug)]
struct HeldReply {
    request: u64,
    bytes: Vec<u8>,
    /// Where in `bytes` each belongs, and what fills it.
    blanks: Vec<(usize, Vec<u8>)>,
    missing: usize,
}

/// All replies with blanks.
#[derive(Debug, Default)]
pub struct Blanks {
    /// Those of the reply that is being written.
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
}

impl Frontend<RaftShards> {
    /// Keeps the reply that was just written, and asks for what it lacks.
    pub(in crate::proxy::raft) fn hold_reply(&mut self, request: RequestKey, bytes: Vec<u8>) {
        self.requests[request].state = State::Scattered;
        let all = &mut self.backend.messages.blanks;
        let open = std::mem::take(&mut all.open);
        let blanks = open.iter().map(|(offset, _)| (*offset, Vec::new())).collect();
        let held =
            all.held.insert(HeldReply { request: self.requests.id(request), bytes, blanks, missing: open.len() });
        for (number, (_, errand)) in open.into_iter().enumerate() {
            match errand {
                Errand::Sync => self.sync_hubs(Recipient::Blank(held, number)),
                Errand::Relay(slot, request) => self.relay(slot, request, Recipient::Blank(held, number)),
            }
        }
    }

    /// Gives a recipient what it waits for. Its client may be gone.
    pub(super) fn fill(&mut self, recipient: Recipient, bytes: &[u8]) {
        let (held, number) = match recipient {
            Recipient::Request(id) => {
                return self.requests.find(id).into_iter().for_each(|it| self.answer(it, bytes, None));
            }
            Recipient::Blank(held, number) => (held, number),
        };
        let all = &mut self.backend.messages.blanks.held;
        all[held].blanks[number].1 = bytes.to_vec();
        all[held].missing -= 1;
        if all[held].missing > 0 {
            return;
        }
        let HeldReply { request, bytes, blanks, .. } = all.remove(held);
        let Some(request) = self.requests.find(request) else { return };
        let (mut reply, mut from) = (self.pooled_buffer(), 0);
        for (offset, filling) in blanks {
            reply.extend_from_slice(&bytes[std::mem::replace(&mut from, offset)..offset]);
            reply.extend_from_slice(&filling);
        }
        reply.extend_from_slice(&bytes[from..]);
        self.answer_with(request, reply);
    }
}
