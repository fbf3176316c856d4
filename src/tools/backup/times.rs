//! Parses and formats the timestamps and durations that operators use. A timestamp is in Unix milliseconds.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::AmbiguousOffset;

use crate::net::time_zones::time_zone;
use crate::protocol::prose::date;
use crate::tools::backup::TimeSpan;

const EXAMPLES: &str = "a point in time looks like 2026-03-01T14:30:00Z, 2026-03-01T15:30:00+01:00 or @1772375400";
const MONTHS: &str = "january february march april may june july august september october november december";
const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
/// Zone abbreviations, by their minutes ahead of UTC. AST, BST, CST and IST are missing, because each names several zones.
const ABBREVIATIONS: [(i64, &str); 22] = [
    (-600, "hst"),
    (-540, "akst"),
    (-480, "akdt pst"),
    (-420, "pdt mst"),
    (-360, "mdt"),
    (-300, "cdt est"),
    (-240, "edt"),
    (-180, "adt"),
    (0, "z ut utc gmt wet"),
    (60, "cet west wat"),
    (120, "cest eet sast cat"),
    (180, "eest msk eat idt"),
    (300, "pkt"),
    (420, "wib"),
    (480, "hkt sgt awst"),
    (540, "jst kst"),
    (570, "acst"),
    (600, "aest"),
    (630, "acdt"),
    (660, "aedt"),
    (720, "nzst"),
    (780, "nzdt"),
];

/// Parses a point in time as RFC 3339, RFC 2822, `date`, `psql`, systemd and most logs write it, or as Unix time. A time zone is required,
/// because a wrong guess would restore the wrong hour.
pub fn moment(text: &str) -> Result<u64, String> {
    let text = text.trim().trim_matches(['"', '\'']);
    let unix = match (text.strip_prefix('@'), text.bytes().take_while(u8::is_ascii_digit).count()) {
        (Some(rest), _) => seconds(rest),
        (None, 10) => seconds(text),
        (None, 13) => digits(text),
        _ => None,
    };
    if let Some(ms) = unix {
        return Ok(ms);
    }
    let (local, zone) = local_time(text).ok_or(EXAMPLES)?;
    let ms = local.duration_since(jiff::civil::date(1970, 1, 1).into()).as_millis();
    u64::try_from(ms - i128::from(seconds_ahead(local, &zone)?) * 1000).map_err(|_| EXAMPLES.to_owned())
}

/// Formats the restorable times, with one line for each span and each gap.
pub fn span_lines(spans: &[TimeSpan]) -> String {
    let line = |span: &TimeSpan| format!("can be restored: {} to {}", date(span.from_ms), date(span.until_ms));
    let lines: Vec<String> = spans.iter().map(line).collect();
    if lines.is_empty() { "no point in time can be restored".to_owned() } else { lines.join("\n(a gap)\n") }
}

/// Splits a text into its date and time, and the remaining words, which should name a zone.
fn local_time(text: &str) -> Option<(DateTime, Vec<String>)> {
    let text = with_separators(text);
    let is_clock = |c: char| c.is_ascii_digit() || ":.,".contains(c);
    let before = text[..text.find(':')?].trim_end_matches(|c: char| c.is_ascii_digit());
    let rest = &text[before.len()..];
    let (clock, after) = rest.split_at(rest.find(|c| !is_clock(c)).unwrap_or(rest.len()));
    // Mail and JavaScript end with a comment, such as `(Central European Standard Time)`.
    let after = after.split_once('(').filter(|(zone, _)| !zone.trim().is_empty()).map_or(after, |(zone, _)| zone);
    let mut zone: Vec<&str> =
        after.split(|c: char| c.is_whitespace() || "[](),".contains(c)).filter(|word| !word.is_empty()).collect();
    let mut take = |is: fn(&str) -> bool| zone.iter().position(|word| is(word)).map(|at| zone.remove(at));
    let half = take(|word| word.eq_ignore_ascii_case("am") || word.eq_ignore_ascii_case("pm"));
    let year = take(|word| word.len() == 4 && digits(word).is_some());
    let before = before.strip_suffix(['T', 't']).unwrap_or(before);
    let words = before.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).chain(year);
    let local = calendar_date(words.collect())?.to_datetime(time_of_day(clock, half)?);
    Some((local, zone.into_iter().map(str::to_owned).collect()))
}

