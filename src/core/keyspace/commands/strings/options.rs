//! The options that SET, MSETEX and GETEX share.

use super::comparison::Comparison;
use crate::keyspace::call::{ErrorReply, Word};
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::ExpireAt;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// EX, EXAT, SETEX.
    Seconds,
    /// PX, PXAT, PSETEX.
    Milliseconds,
}

/// A time as a client gives it.
#[derive(Clone, Copy, Debug)]
pub struct GivenTime<'a> {
    pub text: &'a [u8],
    pub unit: TimeUnit,
    /// Whether it is a Unix time, as opposed to relative to now.
    pub absolute: bool,
}

impl GivenTime<'_> {
    /// The unit of the option `word`, and whether it is absolute. Returns `None` if it is not a time option.
    const fn form(word: &[u8]) -> Option<(TimeUnit, bool)> {
        match word {
            b"EX" => Some((TimeUnit::Seconds, false)),
            b"PX" => Some((TimeUnit::Milliseconds, false)),
            b"EXAT" => Some((TimeUnit::Seconds, true)),
            b"PXAT" => Some((TimeUnit::Milliseconds, true)),
            _ => None,
        }
    }

    /// Resolves the time to an expiry.
    pub fn resolve(&self, time: SlotTime, command: &str) -> Result<ExpireAt, ErrorReply> {
        let invalid = || ErrorReply::from(errors::invalid_expire(command));
        let number = parse_i64(self.text).ok_or(errors::NOT_AN_INTEGER)?;
        let factor = if self.unit == TimeUnit::Seconds { 1000 } else { 1 };
        let at = Some(number).filter(|&number| number > 0).and_then(|number| number.checked_mul(factor));
        let at = at.and_then(|at| at.checked_add(time.origin_ms(self.absolute))).ok_or_else(invalid)?;
        // A date may lie before the beginning of log time.
        Ok(ExpireAt::new(at.max(1).cast_unsigned()).unwrap_or(ExpireAt::MIN))
    }
}

/// Which keys or fields a command may set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Always,
    /// NX: one that is absent.
    Absent,
    /// XX: one that exists.
    Present,
}

/// How a command changes the expiry of a key or of fields.
#[derive(Clone, Copy, Debug, Default)]
pub enum ExpiryOption<'a> {
    #[default]
    NotGiven,
    /// KEEPTTL.
    Keep,
    Persist,
    /// EX, PX, EXAT or PXAT.
    At(GivenTime<'a>),
}

impl<'a> ExpiryOption<'a> {
    /// Parses the option `word`, and returns 1 if it consumed the `next` argument. The same option may be repeated, but different ones
    /// conflict. KEEPTTL is for commands that set a value, and PERSIST for the others.
    pub fn parse(&mut self, word: &[u8], sets: bool, next: Option<&'a [u8]>) -> Result<usize, ErrorReply> {
        let given = match word {
            b"KEEPTTL" if sets => Self::Keep,
            b"PERSIST" if !sets => Self::Persist,
            _ => {
                let ((unit, absolute), text) = GivenTime::form(word).zip(next).ok_or(errors::SYNTAX)?;
                Self::At(GivenTime { text, unit, absolute })
            }
        };
        match (std::mem::replace(self, given), given) {
            (Self::NotGiven, Self::At(_)) => Ok(1),
            (Self::At(old), Self::At(new)) if (old.unit, old.absolute) == (new.unit, new.absolute) => Ok(1),
            (Self::NotGiven, _) | (Self::Keep, Self::Keep) | (Self::Persist, Self::Persist) => Ok(0),
            _ => Err(errors::SYNTAX.into()),
        }
    }
}

/// The options of SET, or of GETEX, which has only the expiry options.
#[derive(Clone, Copy, Debug, Default)]
pub struct SetOptions<'a> {
    /// NX or XX.
    pub condition: Condition,
    pub comparison: Option<Comparison<'a>>,
    pub get: bool,
    pub expiry: ExpiryOption<'a>,
}

impl<'a> SetOptions<'a> {
    #[inline]
    pub fn of_set(args: Args<'a>, level: Level) -> Result<Self, ErrorReply> {
        let options = Self::parse(args, 3, true)?;
        if options.comparison.is_some() && level < REDIS_8_FROM { Err(errors::SYNTAX.into()) } else { Ok(options) }
    }

    pub fn of_msetex(args: Args<'a>, from: usize) -> Result<Self, ErrorReply> {
        let options = Self::parse(args, from, true)?;
        if options.get || options.comparison.is_some() { Err(errors::SYNTAX.into()) } else { Ok(options) }
    }

    pub fn of_getex(args: Args<'a>) -> Result<Self, ErrorReply> {
        Self::parse(args, 2, false)
    }

    fn parse(args: Args<'a>, from: usize, is_set: bool) -> Result<Self, ErrorReply> {
        let mut options = Self::default();
        let mut position = from;
        while position < args.len() {
            let word = Word::of(args.get(position));
            match word.as_slice() {
                b"NX" if is_set && options.condition != Condition::Present => options.condition = Condition::Absent,
                b"XX" if is_set && options.condition != Condition::Absent => options.condition = Condition::Present,
                b"GET" if is_set => options.get = true,
                word if is_set
                    && options.condition == Condition::Always
                    && let Some(new) = args.from(position + 1).next().and_then(|given| Comparison::of(word, given))
                    && options.comparison.is_none_or(|old| old.is_like(new)) =>
                {
                    options.comparison = Some(new);
                    position += 1;
                }
                word => {
                    position += options.expiry.parse(
                        word,
                        is_set,
                        (position + 1 < args.len()).then(|| args.get(position + 1)),
                    )?
                }
            }
            position += 1;
        }
        Ok(options)
    }
}
