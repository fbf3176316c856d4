//! Sends the reads of a [run](super::run), each with the index since which its keys must be unchanged, and holds their replies.

use bytes::Bytes;

use super::run::{Outcome, Run, Step};
use super::steps::{self, Steps};
use super::{Stage, may_check_reads};
use crate::protocol::command::{Merge, Route, by_id, command_of, resolve};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::internal::txn::NEEDS_LOCKS;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Answer, RequestKey, ScriptAnswer, State};
use crate::proxy::process::{ClientId, ShardIndex};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::order::failure::outage_of;
use crate::proxy::routing::route::KeyLocation;
use crate::proxy::routing::router::Router;
use crate::proxy::routing::scatter::{Scatter, SplitPlan};
use crate::topology::LogIndex;

/// When a read was accepted. Its index must be from no later, or it could show a later state than the reads behind it.
#[derive(Clone, Copy)]
enum Accepted {
    Now,
    WithTry,
}

fn run_of<B: Backend>(router: &mut Router<B>, id: ClientId) -> &mut Run {
    router.core.clients[id].order.run.as_mut().expect("the client has a run")
}

/// Adds an accepted read, or a transaction that only reads, to its client's run, and sends it.
pub fn add_to_run<B: Backend>(router: &mut Router<B>, key: RequestKey, destination: Destination) {
    let request = &mut router.core.requests[key];
    let (id, order) = (request.client, &mut router.core.clients[request.client].order);
    let run = order.run.get_or_insert_with(|| {
        router.core.env.stats().read_rounds.add(1);
        Box::default()
    });
    let slot = match destination {
        Destination::Shard(location) if !location.is_multi_slot => location.slot,
        _ => None,
    };
    let number = run.add(key, slot, request.bytes.len());
    request.delivery.read_number = Some(number);
    if let Destination::Shard(location) = destination {
        return enqueue_checked(router, key, location, Accepted::Now);
    }
    if !matches!(request.answer, Answer::Plain) {
        run.read(number).coordinated = Some(Box::new(std::mem::replace(&mut request.answer, Answer::Plain)));
    }
    if order.is_reading() && !may_check_reads(router, id) {
        // The read is checked only because it needs several shards, and no other joins it.
        router.core.clients[id].order.stage = Stage::Comparing;
    }
    send_in_parts(router, id, number, Accepted::Now);
}

/// The index since which the keys of a shard must be unchanged.
#[inline]
fn index_of<B: Backend>(router: &Router<B>, id: ClientId, shard: ShardIndex, accepted: Accepted) -> LogIndex {
    match accepted {
        Accepted::Now => router.backend.applied(shard),
        Accepted::WithTry => router.core.clients[id].order.run.as_ref().expect("the client has a run").index_of(shard),
    }
}

#[inline]
fn enqueue_checked<B: Backend>(router: &mut Router<B>, key: RequestKey, location: KeyLocation, accepted: Accepted) {
    let since = index_of(router, router.core.requests[key].client, location.shard, accepted);
    B::check_read(&mut router.core.requests[key], location.shard, since);
    router.enqueue(key, location);
}

fn send_in_parts<B: Backend>(router: &mut Router<B>, id: ClientId, number: u16, accepted: Accepted) {
    let is_atomic = router.core.clients[id].session.is_atomic(false);
    let read = run_of(router, id).read(number);
    let (key, is_transaction) = (read.key, matches!(read.coordinated.as_deref(), Some(Answer::Exec(_))));
    let request = &mut router.core.requests[key];
    (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(Scatter::new(Merge::AnyOne, false))));
    request.delivery.is_unchanged = true;
    let is_split = by_id(request.command.id()).is_some_and(|spec| matches!(spec.route, Route::Split(_)));
    run_of(router, id).read(number).needs_proof = is_atomic || is_transaction || !is_split;
    if !is_transaction && !is_split {
        return send_in_steps(router, id, number, accepted);
    }
    let (body, deadline) = (router.core.requests[key].body().to_vec(), router.core.requests[key].deadline);
    let locations = allocate_parts(router, key, &body, is_transaction);
    let parts = router.core.requests[key].scatter_mut().parts.clone();
    let Some(locations) = locations else {
        parts.into_iter().for_each(|part| router.core.requests.free(part));
        router.core.requests[key].answer = Answer::Plain;
        return router.core.fail_later(key, errors::NO_OWNER);
    };
    for (part, location) in parts.into_iter().zip(locations) {
        if is_transaction {
            router.core.requests[part].require_level(ReadLevel::Strong);
        }
        router.core.requests[part].deadline.end_with(deadline);
        enqueue_checked(router, part, location, accepted);
    }
}

