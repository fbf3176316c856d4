//! ZPOPMIN, ZPOPMAX, ZMPOP, and the functions that they share with their blocking variants.

use super::super::arguments::{count_from, multi_pop};
use crate::keyspace::KeyWriter;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Write, WriteCall, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Collection, SortedSet};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands = &[
    ("zpopmin", Write(|call| zpop(call, PopFrom::Lowest))),
    ("zpopmax", Write(|call| zpop(call, PopFrom::Highest))),
    ("zmpop", Write(zmpop)),
];

/// Which members are popped first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopFrom {
    Lowest,
    Highest,
}

/// The reply format for popped members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopForm {
    /// ZPOPMIN: alternating members and scores.
    Flat,
    /// ZPOPMIN with a count in RESP3: pairs of member and score.
    Pairs,
    /// BZPOPMIN: the key, and then alternating members and scores.
    KeyAndFlat,
    /// ZMPOP: the key, and the pairs in an array of their own.
    KeyAndPairs,
}

/// Pops at most `count` members, which must not be zero, and writes them. Returns `false`, and writes nothing, if the key does not exist.
pub fn pop(
    keyspace: &mut KeyWriter<'_>,
    key: &[u8],
    from: PopFrom,
    count: usize,
    form: PopForm,
    reply: &mut ReplyWriter<'_>,
) -> bool {
    if keyspace.peek(key).and_then(|record| SortedSet::of(&record.value)).is_none() {
        return false;
    }
    keyspace.edit_collection(key, |set: &mut SortedSet| {
        let count = count.min(set.len());
        if !meter::spend(count * meter::BUILD_STEPS) {
            return (Changed::No, ());
        }
        match form {
            PopForm::Flat => reply.array(count * 2),
            PopForm::Pairs => reply.array(count),
            PopForm::KeyAndFlat => {
                reply.array(count * 2 + 1);
                reply.bulk(key);
            }
            PopForm::KeyAndPairs => {
                reply.array(2);
                reply.bulk(key);
                reply.array(count);
            }
        }
        let mut tell = |(member, score)| {
            if matches!(form, PopForm::Pairs | PopForm::KeyAndPairs) {
                reply.array(2);
            }
            reply.bulk(member);
            reply.double(score);
        };
        let ranks = match from {
            PopFrom::Lowest => 0..count,
            PopFrom::Highest => set.len() - count..set.len(),
        };
        match from {
            PopFrom::Lowest => set.range(ranks.clone()).for_each(&mut tell),
            PopFrom::Highest => set.range(ranks.clone()).rev().for_each(&mut tell),
        }
        set.remove_range(ranks);
        (Changed::Yes, ())
    });
    keyspace.notify_removal(EventClass::SortedSet, if from == PopFrom::Lowest { "zpopmin" } else { "zpopmax" }, key);
    true
}

/// ZPOPMIN and ZPOPMAX.
fn zpop(call: &mut WriteCall<'_>, from: PopFrom) -> CommandResult {
    if call.args.len() > 3 {
        return Err(errors::SYNTAX.into());
    }
    let with_count = call.args.len() == 3;
    let count = if with_count { count_from(call.args.get(2), 0, errors::NOT_POSITIVE)? } else { 1 };
    let key = call.args.get(1);
    let form = if with_count && call.reply.resp3() { PopForm::Pairs } else { PopForm::Flat };
    call.collection::<SortedSet>(key)?;
    if count == 0 || !pop(&mut call.keyspace, key, from, count, form, &mut call.reply) {
        call.reply.array(0);
    }
    Ok(())
}

fn zmpop(call: &mut WriteCall<'_>) -> CommandResult {
    if !pop_members(call, 1)? {
        call.reply.null_array();
    }
    Ok(())
}

/// Parses the arguments from the key count at `number_at`, pops from the first sorted set that exists, and writes its key and the members.
/// Returns `false`, and writes nothing, if none exists.
pub fn pop_members(call: &mut WriteCall<'_>, number_at: usize) -> Result<bool, ErrorReply> {
    let (keys, from, count) = multi_pop(call.args, number_at, [("min", PopFrom::Lowest), ("max", PopFrom::Highest)])?;
    for key in keys {
        call.collection::<SortedSet>(key)?;
        if pop(&mut call.keyspace, key, from, count, PopForm::KeyAndPairs, &mut call.reply) {
            return Ok(true);
        }
    }
    Ok(false)
}
