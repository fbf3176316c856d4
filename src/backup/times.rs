//! Parses and formats the timestamps and durations that operators use. A timestamp is in Unix milliseconds.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{self, DateTime};

use crate::backup::TimeSpan;

/// Parses a duration like `500ms`, `10s`, `5m`, `36h` or `7d`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let unit_ms = units.into_iter().find(|(name, _)| *name == unit).map(|(_, ms)| ms);
    let ms = count.parse().ok().zip(unit_ms).and_then(|(count, unit_ms)| u64::checked_mul(count, unit_ms));
    let ms = ms.filter(|ms| *ms > 0).ok_or("expected a positive duration like 500ms, 10s, 5m, 36h or 7d")?;
    Ok(Duration::from_millis(ms))
}

/// Parses RFC 3339, or `@` followed by Unix seconds. A time zone is required, because a wrong guess would restore the wrong hour.
pub fn moment(text: &str) -> Result<u64, String> {
    let ms = text.strip_prefix('@').map_or_else(|| dated(text), seconds);
    ms.ok_or_else(|| {
        "a point in time looks like 2026-03-01T14:30:00Z, 2026-03-01T15:30:00+01:00 or @1772375400".to_owned()
    })
}

/// Formats a timestamp in UTC, in a form that [`moment`] parses.
pub fn date(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("@{}", ms / 1000), |time| format!("{time:.3}"))
}

/// Formats the restorable times, with one line for each span and each gap.
pub fn span_lines(spans: &[TimeSpan]) -> String {
    let line = |span: &TimeSpan| format!("can be restored: {} to {}", date(span.from_ms), date(span.until_ms));
    let lines: Vec<String> = spans.iter().map(line).collect();
    if lines.is_empty() { "no point in time can be restored".to_owned() } else { lines.join("\n(a gap)\n") }
}

/// The fraction and the offset are parsed here, because jiff rejects more than nine fractional digits, and offsets like `+1:00`.
fn dated(text: &str) -> Option<u64> {
    let (whole, rest) = text.split_at_checked("2026-03-01T14:30:00".len())?;
    let (fraction, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let local = DateTime::strptime("%Y-%m-%dT%H:%M:%S", whole.replace(' ', "T")).ok()?;
    let whole_ms = u64::try_from(local.duration_since(civil::date(1970, 1, 1).into()).as_millis()).ok()?;
    let fraction_ms = seconds(&format!("0{fraction}")).filter(|_| fraction.is_empty() || fraction.starts_with('.'))?;
    let ms = whole_ms + fraction_ms;
    if zone == "Z" {
        return Some(ms);
    }
    let (hours, minutes) = zone[1..].split_once(':')?;
    let ahead_ms = (digits(hours).filter(|it| *it < 24)? * 60 + digits(minutes).filter(|it| *it < 60)?) * 60_000;
    match &zone[..1] {
        "+" => ms.checked_sub(ahead_ms),
        "-" => Some(ms + ahead_ms),
        _ => None,
    }
}

fn seconds(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    digits(fraction)?;
    digits(whole)?.checked_mul(1000)?.checked_add(digits(&format!("{fraction:0<3.3}"))?)
}

fn digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_they_are_printed_and_never_guessed() {
        let ms = 1_772_375_400_000;
        for text in ["2026-03-01T14:30:00Z", "2026-03-01 15:30:00+01:00", "2026-03-01T09:00:00-05:30", "@1772375400"] {
            assert_eq!(moment(text), Ok(ms), "{text}");
        }
        assert_eq!(date(ms + 50), "2026-03-01T14:30:00.050Z");
        for text in [&date(ms + 50), "2026-03-01T14:30:00.050999Z", "@1772375400.05"] {
            assert_eq!(moment(text), Ok(ms + 50), "{text}");
        }
        let bad = [
            "",
            "@",
            "@-1",
            "@1.é",
            "2026-03-01",
            "2026-03-01T14:30:00",
            "2026-02-30T14:30:00Z",
            "2026-03-01T14:30:001Z",
        ];
        for text in bad.into_iter().chain(["2026-03-01T14:30:00+1", "2026-03-01T14:30:00Z1:0", "2026-03-01T14:30:0éZ"])
        {
            assert!(moment(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(["500ms", "5m", "7d"].map(|text| duration(text).unwrap().as_millis()), [500, 300_000, 604_800_000]);
        assert!(["", "7", "d", "0s", "-1s", "1.5h", "99999999999999999d"].iter().all(|text| duration(text).is_err()));
    }
}
