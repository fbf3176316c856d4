//! Lets a long pipeline continue past its pub/sub messages (docs/internals/order.md).
//!
//! A message must follow its client's earlier requests. In a short pipeline it waits in the input, and so do the requests behind it. In a
//! long one that would cost a round trip for each message, so it is *deferred*: it takes its place in the reply order, and is sent when
//! its turn comes. At order limit `all`, a later write waits for it.
//!
//! Invariants: a message is sent only when all earlier requests of its client are answered, or are messages that it cannot overtake. While
//! a client has deferred requests, nothing changes how their replies are written.

use super::{Stage, UNBATCHED_MAX, is_stateless, only_reads, reaches_shard};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::errors::Cause;
use crate::protocol::internal::pubsub::LANES;
use crate::protocol::resp::request::{Args, Span};
use crate::proxy::clients::{Acceptance, Answer, ReplyPlan, Request, RequestKey, State, Transaction};
use crate::proxy::process::{ClientId, OrderLimit};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::router::Router;
use crate::topology::Slot;

/// The slot of a request's channel, if that is sharded.
pub fn slot_of(spec: &CommandSpec, args: Args<'_>) -> Option<Slot> {
    (spec.id == CommandId::SPublish).then(|| Slot::of_key(args.get(1)))
}

/// Messages keep their order within a lane. `PUBLISH` has the first, and sharded channels are spread over the others.
pub fn lane_of(slot: Option<Slot>) -> usize {
    slot.map_or(0, |slot| 1 + slot.index() % (LANES - 1))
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
    pub(super) count: u32,
    length: Length,
    /// Whether a message may be unanswered, at order limit `all`.
    pub(super) may_publish: bool,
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
        !self.any_local(|spec, _| !is_stateless(spec))
    }
}

/// Whether a request is a write that has to wait for its client's earlier messages.
pub(super) fn follows_message<B: Backend>(router: &mut Router<B>, id: ClientId, spec: &CommandSpec) -> bool {
    let client = &router.core.clients[id];
    if !client.order.deferred.may_publish || !reaches_shard(spec, client.session.in_multi()) || only_reads(spec) {
        return false;
    }
    let is_publishing = router.is_publishing(id);
    router.core.clients[id].order.deferred.may_publish = is_publishing;
    is_publishing
}

/// Accepting requests.
impl<B: Backend> Router<B> {
    /// `behind` is the input after the request that is being accepted.
    pub(super) fn measure_pipeline(
        &mut self,
        id: ClientId,
        behind: &[u8],
        spans: &mut Vec<Span>,
        scratch: &mut Vec<u8>,
    ) {
        let client = &self.core.clients[id];
        let short_max = client.session.order().requests().map_or(UNBATCHED_MAX, |limit| limit.max(UNBATCHED_MAX));
        let missing = short_max - client.count_unanswered(&self.core.requests, short_max);
        let is_long = self.has_buffered(id, behind, missing, spans, scratch);
        self.core.clients[id].order.deferred.length = if is_long { Length::Long } else { Length::Short };
    }

