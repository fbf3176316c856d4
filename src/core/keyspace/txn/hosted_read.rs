//! A replica's side of a [hosted read](crate::protocol::internal::hosted): it copies values for another shard, or runs a read on its own
//! values and such copies. Both are ordinary reads, so the proxy can have them checked.
//!
//! Invariant: a hosted request sees only the keys that it names, because no others are checked, and the guests' slots lack them.

use std::cell::Cell;
use std::sync::Arc;

use super::spare::SpareKeyspace;
use crate::keyspace::call::{CommandResult, Commands, NOT_OF_A_SHARD, Read as Reads, ReadCall};
use crate::keyspace::fork::SLOW_STEPS;
use crate::keyspace::scripts::RemoteRun;
use crate::keyspace::store::StoreHeader;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_time::ShardClock;
use crate::keyspace::{Keyspace, Read, ReadAt};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Route};
use crate::protocol::internal::hosted::{Hosted, copy_limit};
use crate::protocol::internal::txn::{NEEDS_LOCKS, Operation, OperationAnswer};
use crate::protocol::resp::request::{Args, write_array};
use crate::protocol::script::CallHead;
use crate::protocol::wire::Wire;

pub const COMMANDS: Commands = &[("read.copy", Reads(copy)), ("read.host", Reads(host))];

fn copy(call: &mut ReadCall<'_>) -> CommandResult {
    let (args, bytes_max) = (call.args, copy_limit(call.args));
    call.reply.array(args.len() - 2);
    for key in args.from(1).take(args.len() - 2) {
        let full_key = FullKey::new(call.selection.database, key);
        match call.find(key).map(|record| call.keyspace.serialize(full_key, record, bytes_max)) {
            None => call.reply.null(),
            Some(Ok(value)) => call.reply.bulk(&value),
            Some(Err(bytes)) => call.reply.integer(bytes.cast_signed()),
        }
    }
    Ok(())
}

fn host(call: &mut ReadCall<'_>) -> CommandResult {
    let mut spans = Vec::new();
    let hosted = Hosted::of(call.args, &mut spans).ok_or(NOT_OF_A_SHARD)?;
    let at = ReadAt { resp3: call.reply.resp3(), ..ReadAt::new(call.clock, call.selection) };
    let mut operands = with_own_slots(call);
    let mut reply = Vec::new();
    let is_answered = add_guests(&mut operands, hosted, at)
        && match hosted.spec.route {
            Route::Script => run_script(call.keyspace, &mut operands, hosted, at, &mut reply).is_some(),
            _ => operands.read(hosted.args, at, &mut reply) == Read::Answered,
        };
    operands.recycle();
    call.reply.raw(if is_answered { &reply } else { NEEDS_LOCKS });
    Ok(())
}

/// A keyspace that shares the slots of the host's own keys, and whose log time is the read's clock.
fn with_own_slots(call: &ReadCall<'_>) -> SpareKeyspace {
    let header = call.keyspace.header();
    let mut operands =
        SpareKeyspace::new(StoreHeader { clock: ShardClock { time: call.clock, ..header.clock }, ..header });
    operands.read_limit = call.keyspace.read_limit;
    for key in call.args.from(3) {
        // The read counts as a use of the real key.
        call.find(key);
        let slot = call.selection.database.slot(key);
        if let Some(data) = call.keyspace.slots()[slot.index()].as_ref().filter(|_| !operands.has(slot)) {
            operands.store.install(slot, Arc::clone(data));
        }
    }
    operands
}

/// Returns `false` if a field of a guest has expired on its way here. Its shard may have extended it meanwhile.
fn add_guests(operands: &mut SpareKeyspace, hosted: Hosted<'_>, at: ReadAt) -> bool {
    hosted.spec.slots(hosted.args, at.selection).for_each(|slot| operands.own(slot));
    Operation::all_in(hosted.guests).all(|guest| {
        let Operation::Put { database, key, value } = guest else { return false };
        operands.own(database.slot(key));
        operands.with_keys(database, |keys| keys.put_lent(key, value));
        let key = FullKey::new(database, key);
        let now_ms = operands.time_of(Some(key), at.clock).now_ms;
        operands.resident(key).is_some_and(|record| !record.is_due(now_ms))
    })
}

/// Runs a call as a coordinator would, with the interpreter of `state`. Returns `None` if it is slow, or uses a key that it has not declared.
fn run_script(
    state: &Keyspace,
    operands: &mut SpareKeyspace,
    Hosted { spec, args, .. }: Hosted<'_>,
    at: ReadAt,
    out: &mut Vec<u8>,
) -> Option<()> {
    let head = CallHead::of(args).filter(|head| head.read_only)?;
    let mut declared = Vec::from_iter(spec.key_positions(args).map(|position| args.get(position)));
    declared.sort_unstable();
    let is_declared = |key: &[u8]| declared.binary_search(&key).is_ok() || planted::is(Bug::HostedScriptStrays);
    let (mut request, mut answer) = (Vec::new(), Vec::new());
    let mut execute = |spec: &'static CommandSpec, args: Args<'_>, now: ReadAt, out: &mut Vec<u8>| {
        let is_covered = spec.reads_named_keys(args)
            && now.selection == at.selection
            && spec.key_positions(args).all(|position| is_declared(args.get(position)));
        request.clear();
        write_array(&mut request, args.from(0));
        answer.clear();
        let command =
            Operation::Command { selection: now.selection, resp3: now.resp3, seed: state.draw(), request: &request };
        let steps = is_covered.then(|| operands.prepare(command, &mut answer))??;
        let OperationAnswer::Reply { reply } = OperationAnswer::decoded(&answer)? else { return None };
        out.extend_from_slice(reply);
        Some(u64::from(steps))
    };
    let run = RemoteRun {
        head,
        source: head.source?,
        at,
        seed: state.draw(),
        date_us: state.date_ms(at.clock) * 1000,
        is_muted: &Cell::new(false),
        steps_in_place: Some(SLOW_STEPS),
    };
    state.run_remotely(run, args, &mut head.steps_max(), &mut execute, out).ok()
}
