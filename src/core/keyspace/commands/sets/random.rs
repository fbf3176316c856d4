//! Random members: SPOP and SRANDMEMBER. Sampling is uniform over members, and over subsets of several.

use super::super::arguments::count_from;
use super::algebra::union;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{
    CommandResult, Commands, Read, ReadCall, Write, WriteCall, check_repeated, collection_of, integer, meter,
};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{ItemOrder, Set};
use crate::protocol::errors;

pub const COMMANDS: Commands = &[("spop", Write(spop)), ("srandmember", Read(srandmember))];

/// Redis rebuilds a set if the popped members are at least this multiple of the remaining ones. That affects the encoding.
const REBUILD_FACTOR: usize = 5;

fn spop(call: &mut WriteCall<'_>) -> CommandResult {
    match call.args.len() {
        2 => pop_one(call),
        3 => pop_several(call),
        _ => Err(errors::SYNTAX.into()),
    }
}

fn pop_one(call: &mut WriteCall<'_>) -> CommandResult {
    let key = call.args.get(1);
    let Some(size) = call.collection::<Set>(key)?.map(Set::len) else {
        call.reply.null();
        return Ok(());
    };
    let WriteCall { keyspace, reply, random, .. } = call;
    let rank = random.below(size);
    keyspace.edit_collection(key, |set: &mut Set| {
        set.with_nth(rank, |member| reply.bulk(member));
        set.remove_ranks(&[rank]);
        (Changed::Yes, ())
    });
    keyspace.notify_removal(EventClass::Set, "spop", key);
    Ok(())
}

fn pop_several(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, count) = (call.args.get(1), count_from(call.args.get(2), 0, errors::NOT_POSITIVE)?);
    let size = call.collection::<Set>(key)?.map_or(0, Set::len);
    if count.min(size) == 0 {
        call.reply.set(0);
        return Ok(());
    }
    meter::charge(if count >= size { size } else { count * meter::BUILD_STEPS })?;
    let WriteCall { keyspace, reply, random, .. } = call;
    if count >= size {
        reply.set(size);
        if let Some(record) = keyspace.peek(key) {
            let set = collection_of::<Set>(record)?;
            if set.order() == ItemOrder::Inserted {
                // Redis replies with the union of this one set, in which leading integers are sorted.
                union(&[Some(set.texts())]).in_order().into_iter().for_each(|member| reply.bulk(member));
            } else {
                set.texts().in_order().for_each(|member| reply.bulk(member));
            }
        }
        keyspace.remove(key);
        keyspace.notify_removal(EventClass::Set, "spop", key);
        return Ok(());
    }
    let ranks = random.choose(count, size);
    reply.set(count);
    keyspace.edit_collection(key, |set: &mut Set| {
        for &rank in &ranks {
            set.with_nth(rank, |member| reply.bulk(member));
        }
        set.remove_ranks(&ranks);
        if (size - count) * REBUILD_FACTOR <= count {
            set.pack();
        }
        (Changed::Yes, ())
    });
    keyspace.notify_removal(EventClass::Set, "spop", key);
    Ok(())
}

fn srandmember(call: &mut ReadCall<'_>) -> CommandResult {
    match call.args.len() {
        2 => one_of(call),
        3 => several_of(call),
        _ => Err(errors::SYNTAX.into()),
    }
}

fn one_of(call: &mut ReadCall<'_>) -> CommandResult {
    let set = call.collection::<Set>(call.args.get(1))?;
    if set.and_then(|set| set.with_nth(call.random().below(set.len()), |member| call.reply.bulk(member))).is_none() {
        call.reply.null();
    }
    Ok(())
}

fn several_of(call: &mut ReadCall<'_>) -> CommandResult {
    let count = integer(call.args, 2)?;
    if count == i64::MIN {
        return Err(errors::COUNT_OUT_OF_RANGE.into());
    }
    let Some(set) = call.collection::<Set>(call.args.get(1))? else {
        call.reply.array(0);
        return Ok(());
    };
    let (size, wanted, mut random) = (set.len(), count.unsigned_abs(), call.random());
    if count < 0 {
        meter::charge(meter::of_draws(wanted as usize, size))?;
        check_repeated(set.heap_bytes(), set.len(), wanted)?;
        call.reply.array(wanted as usize);
        for _ in 0..wanted {
            set.with_nth(random.below(size), |member| call.reply.bulk(member));
        }
    } else if wanted >= size as u64 {
        call.reply.array(size);
        set.texts().in_order().for_each(|member| call.reply.bulk(member));
    } else {
        let ranks = random.choose(wanted as usize, size);
        call.reply.array(ranks.len());
        for rank in ranks {
            set.with_nth(rank, |member| call.reply.bulk(member));
        }
    }
    Ok(())
}
