//! The functions of strings, numbers and times that expressions can call.

use std::ops::RangeInclusive;

use jiff::civil::DateTime;
use memchr::memmem;

use super::cell::format_number;
use super::errors::{self, SearchResult};
use super::times::{civil, format_time, parse_time, seconds_of};
use super::{Allowance, Cell};

/// A number may have to be formatted.
const ARGUMENT_STEPS: usize = 16;

type Value = SearchResult<Cell<'static>>;

#[derive(Debug)]
pub struct Function {
    name: &'static str,
    arity: RangeInclusive<usize>,
    run: fn(&mut Call<'_>) -> Value,
}

const fn function(name: &'static str, arity: RangeInclusive<usize>, run: fn(&mut Call<'_>) -> Value) -> Function {
    Function { name, arity, run }
}

static FUNCTIONS: &[Function] = &[
    function("abs", 1..=1, |call| call.of_number(f64::abs)),
    function("ceil", 1..=1, |call| call.of_number(f64::ceil)),
    function("floor", 1..=1, |call| call.of_number(f64::floor)),
    function("sqrt", 1..=1, |call| call.of_number(f64::sqrt)),
    function("exp", 1..=1, |call| call.of_number(libm::exp)),
    function("log", 1..=1, |call| call.of_number(libm::log)),
    function("log2", 1..=1, |call| call.of_number(libm::log2)),
    function("to_number", 1..=1, |call| {
        call.values[0].as_number().map(Cell::Number).ok_or_else(|| call.wrong(0, "number"))
    }),
    function("to_str", 1..=1, |call| Ok(text(spelled(&call.values[0])))),
    function("upper", 1..=1, |call| Ok(call.text(0).map_or(Cell::Null, |it| text(it.to_ascii_uppercase())))),
    function("lower", 1..=1, |call| Ok(call.text(0).map_or(Cell::Null, |it| text(it.to_ascii_lowercase())))),
    function("strlen", 1..=1, |call| Ok(Cell::Number(call.text(0)?.len() as f64))),
    function("startswith", 2..=2, |call| Ok(Cell::Number(call.text(0)?.starts_with(call.text(1)?).into()))),
    function("contains", 2..=2, contains),
    function("substr", 3..=3, substring),
    function("format", 1..=1024, format),
    function("split", 1..=3, split),
    function("minute", 1..=1, |call| call.of_time(|it| seconds_of(it) / 60 * 60)),
    function("hour", 1..=1, |call| call.of_time(|it| seconds_of(it) / 3600 * 3600)),
    function("day", 1..=1, |call| call.of_time(|it| seconds_of(it.start_of_day()))),
    function("month", 1..=1, |call| call.of_time(|it| seconds_of(it.first_of_month().start_of_day()))),
    function("year", 1..=1, |call| call.of_time(|it| it.year().into())),
    function("dayofweek", 1..=1, |call| call.of_time(|it| it.weekday().to_sunday_zero_offset().into())),
    function("dayofmonth", 1..=1, |call| call.of_time(|it| it.day().into())),
    function("dayofyear", 1..=1, |call| call.of_time(|it| i64::from(it.day_of_year()) - 1)),
    function("monthofyear", 1..=1, |call| call.of_time(|it| i64::from(it.month()) - 1)),
    function("timefmt", 1..=2, |call| {
        call.allowance.spend(call.text_or(1, b"")?.len() * ARGUMENT_STEPS / 2)?;
        let seconds = call.values[0].as_number().unwrap_or(f64::NAN);
        Ok(format_time(seconds, call.text_or(1, b"%FT%TZ")?)?.map_or(Cell::Null, text))
    }),
    function("parsetime", 2..=2, |call| {
        Ok(parse_time(call.text(0)?, call.text(1)?)?.map_or(Cell::Null, |it| Cell::Number(it as f64)))
    }),
];

impl Function {
    pub fn named(name: &[u8], argument_count: usize) -> SearchResult<&'static Self> {
        let found = FUNCTIONS.iter().find(|it| name.eq_ignore_ascii_case(it.name.as_bytes()));
        let found @ Self { name, arity, .. } = found.ok_or_else(|| errors::unsupported(name))?;
        match arity.clone().into_inner() {
            _ if arity.contains(&argument_count) => Ok(found),
            (least, most) if least == most => Err(errors::bad_argument(name, format_args!("exactly {most}"))),
            (least, most) => Err(errors::bad_argument(name, format_args!("from {least} to {most}"))),
        }
    }

    /// Adds its result to the allowance.
    pub fn call(&self, values: &[Cell<'_>], allowance: &mut Allowance) -> Value {
        let bytes: usize = values.iter().map(Cell::encoded_bytes).sum();
        allowance.spend(bytes / 4 + values.len() * ARGUMENT_STEPS)?;
        allowance.borrow(2 * bytes)?;
        let result = (self.run)(&mut Call { name: self.name, values, allowance })?;
        allowance.add(result.encoded_bytes())?;
        allowance.spend(result.encoded_bytes() / 8)?;
        Ok(result)
    }
}