/// Rewrites ISO 8601's `20260301T143000Z` and a web server's `01/Mar/2026:14:30:00`, so that the first colon follows the hour.
fn with_separators(text: &str) -> String {
    let is_number = |from, to| text.get(from..to).and_then(digits).is_some();
    if is_number(0, 8) && text[8..].starts_with('T') && is_number(9, 15) {
        return format!("{}-{}-{}:{}:{}", &text[..4], &text[4..6], &text[6..11], &text[11..13], &text[13..]);
    }
    match text.find(':') {
        Some(colon @ 4..) if is_number(colon - 4, colon) => text.replacen(':', " ", 1),
        _ => text.to_owned(),
    }
}

/// A numeric date must begin with its year, since 01/02/2026 is ambiguous. A weekday must be the right one.
fn calendar_date(mut words: Vec<&str>) -> Option<Date> {
    let mut take = |names: &str| {
        let number = |word: &str| names.split(' ').position(|name| word.len() >= 3 && name.starts_with(word));
        let (at, number) = words.iter().enumerate().find_map(|(at, word)| Some((at, number(&word.to_lowercase())?)))?;
        words.remove(at);
        Some(number as u64)
    };
    let (weekday, month) = (take(WEEKDAYS), take(MONTHS));
    let (year, month, day) = match (&words[..], month) {
        (&[year, month, day], None) if year.len() == 4 => (year, digits(month)?, day),
        (&[year, day] | &[day, year], Some(month)) if year.len() == 4 => (year, month + 1, day),
        _ => return None,
    };
    let date = Date::new(digits(year)?.try_into().ok()?, month.try_into().ok()?, digits(day)?.try_into().ok()?).ok()?;
    weekday.is_none_or(|weekday| weekday == date.weekday().to_monday_zero_offset() as u64).then_some(date)
}

/// `half` is `AM` or `PM`. Digits beyond the millisecond are dropped.
fn time_of_day(clock: &str, half: Option<&str>) -> Option<Time> {
    let clock = clock.trim_end_matches(',').replace(',', ".");
    let (hour, rest) = clock.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "00"));
    if minute.len() != 2 || second.find('.').unwrap_or(second.len()) != 2 {
        return None;
    }
    let (hour, ms) = (digits(hour)?, seconds(second)?);
    let hour = match half {
        Some(half) if (1..=12).contains(&hour) => hour % 12 + if half.eq_ignore_ascii_case("pm") { 12 } else { 0 },
        Some(_) => return None,
        None => hour,
    };
    let [hour, minute, second] = [hour, digits(minute)?, ms / 1000].map(|part| i8::try_from(part).ok());
    Time::new(hour?, minute?, second?, (ms % 1000 * 1_000_000) as i32).ok()
}

