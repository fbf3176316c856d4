//! Lets a long pipeline continue past its pub/sub messages (docs/internals/order.md).
//!
//! A message must follow its client's earlier requests. In a short pipeline it waits in the input, and so do the requests behind it. In a
//! long one that would cost a round trip for each message, so it is *deferred*: it takes its place in the reply order, and is sent when
//! its turn comes. The same applies to the messages of a transaction, once that has committed.
//!
//! Invariants: a message is sent only when all earlier requests of its client are answered, or are messages that it cannot overtake. While
//! a client has deferred requests, nothing changes how their replies are written.

use super::{UNBATCHED_MAX, is_stateless};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::errors::Cause;
use crate::protocol::internal::pubsub::LANES;
use crate::protocol::resp::request::{Args, Span};
use crate::proxy::clients::{Acceptance, Answer, Deferred, NO_REPLIES, ReplyPlan, RequestKey, State};
use crate::proxy::process::ClientId;
use crate::proxy::routing::backend::Backend;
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
    pub(super) count: u32,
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

    pub fn publishes(&self) -> bool {
        self.any_local(|spec, _| spec.publishes())
    }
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
        let key = self.allocate_request(id, spec, args.bytes().len());
        let request = &mut self.core.requests[key];
        request.state = State::Scattered;
        request.slot = slot;
        if is_due {
            return Ok(key);
        }
        request.bytes.extend_from_slice(args.bytes());
        request.answer = Answer::Deferred(Deferred::Message);
        self.core.clients[id].order.deferred.count += 1;
        Err(Acceptance::Accepted)
    }

    /// Whether the connection commands in a client's transaction are deferred. `None` if its `EXEC` has to be offered again.
    pub fn defers_exec(&mut self, id: ClientId) -> Option<bool> {
        let client = &mut self.core.clients[id];
        let deferrable =
            client.session.transaction().filter(|it| !it.scripts.changes_registry).and_then(|it| it.plan());
        let Some(plan) = deferrable.filter(|plan| B::HAS_MESSAGES && plan.can_be_deferred()) else {
            return (!self.waits_for_deferred(id)).then_some(false);
        };
        if !plan.publishes() || client.order.deferred.is_in_long_pipeline()? {
            return Some(true);
        }
        // An item of a batch cannot make later requests wait.
        let is_item = client.order.is_batching();
        (!self.core.clients.wait_for_replies(id)).then_some(is_item)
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
        let mut lanes = 0;
        for key in self.core.requests.chain_from(self.core.clients[id].oldest()) {
            let request = &self.core.requests[key];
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
        let id = self.core.requests[failed].client;
        if !self.core.clients[id].order.has_deferred() || planted::is(Bug::MessageOutlivesFailure) {
            return;
        }
        let has_no_effect = |key: &RequestKey| match self.core.requests[*key].answer {
            Answer::Deferred(Deferred::Message) => true,
            Answer::Deferred(Deferred::Exec(_)) => self.core.requests[*key].body() == NO_REPLIES,
            _ => false,
        };
        let behind =
            Vec::from_iter(self.core.requests.chain_from(self.core.requests[failed].next.some()).filter(has_no_effect));
        for key in behind {
            self.core.requests[key].answer = Answer::Plain;
            self.core.clients[id].order.end_deferral();
            self.core.fail_later(key, &Cause::EarlierFailure.not_executed());
        }
    }
}
