//! ZRANGE, its older forms, ZRANGESTORE, ZCOUNT and ZLEXCOUNT.

use std::ops::Range;

use super::bounds::{Interval, Measure};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, integer, meter,
};
use crate::keyspace::value::{Collection, SortedSet};
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[
    ("zrangestore", Write(zrangestore)),
    ("zcount", Read(|call| zcount(call, Measure::Score))),
    ("zlexcount", Read(|call| zcount(call, Measure::Member))),
    ("zrange", Read(|call| zrange(call, ZRANGE))),
    ("zrevrange", Read(|call| zrange(call, ZREVRANGE))),
    ("zrangebyscore", Read(|call| zrange(call, ZRANGEBYSCORE))),
    ("zrevrangebyscore", Read(|call| zrange(call, ZREVRANGEBYSCORE))),
    ("zrangebylex", Read(|call| zrange(call, ZRANGEBYLEX))),
    ("zrevrangebylex", Read(|call| zrange(call, ZREVRANGEBYLEX))),
];

const LIMIT_OF_RANKS: &str = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
const SCORES_OF_MEMBERS: &str = "ERR syntax error, WITHSCORES not supported in combination with BYLEX";

/// The settings that the command name implies. Options supply the rest.
#[derive(Clone, Copy, Debug)]
struct Kind {
    measure: Option<Measure>,
    reverse: Option<bool>,
}

/// ZRANGE and ZRANGESTORE.
const ZRANGE: Kind = Kind { measure: None, reverse: None };
const ZREVRANGE: Kind = Kind { measure: Some(Measure::Rank), reverse: Some(true) };
const ZRANGEBYSCORE: Kind = Kind { measure: Some(Measure::Score), reverse: Some(false) };
const ZREVRANGEBYSCORE: Kind = Kind { measure: Some(Measure::Score), reverse: Some(true) };
const ZRANGEBYLEX: Kind = Kind { measure: Some(Measure::Member), reverse: Some(false) };
const ZREVRANGEBYLEX: Kind = Kind { measure: Some(Measure::Member), reverse: Some(true) };

#[derive(Clone, Copy, Debug)]
struct Query<'a> {
    interval: Interval<'a>,
    reverse: bool,
    with_scores: bool,
    /// How many members of the range to skip. A negative value skips all.
    offset: i64,
    /// The maximum number of members. A negative value means no limit.
    limit: i64,
}

impl<'a> Query<'a> {
    /// Parses a command whose source key is the argument at `key`.
    fn parse(args: Args<'a>, kind: Kind, key: usize, stores: bool) -> Result<Self, ErrorReply> {
        let Kind { mut measure, mut reverse } = kind;
        let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
        let mut position = key + 3;
        while position < args.len() {
            match Word::of(args.get(position)).as_slice() {
                b"WITHSCORES" if !stores => with_scores = true,
                b"LIMIT" if position + 2 < args.len() => {
                    (offset, limit) = (integer(args, position + 1)?, integer(args, position + 2)?);
                    position += 2;
                }
                // An option is not accepted if the command name, or an earlier option, has already decided it.
                b"REV" if kind.reverse.is_none() && reverse.is_none() => reverse = Some(true),
                b"BYLEX" if measure.is_none() => measure = Some(Measure::Member),
                b"BYSCORE" if measure.is_none() => measure = Some(Measure::Score),
                _ => return Err(errors::SYNTAX.into()),
            }
            position += 1;
        }
        let (measure, reverse) = (measure.unwrap_or(Measure::Rank), reverse.unwrap_or(false));
        if limit != -1 && measure == Measure::Rank {
            return Err(LIMIT_OF_RANKS.into());
        }
        if with_scores && measure == Measure::Member {
            return Err(SCORES_OF_MEMBERS.into());
        }
        let turned = reverse && measure != Measure::Rank;
        let (min, max) = if turned { (key + 2, key + 1) } else { (key + 1, key + 2) };
        let interval = Interval::parse(args, measure, min, max)?;
        // Without a limit, a rank range accepts an offset but ignores it.
        let offset = if measure == Measure::Rank { 0 } else { offset };
        Ok(Self { interval, reverse, with_scores, offset, limit })
    }