/// How far a zone is ahead of UTC. A numeric offset decides, even if a name follows it, as in Go's `+0100 CET`.
fn seconds_ahead(local: DateTime, zone: &[String]) -> Result<i64, String> {
    let name = match zone {
        [] => return Err("it has no time zone: add one, such as Z, +01:00 or Europe/Berlin".to_owned()),
        [only] => only,
        [first, name] if !name.contains(|c: char| c.is_ascii_digit()) || first.starts_with(name.as_str()) => {
            let utc = first.eq_ignore_ascii_case("z").then_some(0);
            return offset(first).or(utc).ok_or_else(|| EXAMPLES.to_owned());
        }
        _ => return Err(EXAMPLES.to_owned()),
    };
    let known = ABBREVIATIONS.iter().find(|(_, names)| names.split(' ').any(|it| it.eq_ignore_ascii_case(name)));
    if let Some(ahead) = offset(name).or(known.map(|(minutes, _)| minutes * 60)) {
        return Ok(ahead);
    }
    let cure = "give its offset instead, such as +01:00";
    let region = time_zone(name.as_bytes()).filter(|_| name.contains('/'));
    let region = region.ok_or_else(|| format!("the time zone `{name}` is ambiguous or unknown: {cure}"))?;
    match region.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(offset.seconds().into()),
        _ => Err(format!("the clocks in {name} changed at that time: {cure}")),
    }
}

/// Parses `+01`, `+0100`, `+01:00` or `+1:00`, which may follow `UTC` or `GMT`, into seconds.
fn offset(word: &str) -> Option<i64> {
    let word = word.strip_prefix("UTC").or_else(|| word.strip_prefix("GMT")).unwrap_or(word);
    let (sign, rest) = word.strip_prefix('+').map(|rest| (1, rest)).or_else(|| Some((-1, word.strip_prefix('-')?)))?;
    let (hours, minutes) = match rest.len() {
        2 => (rest, "00"),
        _ => rest.split_once(':').or_else(|| rest.split_at_checked(2).filter(|_| rest.len() == 4))?,
    };
    let minutes = digits(hours).filter(|it| *it < 24)? * 60 + digits(minutes).filter(|it| *it < 60)?;
    Some(sign * minutes.cast_signed() * 60)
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
    fn moments_are_read_as_other_programs_write_them() {
        for text in [
            "2026-03-01T15:30:00+0100",
            "2026-03-01 14:30:00.000456+00",
            "2026-03-01 20:00:00+05:30",
            "2026-03-01 09:30:00 -0500",
            "2026-03-01T14:30Z",
            "2026-03-01t14:30:00z",
            "2026-03-01T15:30:00,000000000+01:00",
            " \"2026/03/01 14:30:00 UTC\"\n",
            "2026-03-01 15:30:00 +0100 CET",
            "2026-03-01 17:30:00 +0300 +03",
            "2026-03-01T15:30:00+01:00[Europe/Berlin]",
            "2026-03-01 15:30 Europe/Berlin",
            "20260301T143000Z",
            "Sun 2026-03-01 15:30:00 CET",
            "Sun Mar  1 14:30:00 UTC 2026",
            "Sun Mar  1 09:30:00 AM EST 2026",
            "Sun 01 Mar 2026 02:30:00 PM UTC",
            "Sun Mar 1 15:30:00 2026 +0100",
            "Sun, 01 Mar 2026 14:30:00 GMT",
            "Sun, 1 Mar 2026 15:30:00 +0100 (CET)",
            "Sun Mar 01 2026 15:30:00 GMT+0100 (Central European Standard Time)",
            "March 1, 2026, 15:30:00 (UTC+01:00)",
            "[01/Mar/2026:06:30:00 -0800]",
            "1772375400.000123",
            "1772375400000",
        ] {
            assert_eq!(moment(text), Ok(1_772_375_400_000), "{text}");
        }
        for (text, reason) in [
            ("01 Mar 2026 14:30:00.123", "no time zone"),
            ("2026-03-01 14:30:00 IST", "`IST` is ambiguous"),
            ("2026-10-25 02:30 Europe/Berlin", "the clocks in Europe/Berlin changed"),
            ("01/03/2026 14:30:00 UTC", "looks like"),
            ("Mar 01 14:30:00 UTC", "looks like"),
            ("Mon, 01 Mar 2026 14:30:00 GMT", "looks like"),
            ("2026-03-01 14:30:00 +01:00 +02:00", "looks like"),
            ("2026-03-01 14:30:00 UTC +01:00", "looks like"),
        ] {
            assert!(moment(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
