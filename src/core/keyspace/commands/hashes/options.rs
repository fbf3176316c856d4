//! Arguments of the field expiry commands: a time, conditions, and a counted list of fields.

use std::ops::Range;

use super::super::strings::{Condition, ExpiryOption, GivenTime, TimeUnit};
use crate::keyspace::call::{ErrorReply, Word, integer};
use crate::keyspace::store::slot_time::SlotTime;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::FIELD_OPTIONS_FROM;

/// The error for a field count that does not match the fields that follow.
pub const FIELD_COUNT: &str = "ERR numfields should be greater than 0 and match the provided number of fields";

/// Validates the count after the FIELDS keyword, which is at `at` if present, and returns the position of the first field. Each field
/// takes `width` arguments.
pub fn fields_from(args: Args<'_>, at: Option<usize>, width: usize) -> Result<usize, ErrorReply> {
    fields_before(args, at, args.len(), width)
}

fn fields_before(args: Args<'_>, at: Option<usize>, end: usize, width: usize) -> Result<usize, ErrorReply> {
    let at = at.ok_or(FIELD_COUNT)?;
    let count = integer(args, at + 1)?;
    let first = at + 2;
    let fits = usize::try_from(count).is_ok_and(|count| count > 0 && count.checked_mul(width) == Some(end - first));
    if fits { Ok(first) } else { Err(FIELD_COUNT.into()) }
}

/// The fields of a command that may have options on both sides of them.
pub struct FieldList {
    /// The position of the FIELDS keyword.
    pub word: Option<usize>,
    /// The position of the first option behind the fields, or the number of arguments.
    pub end: usize,
}

impl FieldList {
    /// Searches from `from`. Surplus arguments count as options if the first is one of `options`, and otherwise as a wrong field count.
    pub fn find(args: Args<'_>, (from, width): (usize, usize), options: &[&str], level: Level) -> Self {
        let word = fields_word(args, from);
        let end_after = |word: usize| {
            let count = usize::try_from(parse_i64(args.get(word + 1))?).ok()?;
            count.checked_mul(width)?.checked_add(word + 2)
        };
        let is_option = |at: &usize| *at < args.len() && options.iter().any(|option| args.is(*at, option));
        let end = word.filter(|_| level >= FIELD_OPTIONS_FROM).and_then(end_after).filter(is_option);
        Self { word, end: end.unwrap_or(args.len()) }
    }

    /// The positions of the fields, if their count is right.
    pub fn positions(&self, args: Args<'_>, width: usize) -> Result<Range<usize>, ErrorReply> {
        Ok(fields_before(args, self.word, self.end, width)?..self.end)
    }

    /// The positions of the options before the fields, which begin at `from`, and of those behind them.
    pub fn options(&self, args: Args<'_>, from: usize) -> [Range<usize>; 2] {
        [from..self.word.unwrap_or(from), self.end..args.len()]
    }
}

/// The position of the FIELDS keyword, searching from `from` and excluding the last argument.
fn fields_word(args: Args<'_>, from: usize) -> Option<usize> {
    (from..args.len() - 1).find(|&at| args.is(at, "fields"))
}

/// Resolves a given time to a deadline in milliseconds, which may be in the past.
pub fn deadline(given: GivenTime<'_>, time: SlotTime, command: &str) -> Result<u64, ErrorReply> {
    let number = parse_i64(given.text).ok_or(errors::NOT_AN_INTEGER)?;
    let factor = if given.unit == TimeUnit::Seconds { 1000 } else { 1 };
    let at = Some(number).filter(|&number| number >= 0).and_then(|number| number.checked_mul(factor));
    let at = at.and_then(|at| at.checked_add(time.origin_ms(given.absolute)));
    // A date may lie before the beginning of log time.
    Ok(at.ok_or_else(|| errors::invalid_expire(command))?.max(0).cast_unsigned())
}

/// The options of HSETEX, or of HGETEX, which has only the expiry options.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimedOptions<'a> {
    /// NX or XX, which apply to the key.
    pub key: Condition,
    /// FNX or FXX, which apply to every field.
    pub fields: Condition,
    pub expiry: ExpiryOption<'a>,
}

impl<'a> TimedOptions<'a> {
    /// The keywords that may follow the fields.
    pub const WORDS: &'static [&'static str] = &["ex", "px", "exat", "pxat", "keepttl", "persist", "fnx", "fxx"];

    pub fn parse(args: Args<'a>, list: &FieldList, sets: bool) -> Result<Self, ErrorReply> {
        list.options(args, 2).into_iter().try_fold(Self::default(), |options, range| options.and(args, range, sets))
    }

    fn and(self, args: Args<'a>, Range { start, end }: Range<usize>, sets: bool) -> Result<Self, ErrorReply> {
        use Condition::{Absent, Present};
        let (mut options, mut position) = (self, start);
        while position < end {
            let word = Word::of(args.get(position));
            match word.as_slice() {
                b"NX" if sets && options.key != Present => options.key = Absent,
                b"XX" if sets && options.key != Absent => options.key = Present,
                b"FNX" if sets && options.fields != Present => options.fields = Absent,
                b"FXX" if sets && options.fields != Absent => options.fields = Present,
                word => {
                    position +=
                        options.expiry.parse(word, sets, (position + 1 < end).then(|| args.get(position + 1)))?
                }
            }
            position += 1;
        }
        Ok(options)
    }
}
