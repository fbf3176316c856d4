//! ZADD and ZINCRBY.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{SortedSet, Updated};
use crate::protocol::errors;
use crate::protocol::numbers::parse_double;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands =
    &[("zadd", Write(|call| zadd(call, false))), ("zincrby", Write(|call| zadd(call, true)))];

const XX_AND_NX: &str = "ERR XX and NX options at the same time are not compatible";
const GT_LT_NX: &str = "ERR GT, LT, and/or NX options at the same time are not compatible";
const INCR_OF_SEVERAL: &str = "ERR INCR option supports a single increment-element pair";
const NOT_A_NUMBER: &str = "ERR resulting score is not a number (NaN)";

/// Which members to set, and what the reply counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddOptions {
    /// `NX`.
    pub only_new: bool,
    /// `XX`.
    pub only_present: bool,
    only_greater: bool,
    only_less: bool,
    /// `CH`.
    pub count_changed: bool,
    increment: bool,
    /// The argument position of the first score.
    first: usize,
}

impl AddOptions {
    fn parse(args: Args<'_>, increment: bool) -> Result<Self, ErrorReply> {
        let mut options = Self { increment, first: 2, ..Self::default() };
        while options.first < args.len() {
            match Word::of(args.get(options.first)).as_slice() {
                b"NX" => options.only_new = true,
                b"XX" => options.only_present = true,
                b"GT" => options.only_greater = true,
                b"LT" => options.only_less = true,
                b"CH" => options.count_changed = true,
                b"INCR" => options.increment = true,
                _ => break,
            }
            options.first += 1;
        }
        let rest = args.len() - options.first;
        if rest == 0 || rest % 2 == 1 {
            return Err(errors::SYNTAX.into());
        }
        if options.only_new && options.only_present {
            return Err(XX_AND_NX.into());
        }
        let conditions = [options.only_new, options.only_greater, options.only_less];
        if conditions.into_iter().filter(|condition| *condition).count() > 1 {
            return Err(GT_LT_NX.into());
        }
        if options.increment && rest > 2 {
            return Err(INCR_OF_SEVERAL.into());
        }
        Ok(options)
    }

    /// The member's new score, or `None` to leave it unchanged.
    fn decide(&self, old: Option<f64>, given: f64) -> Option<f64> {
        let Some(old) = old else { return (!self.only_present).then_some(given) };
        let score = if self.increment { old + given } else { given };
        let refused =
            self.only_new || self.only_less && score >= old || self.only_greater && score <= old || score.is_nan();
        (!refused).then_some(score)
    }
}

/// ZADD, and ZINCRBY, which implies the INCR option.
fn zadd(call: &mut WriteCall<'_>, increment: bool) -> CommandResult {
    let options = AddOptions::parse(call.args, increment)?;
    let args = call.args;
    let score_at = |at: usize| parse_double(args.get(at)).ok_or(errors::NOT_A_FLOAT);
    let scores: Vec<f64> = (options.first..args.len()).step_by(2).map(score_at).collect::<Result<_, _>>()?;
    add_members(call, &options, scores.iter().zip(args.from(options.first + 1).step_by(2)))
}

/// Sets these scores in the sorted set at the first key, and replies like ZADD.
pub fn add_members<'a>(
    call: &mut WriteCall<'_>,
    options: &AddOptions,
    pairs: impl ExactSizeIterator<Item = (&'a f64, &'a [u8])>,
) -> CommandResult {
    let key = call.args.get(1);
    if call.collection::<SortedSet>(key)?.is_none() && options.only_present {
        if options.increment {
            call.reply.null()
        } else {
            call.reply.integer(0)
        }
        return Ok(());
    }
    let mut pairs = pairs.peekable();
    let only_member = if pairs.len() == 1 { pairs.peek().map(|(_, member)| *member) } else { None };
    let change = |set: &mut SortedSet| put_all(set, pairs, options);
    let (counts, last) = match only_member {
        Some(member) => call.keyspace.edit_score(key, member, change),
        None => call.keyspace.edit_collection(key, change),
    };
    if counts.added + counts.moved > 0 {
        call.notify(EventClass::SortedSet, if options.increment { "zincr" } else { "zadd" }, key);
    }
    match last {
        _ if !options.increment => {
            let counted = counts.added + if options.count_changed { counts.moved } else { 0 };
            call.reply.integer(counted as i64);
        }
        Last::Is(score) => call.reply.double(score),
        Last::Refused => call.reply.null(),
        Last::NotANumber => return Err(NOT_A_NUMBER.into()),
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    added: usize,
    moved: usize,
}

/// The result of an increment.
#[derive(Clone, Copy, Debug)]
enum Last {
    Is(f64),
    Refused,
    NotANumber,
}

fn put_all<'a>(
    set: &mut SortedSet,
    pairs: impl ExactSizeIterator<Item = (&'a f64, &'a [u8])>,
    options: &AddOptions,
) -> (Changed, (Counts, Last)) {
    let (mut counts, mut last) = (Counts::default(), Last::Refused);
    let expected = pairs.len();
    if set.len() == 0 {
        set.expect(expected);
    }
    for (&given, member) in pairs {
        let updated = set.update(member, |old| {
            let score = options.decide(old, given);
            last = match score {
                Some(score) => Last::Is(score),
                None if old.is_some_and(|old| (old + given).is_nan()) && !options.only_new => Last::NotANumber,
                None => Last::Refused,
            };
            score
        });
        counts.added += usize::from(updated == Updated::Added);
        counts.moved += usize::from(updated == Updated::Moved);
    }
    if counts.added + counts.moved == 0 {
        return (Changed::No, (counts, last));
    }
    set.expect(expected);
    (Changed::Yes, (counts, last))
}
