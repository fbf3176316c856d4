//! Tries an `XREAD BLOCK` as a `strong` read first, because only a wait needs the log.
//!
//! Its IDs are explicit, so no entry is missed between an empty try and the wait.
//!
//! Invariant: a try is its client's only request in flight, and no later one is accepted until it is answered.

use super::Router;
use super::accept::begin_wait;
use super::answer::require_strong_reads;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, StreamRead, command_of};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Misplaced, RequestKey};
use crate::proxy::process::{ClientId, CommandClass};
use crate::proxy::routing::{Destination, KeyLocation, ShardMap};

/// A client that keeps finding nothing tries once in this many reads plus one.
const SKIPS_MAX: u8 = 7;

/// How a client's tries have fared.
#[derive(Debug, Default)]
pub struct StreamTries {
    /// Set while a try is in flight: when its client's timeout ends.
    current: Option<Timeout>,
    /// How many reads skip their tries now, and how many did after the last empty one.
    skips: u8,
    last_skips: u8,
}

#[derive(Debug)]
struct Timeout(Option<Moment>);

/// Sends a blocking command as a read, if it may well find entries. Returns whether it did.
pub(super) fn try_as_read(
    router: &mut Router,
    id: ClientId,
    (spec, args): (&CommandSpec, Args<'_>),
    location: KeyLocation,
    until: Option<Moment>,
) -> bool {
    let has_explicit_ids = || {
        StreamRead::parse(args, false, router.backend.enabled_level())
            .is_ok_and(|read| read.streams(args).all(|(_, after)| after != b"$" && after != b"+"))
    };
    let client = &router.core.clients[id];
    // A wait outlasts an outage, and a read would only add its deadline. `CLIENT CACHING` covers only the next request that is sent.
    let is_possible = spec.id == CommandId::XRead
        && client.is_answered()
        && !client.session.is_caching()
        && router.backend.nodes.routing.leader_node(location.shard).is_some()
        && has_explicit_ids();
    if !is_possible {
        return false;
    }
    let tries = &mut router.core.clients[id].backend.stream_tries;
    if tries.skips > 0 {
        tries.skips -= 1;
        return false;
    }
    tries.current = Some(Timeout(until));
    let key = router.prepare(id, spec, args.bytes(), None);
    if !planted::is(Bug::StreamTryWeak) {
        router.core.requests[key].require_level(ReadLevel::Strong);
    }
    router.core.await_answer(key);
    router.enqueue(key, location);
    true
}

/// Sees the reply to an awaited command. If that is a try without entries, makes its client wait, and returns `true`.
pub fn block_if_empty(router: &mut Router, key: RequestKey, reply: &[u8]) -> bool {
    let id = router.core.requests[key].client;
    let client = &mut router.core.clients[id];
    let tries = &mut client.backend.stream_tries;
    let Some(Timeout(until)) = tries.current.take() else { return false };
    if !is_null(reply) && !is_error(reply) || planted::is(Bug::EmptyTryDelivered) {
        tries.last_skips = 0;
        require_strong_reads(&mut router.core, id);
        return false;
    }
    tries.last_skips = SKIPS_MAX.min(2 * tries.last_skips + 1);
    tries.skips = tries.last_skips;
    if client.is_leaving() {
        // It ends as a wait would, and nothing behind it runs.
        let request = &mut router.core.requests[key];
        request.delivery.muted |= client.omits_timeout || client.hangup.is_some();
        request.class = CommandClass::Blocking;
        router.core.clients.close_after_replies(id);
        return false;
    }
    let (request, mut spans) = (&router.core.requests[key], Vec::new());
    let (spec, args) = command_of(request.body(), &mut spans).expect("it has been accepted");
    let last = KeyLocation { shard: request.shard, slot: request.slot, is_multi_slot: request.backend.is_multi_slot };
    let destination = match router.backend.locate(spec, args, request.selection) {
        Ok(location) => Destination::Shard(location),
        Err(Misplaced::SeveralShards) => Destination::Coordinator(last),
        Err(Misplaced::NoOwner) => Destination::Shard(last),
    };
    let request = router.core.requests.restart(key);
    request.delivery.awaited = false;
    let timeout = router.core.env.settings().limits.timeout(request.body().len());
    request.deadline.restart(router.core.env.now(), timeout);
    router.core.clients[id].end_await();
    router.core.clients.let_pushes_pass(&mut router.core.requests, key, router.core.env.now());
    begin_wait(router, key, destination, until, None);
    true
}
