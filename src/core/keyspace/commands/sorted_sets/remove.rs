//! ZREM and ZREMRANGEBY*.

use super::bounds::{Interval, Measure};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::SortedSet;

pub const COMMANDS: Commands = &[
    ("zrem", Write(zrem)),
    ("zremrangebyrank", Write(|call| zremrange(call, Measure::Rank, "zremrangebyrank"))),
    ("zremrangebyscore", Write(|call| zremrange(call, Measure::Score, "zremrangebyscore"))),
    ("zremrangebylex", Write(|call| zremrange(call, Measure::Member, "zremrangebylex"))),
];

fn zrem(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    let removed = if call.collection::<SortedSet>(key)?.is_some() {
        call.edit(key, |set: &mut SortedSet| {
            let removed = args.from(2).filter(|member| set.remove(member).is_some()).count();
            (Changed::when(removed > 0), removed)
        })?
    } else {
        0
    };
    if removed > 0 {
        call.notify_removal(EventClass::SortedSet, "zrem", key);
    }
    call.reply.integer(removed as i64);
    Ok(())
}

/// ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX.
fn zremrange(call: &mut WriteCall<'_>, measure: Measure, event: &str) -> CommandResult {
    let interval = Interval::parse(call.args, measure, 2, 3)?;
    let key = call.args.get(1);
    let set = call.collection::<SortedSet>(key)?;
    let ranks = set.map_or(0..0, |set| interval.ranks(set, false));
    let member_bytes = set.map_or(0, |set| set.heap_bytes() as usize / set.len());
    meter::charge(ranks.len() * (meter::BUILD_STEPS + meter::of_bytes(member_bytes)))?;
    call.reply.integer(ranks.len() as i64);
    if !ranks.is_empty() {
        call.edit(key, |set: &mut SortedSet| (Changed::Yes, set.remove_range(ranks)))?;
        call.notify_removal(EventClass::SortedSet, event, key);
    }
    Ok(())
}