    /// The selected ranks, lowest first.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let Range { start, end } = self.interval.ranks(set, self.reverse);
        let Ok(offset) = usize::try_from(self.offset) else { return start..start };
        let offset = offset.min(end - start);
        let count = usize::try_from(self.limit).unwrap_or(usize::MAX).min(end - start - offset);
        if self.reverse { end - offset - count..end - offset } else { start + offset..start + offset + count }
    }
}

/// How many members of `set` a request of the ZRANGE or ZREMRANGE family selects.
pub fn selected_count(spec: &CommandSpec, args: Args<'_>, set: &SortedSet) -> usize {
    let kind = match spec.name {
        "zrevrange" => ZREVRANGE,
        "zrangebyscore" | "zremrangebyscore" => ZRANGEBYSCORE,
        "zrevrangebyscore" => ZREVRANGEBYSCORE,
        "zrangebylex" | "zremrangebylex" => ZRANGEBYLEX,
        "zrevrangebylex" => ZREVRANGEBYLEX,
        _ => ZRANGE,
    };
    let stores = spec.name == "zrangestore";
    Query::parse(args, kind, 1 + usize::from(stores), stores).map_or(0, |query| query.ranks(set).len())
}

/// Writes members, with their scores if they are asked for.
pub fn reply_members<'a>(
    reply: &mut ReplyWriter<'_>,
    members: impl ExactSizeIterator<Item = (&'a [u8], f64)>,
    with_scores: bool,
) {
    if !meter::spend(members.len() * if with_scores { meter::ITEM_STEPS } else { 1 }) {
        return;
    }
    let pairs = with_scores && reply.resp3();
    reply.array(if with_scores && !pairs { members.len() * 2 } else { members.len() });
    for (member, score) in members {
        if pairs {
            reply.array(2);
        }
        reply.bulk(member);
        if with_scores {
            reply.double(score);
        }
    }
}

/// ZRANGE and its older forms.
fn zrange(call: &mut ReadCall<'_>, kind: Kind) -> CommandResult {
    let query = Query::parse(call.args, kind, 1, false)?;
    let Some(set) = call.collection::<SortedSet>(call.args.get(1))? else {
        call.reply.array(0);
        return Ok(());
    };
    let members = set.range(query.ranks(set));
    if query.reverse {
        reply_members(&mut call.reply, members.rev(), query.with_scores);
    } else {
        reply_members(&mut call.reply, members, query.with_scores);
    }
    Ok(())
}

fn zrangestore(call: &mut WriteCall<'_>) -> CommandResult {
    let query = Query::parse(call.args, ZRANGE, 2, true)?;
    let mut stored = SortedSet::default();
    if let Some(set) = call.collection::<SortedSet>(call.args.get(2))? {
        let ranks = query.ranks(set);
        meter::charge(ranks.len())?;
        let members: Vec<(&[u8], f64)> = set.range(ranks).collect();
        meter::charge(meter::of_sorted_set(&members))?;
        stored = SortedSet::of_ordered(&members, false);
    }
    store(call, "zrangestore", call.args.get(1), stored);
    Ok(())
}

/// Replaces the destination with `set`, raises `event`, and replies with the set's length.
pub fn store(call: &mut WriteCall<'_>, event: &str, destination: &[u8], set: SortedSet) {
    call.reply.integer(set.len() as i64);
    call.store_result(EventClass::SortedSet, event, destination, (!set.is_empty()).then(|| set.into_value()));
}

/// ZCOUNT and ZLEXCOUNT.
fn zcount(call: &mut ReadCall<'_>, measure: Measure) -> CommandResult {
    let interval = Interval::parse(call.args, measure, 2, 3)?;
    let set = call.collection::<SortedSet>(call.args.get(1))?;
    let count = set.map_or(0, |set| interval.ranks(set, false).len());
    call.reply.integer(count as i64);
    Ok(())
}
