//! Arguments of the field expiry commands: a time, conditions, and a counted list of fields.

use super::super::strings::{ExpiryOption, GivenTime, TimeUnit};
use crate::keyspace::apply::call::{CommandResult, ErrorReply, Word, integer};
use crate::keyspace::store::slot_time::SlotTime;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

/// The error for a field count that does not match the fields that follow.
pub const FIELD_COUNT: &str = "ERR numfields should be greater than 0 and match the provided number of fields";

/// Validates the count after the FIELDS keyword, which is at `at` if present, and returns the position of the first field. Each field
/// takes `width` arguments.
pub fn fields_from(args: Args<'_>, at: Option<usize>, width: usize) -> Result<usize, ErrorReply> {
    let at = at.ok_or(FIELD_COUNT)?;
    let count = integer(args, at + 1)?;
    let first = at + 2;
    let fits =
        usize::try_from(count).is_ok_and(|count| count > 0 && count.checked_mul(width) == Some(args.len() - first));
    if fits { Ok(first) } else { Err(FIELD_COUNT.into()) }
}

/// The position of the FIELDS keyword, searching from `from` and excluding the last argument.
pub fn fields_word(args: Args<'_>, from: usize) -> Option<usize> {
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

/// A precondition on existence that HSETEX checks before it sets anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// No condition.
    #[default]
    Any,
    /// NX, FNX.
    Absent,
    /// XX, FXX.
    There,
}

/// The options of HSETEX, or of HGETEX, which has only the expiry options.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimedOptions<'a> {
    /// NX or XX, which apply to the key.
    pub key: Presence,
    /// FNX or FXX, which apply to every field.
    pub fields: Presence,
    /// The expiry option.
    pub expiry: ExpiryOption<'a>,
}

impl<'a> TimedOptions<'a> {
    /// The options before FIELDS, which is at `end`.
    pub fn parse(args: Args<'a>, end: usize, sets: bool) -> Result<Self, ErrorReply> {
        use Presence::{Absent, There};
        let (mut options, mut position) = (Self::default(), 2);
        while position < end {
            let word = Word::of(args.get(position));
            match word.as_slice() {
                b"NX" if sets && options.key != There => options.key = Absent,
                b"XX" if sets && options.key != Absent => options.key = There,
                b"FNX" if sets && options.fields != There => options.fields = Absent,
                b"FXX" if sets && options.fields != Absent => options.fields = There,
                b"KEEPTTL" if sets && matches!(options.expiry, ExpiryOption::Unsaid | ExpiryOption::Keep) => {
                    options.expiry = ExpiryOption::Keep;
                }
                b"PERSIST" if !sets && matches!(options.expiry, ExpiryOption::Unsaid | ExpiryOption::Persist) => {
                    options.expiry = ExpiryOption::Persist;
                }
                word => {
                    position += 1;
                    options.give_time(word, (position < end).then(|| args.get(position)))?;
                }
            }
            position += 1;
        }
        Ok(options)
    }

    /// Parses EX and similar options. The same option may be repeated, but different ones conflict.
    fn give_time(&mut self, word: &[u8], text: Option<&'a [u8]>) -> CommandResult {
        let (unit, absolute) = GivenTime::form(word).ok_or(errors::SYNTAX)?;
        let fits = match self.expiry {
            ExpiryOption::Unsaid => true,
            ExpiryOption::At(other) => (other.unit, other.absolute) == (unit, absolute),
            ExpiryOption::Keep | ExpiryOption::Persist => false,
        };
        let text = text.filter(|_| fits).ok_or(errors::SYNTAX)?;
        self.expiry = ExpiryOption::At(GivenTime { text, unit, absolute });
        Ok(())
    }
}
