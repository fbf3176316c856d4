//! Commands that add, remove, query and move members: SADD, SREM, SCARD, SISMEMBER, SMISMEMBER, SMEMBERS, SMOVE.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::Set;

pub const COMMANDS: Commands = &[
    ("sadd", Write(sadd)),
    ("srem", Write(srem)),
    ("smove", Write(smove)),
    ("scard", Read(scard)),
    ("sismember", Read(sismember)),
    ("smismember", Read(smismember)),
    ("smembers", Read(smembers)),
];

fn sadd(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, order) = (call.args, call.item_order());
    call.check_lengths(2)?;
    let added = call.edit(args.get(1), |set: &mut Set| {
        set.expect(args.get(2), args.len() - 2);
        count_changes(args.from(2).filter(|member| set.add(member, order)).count())
    })?;
    if added > 0 {
        call.notify(EventClass::Set, "sadd", args.get(1));
    }
    call.reply.integer(added);
    Ok(())
}

fn srem(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let removed = match call.collection::<Set>(args.get(1))? {
        Some(_) => call.edit(args.get(1), |set: &mut Set| {
            count_changes(args.from(2).filter(|member| set.remove(member)).count())
        })?,
        None => 0,
    };
    if removed > 0 {
        call.notify_removal(EventClass::Set, "srem", args.get(1));
    }
    call.reply.integer(removed);
    Ok(())
}

const fn count_changes(count: usize) -> (Changed, i64) {
    (Changed::when(count > 0), count as i64)
}

fn smove(call: &mut WriteCall<'_>) -> CommandResult {
    let (from, to, member) = (call.args.get(1), call.args.get(2), call.args.get(3));
    // Check for a missing source before checking the destination's type.
    let present = call.collection::<Set>(from)?.map(|set| set.contains(member));
    let moved = match present {
        Some(present) => {
            call.collection::<Set>(to)?;
            present
        }
        None => false,
    };
    if moved && from != to {
        let order = call.item_order();
        call.edit(from, |set: &mut Set| (Changed::Yes, set.remove(member)))?;
        call.notify_removal(EventClass::Set, "srem", from);
        if call.edit(to, |set: &mut Set| count_changes(usize::from(set.add(member, order))))? > 0 {
            call.notify(EventClass::Set, "sadd", to);
        }
    }
    call.reply.integer(i64::from(moved));
    Ok(())
}

fn scard(call: &mut ReadCall<'_>) -> CommandResult {
    let count = call.collection::<Set>(call.args.get(1))?.map_or(0, Set::len);
    call.reply.integer(count as i64);
    Ok(())
}

fn sismember(call: &mut ReadCall<'_>) -> CommandResult {
    let member = call.args.get(2);
    let found = call.collection::<Set>(call.args.get(1))?.is_some_and(|set| set.contains(member));
    call.reply.integer(i64::from(found));
    Ok(())
}

fn smismember(call: &mut ReadCall<'_>) -> CommandResult {
    let set = call.collection::<Set>(call.args.get(1))?;
    let members = call.args.from(2);
    call.reply.array(members.len());
    members.for_each(|member| call.reply.integer(i64::from(set.is_some_and(|set| set.contains(member)))));
    Ok(())
}

fn smembers(call: &mut ReadCall<'_>) -> CommandResult {
    match call.collection::<Set>(call.args.get(1))? {
        Some(set) => {
            call.reply.set(set.len());
            set.texts().in_order().for_each(|member| call.reply.bulk(member));
        }
        None => call.reply.set(0),
    }
    Ok(())
}
