//! Lets a long pipeline continue past its pub/sub messages (docs/internals/order.md).
//!
//! A message must follow its client's earlier requests. In a short pipeline it waits in the input, and so do the requests behind it. In a
//! long one that would cost a round trip for each message, so it is *deferred*: it takes its place in the reply order, and is sent when
//! its turn comes. The same applies to the messages of a transaction, once that has committed.
//!
//! Invariants: a message is sent only when all earlier requests of its client are answered, or are messages that it cannot overtake. While
//! a client has deferred requests, nothing changes how their replies are written.

use std::fmt::Debug;

use bytes::Bytes;

use super::{UNBATCHED_MAX, is_stateless};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::errors::Cause;
use crate::protocol::internal::pubsub::LANES;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::resp::request::{Args, Span};
use crate::proxy::clients::{Answer, Deferred, NO_REPLIES, ReplyPlan, RequestKey, State};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::ClientId;
use crate::proxy::routing::backend::{Acceptance, Backend};
use crate::proxy::routing::capabilities::{Capability, PubSub};
use crate::topology::Slot;

/// The slot of a request's channel, if that is sharded.
pub fn slot_of(spec: &CommandSpec, args: Args<'_>) -> Option<Slot> {
    (spec.id == CommandId::SPublish).then(|| Slot::of_key(args.get(1)))
}

/// Messages keep their order within a lane. `PUBLISH` has the first, and sharded channels are spread over the others.
pub fn lane_of(slot: Option<Slot>) -> usize {
    slot.map_or(0, |slot| 1 + slot.index() % (LANES - 1))
}

impl Deferred {
    /// One bit for each lane of its sharded channels. `slot` is that of its record.
    fn sharded_lanes(&self, slot: Option<Slot>) -> u64 {
        const { assert!(LANES <= u64::BITS as usize) };
        let add = |lanes: u64, slot| lanes | 1 << lane_of(Some(slot));
        match self {
            Self::Message => slot.into_iter().fold(0, add),
            Self::Exec(plan) => plan.filter_map_local(slot_of).fold(0, add),
        }
    }
}

/// The length of the pipeline that is being parsed. It is measured only if a message needs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Length {
    #[default]
    Unknown,
    Wanted,
    Short,
    Long,
}

/// The deferred requests of one client.
#[derive(Debug, Default)]
pub struct DeferredRequests {
    /// Includes the transactions that their shards have not answered yet.
    count: u32,
    length: Length,
}

impl DeferredRequests {
    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    #[inline]
    pub(super) const fn forget_length(&mut self) {
        self.length = Length::Unknown;
    }

    pub(super) fn wants_length(&self) -> bool {
        self.length == Length::Wanted
    }

    /// `None` if the request has to be offered again, once the pipeline is measured.
    fn is_in_long_pipeline(&mut self) -> Option<bool> {
        if self.length == Length::Unknown {
            self.length = Length::Wanted;
        }
        (!self.wants_length()).then_some(self.length == Length::Long)
    }
}

impl ReplyPlan {
    /// Whether the client's later requests can be accepted before the connection commands of this transaction have run.
    pub(crate) fn can_be_deferred(&self) -> bool {
        !self.any_local(|spec, _| !spec.publishes() && !is_stateless(spec))
    }

    fn publishes(&self) -> bool {
        self.any_local(|spec, _| spec.publishes())
    }
}

/// Accepting requests.
impl<B: Backend> Frontend<B> {
    /// `behind` is the input after the request that is being accepted.
    pub(super) fn measure_pipeline(
        &mut self,
        id: ClientId,
        behind: &[u8],
        spans: &mut Vec<Span>,
        scratch: &mut Vec<u8>,
    ) {
        let client = &self.clients[id];
        let short_max = client.session.order().requests().map_or(UNBATCHED_MAX, |limit| limit.max(UNBATCHED_MAX));
        let missing = short_max - client.count_unanswered(&self.requests, short_max);
        let is_long = self.has_buffered(id, behind, missing, spans, scratch);
        self.clients[id].order.deferred.length = if is_long { Length::Long } else { Length::Short };
    }

    /// Accepts `PUBLISH` or `SPUBLISH`.
    pub fn handle_published(
        &mut self,
        pubsub: B::PubSub,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        let slot = slot_of(spec, args);
        let client = &mut self.clients[id];
        let is_due = client.newest().map(|last| &self.requests[last]).is_none_or(|last| {
            let is_in_flight = last.state == State::Scattered && matches!(last.answer, Answer::Plain);
            is_in_flight && last.command.id() == spec.id && lane_of(last.slot) == lane_of(slot)
        });
        if !is_due {
            let Some(is_long) = client.order.deferred.is_in_long_pipeline() else { return Acceptance::Later };
            if !is_long && self.clients.wait_for_replies(id) {
                return Acceptance::Later;
            }
        }
        let key = self.allocate_request(id, spec, args.bytes().len());
        let request = &mut self.requests[key];
        request.state = State::Scattered;
        request.slot = slot;
        if is_due {
            pubsub.publish(self, key, args.bytes().to_vec());
        } else {
            request.bytes.extend_from_slice(args.bytes());
            request.answer = Answer::Deferred(Deferred::Message);
            self.clients[id].order.deferred.count += 1;
        }
        Acceptance::Accepted
    }