fn send_in_steps<B: Backend>(router: &mut Router<B>, id: ClientId, number: u16, accepted: Accepted) {
    let key = run_of(router, id).read(number).key;
    let Some((mut steps, parts)) = steps::plan(router, key, |shard| index_of(router, id, shard, accepted)) else {
        return steps::give_up(router, key);
    };
    if let Steps::Hosted(hosted) = &mut steps
        && let Some(Answer::Script(ScriptAnswer::Call(callee))) = run_of(router, id).read(number).coordinated.as_deref()
    {
        hosted.callee = Some(callee.clone());
    }
    steps::send(router, key, steps, parts);
}

/// Returns where the parts go, or `None` if an owner is unknown.
fn allocate_parts<B: Backend>(
    router: &mut Router<B>,
    parent: RequestKey,
    body: &[u8],
    is_transaction: bool,
) -> Option<Vec<KeyLocation>> {
    let (selection, mut spans, mut locations) = (router.core.requests[parent].selection, Vec::new(), Vec::new());
    let mut rest = if is_transaction { transaction::split(body, &mut spans).ok()?.requests() } else { body };
    while let Some(command) = next_request(&mut rest, &mut spans) {
        let args = Args::new(command, &spans);
        let (spec, first) = (resolve(args).ok()?, locations.len());
        let (merge, part_of_key) = if let Route::Split(merge) = spec.route {
            let plan = SplitPlan::new(spec, args, selection.database, |slot| router.backend.owner(slot))?;
            for at in 0..plan.parts.len() {
                let part = router.allocate_part(parent, spec);
                B::fill_part(&mut router.core.requests[part], args, &plan, at, merge);
            }
            locations.extend(plan.parts);
            (merge, plan.part_of_key)
        } else {
            locations.push(router.backend.locate(spec, args, selection).ok()?);
            let part = router.allocate_part(parent, spec);
            router.core.requests[part].fill(command, None);
            (Merge::AnyOne, Vec::new())
        };
        let whole = router.core.requests[parent].scatter_mut();
        if is_transaction {
            whole.commands.push((Scatter { part_of_key, ..Scatter::new(merge, false) }, locations.len() - first));
        } else {
            (whole.merge, whole.part_of_key) = (merge, part_of_key);
        }
    }
    Some(locations)
}

/// Prepares an answered read to be sent again, unless it has to fail because of an earlier failure.
fn restart<B: Backend>(router: &mut Router<B>, id: ClientId, number: u16) -> Option<RequestKey> {
    let run = run_of(router, id);
    let (failed_shard, key, slot) = (run.failed_shard, run.read(number).key, run.read(number).slot);
    let is_doomed = failed_shard.is_some() && slot.and_then(|slot| router.backend.owner(slot)) == failed_shard;
    let request = router.core.requests.restart(key);
    (request.write, request.delivery.is_unchanged) = (false, false);
    let timeout = router.core.env.settings().limits.timeout(request.body().len());
    request.deadline.restart(router.core.env.now(), timeout);
    if is_doomed || router.core.clients[id].order.is_aborted() {
        router.core.fail_later(key, &Cause::EarlierFailure.not_executed());
        return None;
    }
    Some(key)
}

/// Sends a read again, if the current try needs that.
fn send_if_due<B: Backend>(router: &mut Router<B>, id: ClientId, number: u16) {
    if !run_of(router, id).take_if_due(number) {
        return;
    }
    let Some(key) = restart(router, id, number) else { return };
    let read = run_of(router, id).read(number);
    read.needs_proof = false;
    let is_command = read.coordinated.is_none();
    let (request, mut spans) = (&router.core.requests[key], Vec::new());
    let command = is_command.then(|| command_of(request.body(), &mut spans)).flatten();
    match command.and_then(|(spec, args)| router.backend.locate(spec, args, request.selection).ok()) {
        Some(location) => enqueue_checked(router, key, location, Accepted::WithTry),
        None => send_in_parts(router, id, number, Accepted::WithTry),
    }
}

