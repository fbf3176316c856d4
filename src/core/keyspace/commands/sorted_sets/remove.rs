//! ZREM and ZREMRANGEBY*.

use super::bounds::{Interval, Measure};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::SortedSet;
use crate::topology::Level;
use crate::topology::history::FREE_TRIMS_FROM;

/// Fewer members are always removed from a sorted set one by one.
const REBUILT_MEMBERS_MIN: u64 = 128;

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
    // A removal that runs in place holds no memory, and so must not build anything.
    let rebuilds = meter::is_holding()
        && set.is_some_and(|set| of_rebuilding(set, ranks.len() as u64, call.keyspace.level()).is_some());
    let remove = if rebuilds { SortedSet::rebuild_without } else { SortedSet::remove_range };
    call.reply.integer(ranks.len() as i64);
    if !ranks.is_empty() {
        call.edit(key, |set: &mut SortedSet| (Changed::Yes, remove(set, ranks)))?;
        call.notify_removal(EventClass::SortedSet, event, key);
    }
    Ok(())
}

/// What it takes to build a sorted set without so many of its members, if that is less than removing them from a copy.
pub fn of_rebuilding(set: &SortedSet, count: u64, level: Level) -> Option<u64> {
    let left = set.len() as u64 - count;
    let bytes = left * (meter::LISTED_BYTES + meter::SCORED_BYTES + set.heap_bytes() / set.len().max(1) as u64);
    let is_worthwhile = count > REBUILT_MEMBERS_MIN && bytes < meter::of_removing(set.heap_bytes(), count);
    (is_worthwhile && level >= FREE_TRIMS_FROM).then_some(bytes)
}