struct Call<'a> {
    name: &'static str,
    values: &'a [Cell<'a>],
    allowance: &'a mut Allowance,
}

impl<'a> Call<'a> {
    fn wrong(&self, position: usize, kind: &str) -> String {
        errors::bad_argument(self.name, format_args!("a {kind} as argument {}", position + 1))
    }

    fn text(&self, position: usize) -> SearchResult<&'a [u8]> {
        if let Cell::Text(text) = self.values[position].value() {
            Ok(text)
        } else {
            Err(self.wrong(position, "string"))
        }
    }

    fn text_or(&self, position: usize, default: &'a [u8]) -> SearchResult<&'a [u8]> {
        if position < self.values.len() { self.text(position) } else { Ok(default) }
    }

    fn integer(&self, position: usize) -> SearchResult<i64> {
        if let &Cell::Number(number) = self.values[position].value() {
            Ok(number as i64)
        } else {
            Err(self.wrong(position, "number"))
        }
    }

    fn of_number(&self, compute: fn(f64) -> f64) -> Value {
        Ok(Cell::Number(self.values[0].as_number().map_or(f64::NAN, compute)))
    }

    fn of_time(&self, compute: fn(DateTime) -> i64) -> Value {
        Ok(self.values[0].as_number().and_then(civil).map_or(Cell::Null, |time| Cell::Number(compute(time) as f64)))
    }
}

fn text(bytes: impl Into<Vec<u8>>) -> Cell<'static> {
    Cell::Text(bytes.into().into())
}

fn spelled(value: &Cell<'_>) -> Vec<u8> {
    match value.value() {
        Cell::Number(number) => format_number(*number).into(),
        Cell::Text(text) => text.to_vec(),
        _ => Vec::new(),
    }
}

/// Counts the occurrences, including those that overlap.
fn contains(call: &mut Call<'_>) -> Value {
    let whole = call.text(0)?;
    let finder = memmem::Finder::new(call.text(1)?);
    let mut count = 0;
    let mut start = 0;
    while let Some(offset) = whole.get(start..).and_then(|rest| finder.find(rest)) {
        call.allowance.spend(1 + finder.needle().len() / 16)?;
        start += offset + 1;
        count += 1;
    }
    Ok(Cell::Number(count.into()))
}

/// A negative offset or length counts from the end.
fn substring(call: &mut Call<'_>) -> Value {
    let position_in = |bytes: &[u8], at: i64| usize::try_from(if at < 0 { at + bytes.len() as i64 } else { at }).ok();
    let whole = call.text(0)?;
    let rest = position_in(whole, call.integer(1)?).and_then(|start| whole.get(start..)).unwrap_or_default();
    Ok(text(&rest[..position_in(rest, call.integer(2)?).unwrap_or(0).min(rest.len())]))
}

fn format(call: &mut Call<'_>) -> Value {
    let invalid = || errors::bad_argument("format", "only `%%` and `%s`, and a value for each `%s`");
    let mut values = call.values[1..].iter();
    let mut bytes = call.text(0)?.iter().copied();
    let mut result = Vec::new();
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => result.push(byte),
            Some(Some(b's')) => match values.next().ok_or_else(invalid)?.value() {
                Cell::Null => result.extend(b"(null)"),
                value => result.append(&mut spelled(value)),
            },
            Some(_) => return Err(invalid()),
        }
    }
    Ok(text(result))
}

/// Cuts at each separator, strips the pieces, and leaves out the empty ones.
fn split(call: &mut Call<'_>) -> Value {
    let [is_separator, is_stripped] = [call.text_or(1, b",")?, call.text_or(2, b" ")?].map(|bytes| {
        let mut table = [false; 256];
        bytes.iter().for_each(|byte| table[usize::from(*byte)] = true);
        move |byte: &u8| table[usize::from(*byte)]
    });
    let is_kept = |byte: &u8| !is_stripped(byte);
    let pieces = call.text(0)?.split(is_separator);
    let pieces = pieces.filter_map(|it| Some(&it[it.iter().position(is_kept)?..=it.iter().rposition(is_kept)?]));
    call.allowance.borrow(pieces.clone().map(|piece| 2 * size_of::<Cell<'_>>() + piece.len()).sum())?;
    Ok(Cell::List(pieces.map(text).collect()))
}