fn begin_try<B: Backend>(router: &mut Router<B>, id: ClientId, count: usize) {
    let indexes: Vec<(ShardIndex, LogIndex)> =
        router.backend.shards().map(|shard| (shard, router.backend.applied(shard))).collect();
    for (key, request_bytes) in run_of(router, id).begin_try(count, indexes) {
        router.core.requests[key].bytes.truncate(request_bytes);
    }
}

/// Sends the first read to a coordinator, which locks its slots. Its reply then shows one state, and counts as flagged.
#[cold]
fn coordinate<B: Backend>(router: &mut Router<B>, id: ClientId) {
    begin_try(router, id, 1);
    let run = run_of(router, id);
    let number = run.first_number();
    run.take_if_due(number);
    let Some(key) = restart(router, id, number) else { return };
    let read = run_of(router, id).read(number);
    read.needs_proof = false;
    let answer = read.coordinated.take().map_or(Answer::Plain, |answer| *answer);
    let request = &mut router.core.requests[key];
    request.answer = answer;
    let mut slots = Vec::new();
    request.request_body().put_slots(request.selection, &mut Vec::new(), &mut slots);
    match slots.first().and_then(|slot| router.backend.locate_slot(*slot)) {
        Some(location) => router.enqueue_alone(key, Destination::Coordinator(location)),
        None => router.core.fail_later(key, errors::NO_OWNER),
    }
}

/// Takes the reply to a checked read. The caller then delivers [what is due](next_reply).
#[inline]
pub fn hold_reply<B: Backend>(router: &mut Router<B>, key: RequestKey, body: &[u8], large: Option<Bytes>) {
    let request = &mut router.core.requests[key];
    let (id, number) = (request.client, request.delivery.read_number.expect("it is a checked read"));
    let run = router.core.clients[id].order.run.as_mut().expect("the client has a run");
    let reply = large.as_deref().unwrap_or(body);
    let outcome = match is_error(reply) {
        true if outage_of(request, reply).is_some() => Outcome::Failed,
        // Only a coordinator knows whether an error ends the whole transaction. A script's error also belongs in the ACL log.
        true if run.read(number).coordinated.is_some() => Outcome::Unusable,
        _ if request.delivery.is_unchanged && reply == NEEDS_LOCKS => Outcome::Unusable,
        _ if request.delivery.is_unchanged => Outcome::Unchanged,
        _ => Outcome::Flagged,
    };
    if request.state != State::Scattered {
        request.state = State::Answered;
    }
    if !run.note_reply(number, outcome) {
        send_if_due(router, id, number);
    } else if large.is_some() {
        run.read(number).long_reply = large;
    } else {
        request.bytes.extend_from_slice(body);
    }
}

/// Advances a client's run. Returns its first read if that can be delivered, with the reply in `short` unless it is returned too.
#[inline]
pub fn next_reply<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    short: &mut Vec<u8>,
) -> Option<(RequestKey, Option<Bytes>)> {
    loop {
        let order = &mut router.core.clients.get_mut(id)?.order;
        let run = order.run.as_mut()?;
        match run.next_step() {
            Step::Wait => return None,
            Step::Retry => {
                let (first, count) = (run.first_number(), run.next_count());
                router.core.env.stats().read_rounds.add(1);
                begin_try(router, id, count);
                (0..count.min(u16::MAX.into())).for_each(|at| send_if_due(router, id, first.wrapping_add(at as u16)));
            }
            Step::Coordinate => coordinate(router, id),
            Step::Deliver(read) => {
                if run.is_empty() {
                    order.run = None;
                }
                router.core.env.stats().validated_reads.add(1);
                let request = &mut router.core.requests[read.key];
                request.delivery.read_number = None;
                short.clear();
                short.extend_from_slice(&request.bytes[read.request_bytes..]);
                request.bytes.truncate(read.request_bytes);
                return Some((read.key, read.long_reply));
            }
        }
    }
}