    /// Whether the connection commands in a client's transaction are deferred. `None` if its `EXEC` has to be offered again.
    pub(crate) fn defers_exec(&mut self, id: ClientId) -> Option<bool> {
        let client = &mut self.clients[id];
        let deferrable =
            client.session.transaction().filter(|it| !it.scripts.changes_registry).and_then(|it| it.plan());
        let Some(plan) = deferrable.filter(|plan| B::PubSub::SUPPORT.is_some() && plan.can_be_deferred()) else {
            return (!self.waits_for_deferred(id)).then_some(false);
        };
        if !plan.publishes() || client.order.deferred.is_in_long_pipeline()? {
            return Some(true);
        }
        // An item of a batch cannot make later requests wait.
        let is_item = client.order.is_batching();
        (!self.clients.wait_for_replies(id)).then_some(is_item)
    }

    /// Counts a transaction that is about to be sent.
    pub(crate) fn defer_exec(&mut self, id: ClientId, plan: &mut ReplyPlan) {
        plan.is_deferred = true;
        self.clients[id].order.deferred.count += 1;
    }

    /// Makes a client's next request wait for the earlier replies, if some are deferred. Returns whether it has to.
    pub fn waits_for_deferred(&mut self, id: ClientId) -> bool {
        self.clients[id].order.has_deferred() && self.clients.wait_for_replies(id)
    }
}

/// Sending them.
impl<B: Backend> Frontend<B> {
    /// Handles the shard's answer to a deferred transaction.
    pub(crate) fn deferred_exec_answered(
        &mut self,
        key: RequestKey,
        plan: Box<ReplyPlan>,
        body: &[u8],
        large: Option<Bytes>,
    ) {
        let answer = large.as_deref().unwrap_or(body);
        let id = self.requests[key].client;
        if is_error(answer) || is_null(answer) || !plan.publishes() {
            return self.finish_deferred_exec(key, &plan, answer);
        }
        let request = &mut self.requests[key];
        request.keep_reply(body, large);
        request.state = State::Scattered;
        request.answer = Answer::Deferred(Deferred::Exec(plan));
        if self.clients[id].oldest() == Some(key) {
            self.clients.note_publisher(id);
        }
    }

    fn finish_deferred_exec(&mut self, key: RequestKey, plan: &ReplyPlan, answer: &[u8]) {
        let id = self.requests[key].client;
        self.clients[id].order.deferred.count -= 1;
        let mut reply = self.clients.take_buffer();
        self.merge_locally(id, Some(key), plan, answer, &DatabaseKeys::default(), &mut reply);
        self.answer_with(key, reply);
    }

    /// Sends the messages of a client whose turn has come. This runs at the end of a turn, so that they go together.
    pub(crate) fn send_deferred(&mut self, pubsub: B::PubSub, id: ClientId) {
        for key in self.due_messages(id) {
            self.env.stats().deferred_messages.add(1);
            let request = &mut self.requests[key];
            let bytes = std::mem::take(&mut request.bytes);
            let large = request.large.take();
            match std::mem::replace(&mut request.answer, Answer::Plain) {
                Answer::Deferred(Deferred::Message) => {
                    self.clients[id].order.deferred.count -= 1;
                    pubsub.publish(self, key, bytes);
                }
                Answer::Deferred(Deferred::Exec(plan)) => {
                    self.finish_deferred_exec(key, &plan, large.as_deref().unwrap_or(&bytes));
                }
                _ => unreachable!("sending a message answers no other"),
            }
        }
    }

    /// The deferred requests before a client's first other unanswered one, as far as they keep their order if they are sent together.
    fn due_messages(&self, id: ClientId) -> Vec<RequestKey> {
        let mut due = Vec::new();
        let mut lanes = 0;
        for key in self.requests.chain_from(self.clients[id].oldest()) {
            let request = &self.requests[key];
            match &request.answer {
                Answer::Deferred(deferred) => lanes |= deferred.sharded_lanes(request.slot),
                _ if request.state == State::Ready || planted::is(Bug::MessageOvertakesWrite) => continue,
                _ => break,
            }
            if lanes.count_ones() > 1 && !due.is_empty() && !planted::is(Bug::ShardedMessagesRace) {
                break;
            }
            due.push(key);
        }
        due
    }

    /// Fails the messages behind the request that has aborted a pipeline. Those before it, and those of a transaction that has committed,
    /// are still sent.
    pub(super) fn fail_messages_behind(&mut self, failed: RequestKey) {
        let id = self.requests[failed].client;
        if !self.clients[id].order.has_deferred() || planted::is(Bug::MessageOutlivesFailure) {
            return;
        }
        let has_no_effect = |key: &RequestKey| match self.requests[*key].answer {
            Answer::Deferred(Deferred::Message) => true,
            Answer::Deferred(Deferred::Exec(_)) => self.requests[*key].body() == NO_REPLIES,
            _ => false,
        };
        let behind = Vec::from_iter(self.requests.chain_from(self.requests[failed].next.some()).filter(has_no_effect));
        for key in behind {
            self.requests[key].answer = Answer::Plain;
            self.clients[id].order.deferred.count -= 1;
            self.fail_later(key, &Cause::EarlierFailure.not_executed());
        }
    }
}
