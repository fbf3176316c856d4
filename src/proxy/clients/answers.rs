//! The answers that were made below the frontend, such as timeouts and search results. Only the frontend delivers an answer, because
//! that may call any feature, which may send further requests.
//!
//! Invariant: nothing is sent for a client that has listed answers. One of them may be the failure that aborts its pipeline.

use std::collections::VecDeque;

use super::core::{BackendState, Core};
use super::request::{RequestKey, State};
use crate::proxy::process::{ClientId, ClientRef};

/// Listed answers, oldest first.
#[derive(Debug, Default)]
pub struct AnswerList(VecDeque<Listed>);

#[derive(Debug)]
struct Listed {
    client: ClientRef,
    /// The request's ID. Its record is freed if the client closes meanwhile.
    request: u64,
    reply: Vec<u8>,
}

impl<B: BackendState> Core<B> {
    /// Lists the answer to a request that is in no queue. A reply that a shard sends for it later is ignored.
    pub fn answer_later(&mut self, key: RequestKey, reply: Vec<u8>) {
        self.requests.change_id(key);
        let request = &mut self.requests[key];
        debug_assert!(!matches!(request.state, State::Free | State::Ready | State::Answered), "it is answered once");
        // Whether it was split decides what its failure means for the pipeline.
        if request.state != State::Scattered {
            request.state = State::Answered;
        }
        let client = &mut self.clients[request.client];
        client.listed_answers += 1;
        self.answers.0.push_back(Listed { client: client.reference(request.client), request: request.id(key), reply });
    }

    /// Like [`Self::answer_later`], for the text of an error.
    pub fn fail_later(&mut self, key: RequestKey, error: &str) {
        self.answer_later(key, format!("-{error}\r\n").into());
    }

    #[inline]
    pub fn has_answers(&self) -> bool {
        !self.answers.0.is_empty()
    }

    /// Removes the oldest answer whose client is still connected. Its request is `None` if that was withdrawn.
    pub fn next_answer(&mut self) -> Option<(ClientId, Option<RequestKey>, Vec<u8>)> {
        loop {
            let Listed { client, request, reply } = self.answers.0.pop_front()?;
            if let Some(found) = self.clients.find(client) {
                found.listed_answers -= 1;
                return Some((client.id, self.requests.find(request), reply));
            }
        }
    }
}
