//! Formats and parses times for expressions. Times are Unix seconds, in UTC.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::Offset;

use super::errors::{self, SearchResult};

pub const TIME_BYTES_MAX: usize = 1023;
/// The conversions that mean the same here as in C.
const PARSED: &[u8] = b"%aAbBdDeFhHIjmMnpRStTyY";
const ONLY_FORMATTED: &[u8] = b"cCgGklPrsuUVwWxXz";

/// `None` before 1970, as in Redis.
pub fn civil(seconds: f64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(timestamp(seconds).filter(|_| seconds >= 0.0)?))
}

fn timestamp(seconds: f64) -> Option<Timestamp> {
    Timestamp::from_second(seconds as i64).ok().filter(|_| !seconds.is_nan())
}

pub fn seconds_of(time: DateTime) -> i64 {
    time.duration_since(Offset::UTC.to_datetime(Timestamp::UNIX_EPOCH)).as_secs()
}

fn check_format(format: &[u8], also_allowed: &[u8]) -> SearchResult {
    errors::check_limit(format.len(), TIME_BYTES_MAX, "bytes in a time format")?;
    let mut bytes = format.iter();
    while bytes.any(|byte| *byte == b'%') {
        if !bytes.next().is_some_and(|it| PARSED.contains(it) || also_allowed.contains(it)) {
            return Err(errors::unsupported_time_format(format));
        }
    }
    Ok(())
}

pub fn format_time(seconds: f64, format: &[u8]) -> SearchResult<Option<String>> {
    check_format(format, ONLY_FORMATTED)?;
    let config = Config::new().custom(PosixCustom::new());
    let text = timestamp(seconds).and_then(|it| BrokenDownTime::from(it).to_string_with_config(&config, format).ok());
    Ok(text.filter(|text| (1..=TIME_BYTES_MAX).contains(&text.len())))
}

pub fn parse_time(text: &[u8], format: &[u8]) -> SearchResult<Option<i64>> {
    check_format(format, b"")?;
    let Ok((parsed, _)) = BrokenDownTime::parse_prefix(format, text) else { return Ok(None) };
    let has_day = parsed.month().and(parsed.day()).is_some() || parsed.day_of_year().is_some();
    if parsed.year().is_none() || !has_day {
        return Err(errors::bad_argument("parsetime", "a format with a year, a month and a day"));
    }
    Ok(parsed.to_datetime().ok().map(seconds_of))
}
