//! INCREX: a counter with bounds and an expiry, as rate limiters need it.

use super::options::ExpiryOption;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, meter};
use crate::keyspace::value::Text;
use crate::protocol::errors;
use crate::protocol::numbers::{LongDouble, format_float, parse_float, parse_i64};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("increx", Write(increx))];

const ENX_ALONE: &str = "ERR ENX flag requires an expiration";
const BOUNDS_CROSS: &str = "ERR LBOUND can't be greater than UBOUND";
const INFINITE_INCREMENT: &str = "ERR BYFLOAT increment cannot be Infinity";
const INFINITE_VALUE: &str = "ERR value cannot be Infinity";
const APPLIED_OVERFLOWS: &str = "ERR applied increment would overflow";
/// What a script pays for each float that is read or written, and for each digit of its longest form.
const FLOAT_STEPS: usize = 100;
const DIGIT_STEPS: usize = 8;

#[derive(Default)]
struct Options<'a> {
    by: Option<&'a [u8]>,
    is_float: bool,
    lowest: Option<&'a [u8]>,
    highest: Option<&'a [u8]>,
    saturates: bool,
    expiry: ExpiryOption<'a>,
    /// ENX: an existing expiry stays.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    /// No option may be repeated.
    fn parse(args: Args<'a>) -> Result<Self, ErrorReply> {
        let (mut options, mut words) = (Self::default(), args.from(2).peekable());
        while let Some(word) = words.next() {
            let (word, next) = (Word::of(word), words.peek().copied());
            let mut value = || words.next().ok_or(errors::SYNTAX);
            match word.as_slice() {
                word @ (b"BYINT" | b"BYFLOAT") if options.by.is_none() => {
                    let (by, is_float) = (value()?, word == b"BYFLOAT");
                    // This error takes priority over those of later options.
                    if is_float { increment::<LongDouble>(by).map(drop) } else { increment::<i64>(by).map(drop) }?;
                    (options.by, options.is_float) = (Some(by), is_float);
                }
                b"LBOUND" if options.lowest.is_none() => options.lowest = Some(value()?),
                b"UBOUND" if options.highest.is_none() => options.highest = Some(value()?),
                b"SATURATE" if !options.saturates => options.saturates = true,
                b"ENX" if !options.keeps_expiry => options.keeps_expiry = true,
                word if matches!(options.expiry, ExpiryOption::NotGiven) => {
                    if options.expiry.parse(word, false, next)? > 0 {
                        value()?;
                    }
                }
                _ => return Err(errors::SYNTAX.into()),
            }
        }
        match options.expiry {
            ExpiryOption::Persist if options.keeps_expiry => Err(errors::SYNTAX.into()),
            _ => Ok(options),
        }
    }
}

/// An integer or a float.
trait Number: Copy + PartialOrd {
    const ZERO: Self;
    const RANGE: (Self, Self);
    const EVENT: &str;
    /// What its errors say that an argument is not.
    const KIND: &str;

    fn parse(text: &[u8]) -> Result<Option<Self>, ErrorReply>;
    fn is_finite(self) -> bool;
    /// `None` on overflow, like `minus`.
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self) -> Text;
    fn reply(self, reply: &mut ReplyWriter<'_>);
}

impl Number for i64 {
    const ZERO: Self = 0;
    const RANGE: (Self, Self) = (Self::MIN, Self::MAX);
    const EVENT: &str = "incrby";
    const KIND: &str = "an integer or out of range";

    fn parse(text: &[u8]) -> Result<Option<Self>, ErrorReply> {
        Ok(parse_i64(text))
    }

    fn is_finite(self) -> bool {
        true
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self) -> Text {
        Text::integer(self)
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        reply.integer(self);
    }
}

impl Number for LongDouble {
    const ZERO: Self = Self::ZERO;
    const RANGE: (Self, Self) = (Self::MAX.negated(), Self::MAX);
    const EVENT: &str = "incrbyfloat";
    const KIND: &str = "a valid float";

    fn parse(text: &[u8]) -> Result<Option<Self>, ErrorReply> {
        meter::charge(FLOAT_STEPS + DIGIT_STEPS * crate::protocol::numbers::digits_written_out(text))?;
        Ok(parse_float(text))
    }

    fn is_finite(self) -> bool {
        self.is_finite()
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_add(other.negated())
    }

    fn text(self) -> Text {
        Text::plain(&written(self))
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        reply.written_double(&written(self));
    }
}

fn written(number: LongDouble) -> Vec<u8> {
    let mut text = Vec::new();
    format_float(number, &mut text);
    text
}

fn number<N: Number>(text: &[u8], name: &str) -> Result<N, ErrorReply> {
    N::parse(text)?.ok_or_else(|| format!("ERR {name} is not {}", N::KIND).into())
}

fn increment<N: Number>(text: &[u8]) -> Result<N, ErrorReply> {
    Some(number::<N>(text, "Increment")?).filter(|by| by.is_finite()).ok_or_else(|| INFINITE_INCREMENT.into())
}

fn increx(call: &mut WriteCall<'_>) -> CommandResult {
    let options = Options::parse(call.args)?;
    if options.is_float { add::<LongDouble>(call, &options) } else { add::<i64>(call, &options) }
}

fn add<N: Number>(call: &mut WriteCall<'_>, options: &Options<'_>) -> CommandResult {
    let (key, by) = (call.args.get(1), increment::<N>(options.by.unwrap_or(b"1"))?);
    let lowest = options.lowest.map_or(Ok(N::RANGE.0), |text| number(text, "LBOUND"))?;
    let highest = options.highest.map_or(Ok(N::RANGE.1), |text| number(text, "UBOUND"))?;
    if lowest > highest {
        return Err(BOUNDS_CROSS.into());
    }
    let expire_at = match options.expiry {
        ExpiryOption::At(given) => Some(given.resolve(call.time, "increx")?),
        ExpiryOption::NotGiven if options.keeps_expiry => return Err(ENX_ALONE.into()),
        _ => None,
    };
    let old = call.text(key)?.map_or(Ok(N::ZERO), |text| text.with_bytes(|bytes| number(bytes, "value")))?;
    if !old.is_finite() {
        return Err(INFINITE_VALUE.into());
    }
    let (new, applied) = match old.plus(by) {
        Some(sum) if lowest <= sum && sum <= highest => (sum, sum.minus(old)),
        _ if !options.saturates => return reply(call, old, N::ZERO),
        sum => {
            let bound = if sum.map_or(by > N::ZERO, |sum| sum > highest) { highest } else { lowest };
            (bound, bound.minus(old))
        }
    };
    let applied = applied.ok_or(APPLIED_OVERFLOWS)?;
    let had_expiry = call.find(key).is_some_and(|record| record.expire_at().is_some());
    let expire_at = expire_at.filter(|_| !(options.keeps_expiry && had_expiry));
    if expire_at.is_some_and(|at| at.get() <= call.now_ms()) {
        call.delete(key);
        return reply(call, new, applied);
    }
    call.keyspace.replace_text(key, new.text());
    call.notify(EventClass::String, N::EVENT, key);
    if expire_at.is_some() || had_expiry && matches!(options.expiry, ExpiryOption::Persist) {
        call.keyspace.set_expiry(key, expire_at);
        call.notify(EventClass::Generic, if expire_at.is_some() { "expire" } else { "persist" }, key);
    }
    reply(call, new, applied)
}

fn reply<N: Number>(call: &mut WriteCall<'_>, value: N, applied: N) -> CommandResult {
    call.reply.array(2);
    [value, applied].into_iter().for_each(|number| number.reply(&mut call.reply));
    Ok(())
}
