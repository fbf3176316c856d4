//! ZRANDMEMBER.

use super::super::arguments::sample_count;
use super::range::reply_members;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, check_repeated, meter};
use crate::keyspace::value::SortedSet;

pub const COMMANDS: Commands = &[("zrandmember", Read(zrandmember))];

fn zrandmember(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    if args.len() == 2 {
        let set = call.collection::<SortedSet>(args.get(1))?;
        let drawn = set.and_then(|set| set.nth(call.random().below(set.len())));
        call.reply.bulk_or_null(drawn.map(|(member, _)| member));
        return Ok(());
    }
    let (count, with_scores) = sample_count(args, "withscores")?;
    reply_some(call, count, with_scores)
}

/// Replies with `count` distinct members. A negative count allows repeats.
fn reply_some(call: &mut ReadCall<'_>, count: i64, with_scores: bool) -> CommandResult {
    let Some(set) = call.collection::<SortedSet>(call.args.get(1))? else {
        call.reply.array(0);
        return Ok(());
    };
    let mut random = call.random();
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let member = |rank: usize| set.nth(rank).expect("a rank below the length");
    if count < 0 {
        meter::charge(meter::of_draws(wanted, set.len()))?;
        check_repeated(set.heap_bytes(), set.len(), count.unsigned_abs())?;
        let drawn = (0..wanted).map(|_| member(random.below(set.len())));
        reply_members(&mut call.reply, drawn, with_scores);
    } else if wanted >= set.len() {
        reply_members(&mut call.reply, set.iter(), with_scores);
    } else {
        let ranks = random.choose(wanted, set.len());
        reply_members(&mut call.reply, ranks.into_iter().map(member), with_scores);
    }
    Ok(())
}