    /// Accepts `PUBLISH` or `SPUBLISH`. Returns its request, if the caller has to send the message now.
    pub fn accept_message(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<RequestKey, Acceptance> {
        let slot = slot_of(spec, args);
        let client = &mut self.core.clients[id];
        let is_due = client.newest().map(|last| &self.core.requests[last]).is_none_or(|last| {
            let is_in_flight = last.state == State::Scattered && matches!(last.answer, Answer::Plain);
            is_in_flight && last.command.id() == spec.id && lane_of(last.slot) == lane_of(slot)
        });
        if !is_due {
            let is_long = client.order.deferred.is_in_long_pipeline().ok_or(Acceptance::Later)?;
            if !is_long {
                self.core.clients.await_replies(id)?;
            }
        }
        let client = &mut self.core.clients[id];
        if client.session.order() == OrderLimit::ALL && !planted::is(Bug::WriteOvertakesMessage) {
            client.order.deferred.may_publish = true;
            if client.order.stage == Stage::Unordered {
                client.order.stage = Stage::Comparing;
            }
        }
        let key = self.allocate_request(id, spec, args.bytes().len());
        let request = &mut self.core.requests[key];
        request.state = State::Scattered;
        request.slot = slot;
        if is_due {
            return Ok(key);
        }
        request.bytes.extend_from_slice(args.bytes());
        request.answer = Answer::Deferred;
        self.core.clients[id].order.deferred.count += 1;
        Err(Acceptance::Accepted)
    }

    /// Whether the connection commands in a client's transaction are deferred.
    pub fn defers_exec(&self, id: ClientId) -> bool {
        let transaction = self.core.clients[id].session.transaction().filter(|it| !it.scripts.changes_registry);
        B::HAS_MESSAGES && transaction.and_then(Transaction::plan).is_some_and(ReplyPlan::can_be_deferred)
    }

    /// Whether the logged messages of a transaction could overtake its client's earlier requests. Those in the same shard's queue, or in
    /// the same batch, keep their order in the log.
    pub fn could_message_overtake(&mut self, id: ClientId, destination: Option<Destination>) -> bool {
        let client = &self.core.clients[id];
        if client.order.is_batching() || planted::is(Bug::LoggedMessageOvertakes) {
            return false;
        }
        let Some(Destination::Shard(location)) = destination else { return true };
        // Messages, held replies and split requests are in no queue.
        let has_unqueued = client.records(&self.core.requests).any(|request| request.state == State::Scattered);
        has_unqueued || !self.backend.uses_only(&mut self.core, id, location.shard)
    }

    /// Whether a `PUBLISH` or `SPUBLISH` of a client is unanswered.
    pub(super) fn is_publishing(&self, id: ClientId) -> bool {
        let is_message =
            |request: &Request<B>| matches!(request.command.id(), CommandId::Publish | CommandId::SPublish);
        self.core.clients[id]
            .records(&self.core.requests)
            .any(|request| is_message(request) && request.state != State::Ready)
    }

    /// Counts a transaction that is about to be sent.
    pub fn defer_exec(&mut self, id: ClientId, plan: &mut ReplyPlan) {
        plan.is_deferred = true;
        self.core.clients[id].order.deferred.count += 1;
    }

    /// Makes a client's next request wait for the earlier replies, if some are deferred. Returns whether it has to.
    pub fn waits_for_deferred(&mut self, id: ClientId) -> bool {
        self.core.clients[id].order.has_deferred() && self.core.clients.wait_for_replies(id)
    }
}

/// Sending them.
impl<B: Backend> Router<B> {
    /// The deferred requests before a client's first other unanswered one, as far as they keep their order if they are sent together.
    pub fn due_messages(&self, id: ClientId) -> Vec<RequestKey> {
        let mut due = Vec::new();
        // One bit for each lane of sharded channels.
        const { assert!(LANES <= u64::BITS as usize) };
        let mut lanes = 0_u64;
        for key in self.core.requests.chain_from(self.core.clients[id].oldest()) {
            let request = &self.core.requests[key];
            match &request.answer {
                Answer::Deferred => lanes |= request.slot.map_or(0, |slot| 1 << lane_of(Some(slot))),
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

    /// Fails the messages behind the request that has aborted a pipeline. Those before it are still sent.
    pub(super) fn fail_messages_behind(&mut self, failed: RequestKey) {
        let id = self.core.requests[failed].client;
        if !self.core.clients[id].order.has_deferred() || planted::is(Bug::MessageOutlivesFailure) {
            return;
        }
        let has_no_effect = |key: &RequestKey| matches!(self.core.requests[*key].answer, Answer::Deferred);
        let behind =
            Vec::from_iter(self.core.requests.chain_from(self.core.requests[failed].next.some()).filter(has_no_effect));
        for key in behind {
            self.core.requests[key].answer = Answer::Plain;
            self.core.clients[id].order.end_deferral();
            self.core.fail_later(key, &Cause::EarlierFailure.not_executed());
        }
    }
}
