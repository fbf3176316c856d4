//! Checked reads: consecutive reads of one client are sent together although they must keep their order (docs/internals/order.md).
//!
//! This file decides which reads form a *run*. `run` decides which replies count, and `sending` sends the reads and holds their replies.
//! `steps` and `hosted` serve the commands and scripts that combine keys of several shards.
//!
//! Invariant: a run's requests are its client's only reads and writes in flight.

mod hosted;
mod run;
mod sending;
mod steps;

pub(super) use self::run::Run;
pub use self::sending::{add_to_run, hold_reply, next_reply};
pub use self::steps::{Steps, continue_read};
use super::Stage;
use crate::protocol::command::{CommandSpec, Route, command_of};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::request::{Args, Form, Parsed, RequestParser, Span};
use crate::proxy::clients::{Acceptance, Answer, RequestKey};
use crate::proxy::process::{ClientId, OrderLimit};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::router::Router;
use crate::topology::Selection;
use crate::topology::gates::CHECKED_READS_FROM;

/// A pipeline whose first so many reads use one slot forms no run.
const LOOKAHEAD_MAX: usize = 256;
/// A read in steps joins only a run that is shorter than this, because the proxy holds its copies.
const STEPPED_READS_MAX: usize = 32;

/// Whether a command can be checked by sending it whole or split, wherever its slots are.
#[inline]
fn needs_no_steps(selection: Selection, spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_one_slot = || {
        let mut slots = spec.slots(args, selection);
        slots.next().is_some_and(|first| slots.all(|slot| slot == first))
    };
    spec.route != Route::OneShard || spec.key_positions(args).nth(1).is_none() || has_one_slot()
}

/// Whether one read of a client can be checked. `CLIENT CACHING` applies only to the first attempt of a request.
#[inline]
fn may_check_one<B: Backend>(router: &Router<B>, id: ClientId) -> bool {
    let session = &router.core.clients[id].session;
    B::COORDINATES
        && router.has_several_shards()
        && !session.in_multi()
        && !session.is_caching()
        && router.backend.enabled_level() >= CHECKED_READS_FROM
}

/// Whether a client's reads form runs.
#[inline]
pub(super) fn may_check_reads<B: Backend>(router: &Router<B>, id: ClientId) -> bool {
    let session = &router.core.clients[id].session;
    session.order() != OrderLimit::OFF && session.reads() == ReadLevel::Strong && may_check_one(router, id)
}

/// Makes the read of several shards that is being accepted a checked read, which takes no locks, unless it has joined a batch. Returns
/// whether it is one.
///
/// # Errors
/// Earlier requests of its client have to be answered first.
pub fn prefer_run<B: Backend>(router: &mut Router<B>, id: ClientId) -> Result<bool, Acceptance> {
    if !router.core.clients[id].order.is_batching() && may_check_one(router, id) {
        router.core.clients.await_replies(id)?;
        router.core.clients[id].order.stage = Stage::Reading;
    }
    Ok(router.core.clients[id].order.is_reading())
}

/// Whether a request may be accepted as a checked read. If not, it has to wait for the run.
#[inline]
pub(super) fn joins_run<B: Backend>(router: &mut Router<B>, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
    let selection = router.selection(id);
    let order = &mut router.core.clients[id].order;
    let has_room =
        |run: &Run| run.is_open() && (needs_no_steps(selection, spec, args) || run.len() < STEPPED_READS_MAX);
    let joins = spec.reads_named_keys(args) && order.run.as_deref().is_none_or(has_room);
    if !joins {
        order.stage = Stage::Comparing;
    }
    joins
}

/// Starts a run with the only item of a batch, and returns `true`, if that is a transaction that only reads.
pub(super) fn begin_read_only<B: Backend>(router: &mut Router<B>, exec: RequestKey, destination: Destination) -> bool {
    let (request, mut spans) = (&router.core.requests[exec], Vec::new());
    let is_possible = matches!(&request.answer, Answer::Exec(plan) if plan.is_shards_alone())
        && request.level == ReadLevel::Strong
        && router.backend.enabled_level() >= CHECKED_READS_FROM;
    let Some(encoded) = is_possible.then(|| transaction::split(request.body(), &mut spans).ok()).flatten() else {
        return false;
    };
    debug_assert!(encoded.watched().next().is_none(), "an item of a batch watches nothing");
    let mut rest = encoded.requests();
    if rest.is_empty() {
        return false;
    }
    while let Some(body) = next_request(&mut rest, &mut spans) {
        // All commands of a transaction see one time, which separate reads would not.
        let is_read = |(spec, args): (&CommandSpec, _)| {
            spec.reads_named_keys(args) && needs_no_steps(request.selection, spec, args) && !spec.name.ends_with("ttl")
        };
        if !command_of(body, &mut spans).is_some_and(is_read) {
            return false;
        }
    }
    router.core.clients[request.client].order.batch = None;
    add_to_run(router, exec, destination);
    true
}

impl<B: Backend> Router<B> {
    /// Whether a request that has not been accepted yet could be the first of a run.
    #[inline(never)]
    pub fn may_begin_run(&self, id: ClientId, args: Args<'_>) -> bool {
        let client = &self.core.clients[id];
        client.is_answered()
            && matches!(client.order.stage, Stage::Comparing | Stage::Waiting | Stage::WaitingToBatch)
            && may_check_reads(self, id)
            && self.backend.resolve(args).is_ok_and(|spec| spec.reads_named_keys(args))
    }

    /// Lets the requests at the start of `input` form a run, if they would otherwise wait for each other.
    #[inline(never)]
    pub fn consider_run(&mut self, id: ClientId, input: &[u8], spans: &mut Vec<Span>, scratch: &mut Vec<u8>) {
        let limit = self.core.clients[id].session.order().requests();
        if limit.is_some_and(|limit| self.has_buffered(id, input, limit + 1, spans, scratch)) {
            return;
        }
        if self.begins_with_run(id, input, spans, scratch) {
            self.core.clients[id].order.stage = Stage::Reading;
        }
    }

    /// Whether `input` begins with reads of more than one slot. Reads of one slot go together anyway.
    fn begins_with_run(&self, id: ClientId, mut input: &[u8], spans: &mut Vec<Span>, scratch: &mut Vec<u8>) -> bool {
        let mut parser = RequestParser::default();
        let mut first = None;
        let selection = self.selection(id);
        for _ in 0..LOOKAHEAD_MAX {
            let parsed = parser.parse(input, &self.core.env.settings().request_limits, spans, scratch);
            let Ok(Parsed::Request { consumed, form }) = parsed else { break };
            let args = Args::new(if form == Form::InPlace { &input[..consumed] } else { scratch }, spans);
            input = &input[consumed..];
            let spec = match self.backend.resolve(args) {
                Ok(spec) if spec.reads_named_keys(args) => spec,
                Ok(spec) if self.is_neutral(id, spec, args) => continue,
                _ => break,
            };
            if spec.slots(args, selection).any(|slot| slot != *first.get_or_insert(slot)) {
                return true;
            }
        }
        false
    }
}
