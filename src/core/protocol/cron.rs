//! Parses five-field cron expressions and computes their next occurrence.
//!
//! This does not use a library, because apply accepts or rejects expressions and that verdict must not change with a library's version.

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan};

const BYTES_MAX: usize = 200;
/// The 29th of February may be eight years away.
const DAYS_MAX: usize = 9 * 366;
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const DAYS_OF_MONTHS: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
const SHORT_FORMS: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

/// A parsed expression, with one bitmap of values per field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cron {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// As in crontab(5): where neither the day nor the weekday begins with `*`, one of them suffices.
    is_either: bool,
}

impl Cron {
    /// The error message describes the problem and names the field.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.len() <= BYTES_MAX);
        let text = text.ok_or("it is no text of at most 200 bytes")?.trim();
        let text =
            SHORT_FORMS.iter().find(|(short, _)| short.eq_ignore_ascii_case(text)).map_or(text, |(_, long)| long);
        let [minute, hour, day, month, weekday] = text.split_ascii_whitespace().collect::<Vec<_>>()[..] else {
            return Err("it needs five fields: minute, hour, day, month, weekday".to_owned());
        };
        let field = |text, name, least, most, names| {
            values(text, least, most, names)
                .ok_or_else(|| format!("the {name} takes {least} to {most}, with * , - and /"))
        };
        let weekdays = field(weekday, "weekday", 0, 7, &WEEKDAYS[..]);
        let cron = Self {
            minutes: field(minute, "minute", 0, 59, &[])?,
            hours: field(hour, "hour", 0, 23, &[])?,
            days: field(day, "day", 1, 31, &[])?,
            months: field(month, "month", 1, 12, &MONTHS)?,
            // Sunday is 0 and 7.
            weekdays: weekdays.map(|bits| bits | bits >> 7)?,
            is_either: !day.starts_with('*') && !weekday.starts_with('*'),
        };
        let has_day = |(month, days): (u32, u32)| has(cron.months, month) && cron.days.trailing_zeros() <= days;
        if cron.is_either || (1..).zip(DAYS_OF_MONTHS).any(has_day) {
            Ok(cron)
        } else {
            Err("its months have no such day".to_owned())
        }
    }

    /// The first occurrence after `date_ms`. A time skipped by a daylight saving change fires at the change. A repeated time fires once,
    /// unless the expression matches every hour.
    pub fn next_after(&self, date_ms: u64, zone: &TimeZone) -> Option<u64> {
        let after = Timestamp::from_millisecond(date_ms.try_into().ok()?).ok()?;
        let now = zone.to_datetime(after);
        // Start earlier, because setting the clocks back repeats earlier times of day.
        let from = now.checked_sub(3.hours()).ok()?;
        let days = from.date().series(1.day()).take(40 * 366).filter(|day| self.names(*day)).take(DAYS_MAX);
        let times = days.flat_map(|day| {
            let hours = (0..24).filter(|hour| has(self.hours, *hour));
            hours.flat_map(move |hour| {
                (0..60)
                    .filter(|minute| has(self.minutes, *minute))
                    .map(move |minute| day.at(hour as i8, minute as i8, 0, 0))
            })
        });
        let mut next: Option<(Timestamp, DateTime)> = None;
        for time in times.skip_while(|time| *time < from) {
            let [first, second] = self.moments(time, zone);
            let found = first.into_iter().chain(second).find(|moment| *moment > after);
            next = next.into_iter().chain(found.map(|moment| (moment, time))).min();
            if first.is_some_and(|first| first > after) {
                break;
            }
        }
        u64::try_from(next?.0.as_millisecond()).ok()
    }

    fn names(&self, day: Date) -> bool {
        let is_day = has(self.days, day.day().unsigned_abs().into());
        let is_weekday = has(self.weekdays, day.weekday().to_sunday_zero_offset().unsigned_abs().into());
        has(self.months, day.month().unsigned_abs().into())
            && if self.is_either { is_day || is_weekday } else { is_day && is_weekday }
    }

    /// The instant of a local time, and its second instant if the time is repeated.
    fn moments(&self, time: DateTime, zone: &TimeZone) -> [Option<Timestamp>; 2] {
        match zone.to_ambiguous_timestamp(time).offset() {
            AmbiguousOffset::Unambiguous { offset } => [offset.to_timestamp(time).ok(), None],
            AmbiguousOffset::Fold { before, after } => [
                before.to_timestamp(time).ok(),
                after.to_timestamp(time).ok().filter(|_| self.hours.count_ones() == 24),
            ],
            AmbiguousOffset::Gap { after, .. } => {
                let change = after.to_timestamp(time).ok().and_then(|earlier| zone.following(earlier).next());
                [change.map(|change| change.timestamp()), None]
            }
        }
    }
}

const fn has(bits: u64, value: u32) -> bool {
    bits >> value & 1 == 1
}

/// Parses a field into a bitmap. `names` gives the names of the values starting at `least`.
fn values(field: &str, least: u32, most: u32, names: &[&str]) -> Option<u64> {
    let value = |text: &str| match names.iter().position(|name| name.eq_ignore_ascii_case(text)) {
        Some(at) => Some(least + at as u32),
        None => text.parse().ok().filter(|value| (least..=most).contains(value)),
    };
    field.split(',').try_fold(0, |bits, part| {
        let (range, step) = part.split_once('/').map_or((part, None), |(range, step)| (range, Some(step)));
        let (first, last) = match range.split_once('-') {
            _ if range == "*" => (least, most),
            Some((first, last)) => (value(first)?, value(last)?),
            None => (value(range)?, if step.is_some() { most } else { value(range)? }),
        };
        let step = step.map_or(Some(1), |step| step.parse().ok().filter(|step| *step > 0))?;
        (first <= last).then(|| (first..=last).step_by(step).fold(bits, |bits, value| bits | 1 << value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three times, as clocks in Berlin show them.
    fn runs(expression: &str, after: &str) -> String {
        let (cron, zone) =
            (Cron::parse(expression.as_bytes()).unwrap(), TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap());
        let after = after.parse::<Timestamp>().unwrap().as_millisecond() as u64;
        let times = std::iter::successors(Some(after), |time| cron.next_after(*time, &zone)).skip(1).take(3);
        let show = |ms| {
            Timestamp::from_millisecond(ms as i64)
                .unwrap()
                .to_zoned_datetime(zone.clone())
                .strftime("%y-%m-%d %H:%M%:z")
                .to_string()
        };
        times.map(show).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn times_are_those_of_a_crontab_also_when_clocks_are_changed() {
        for (expression, after, expected) in [
            (
                "*/20 9-17 * * mon-fri",
                "2026-01-02T17:30+01",
                "26-01-02 17:40+01:00, 26-01-05 09:00+01:00, 26-01-05 09:20+01:00",
            ),
            ("0 0 13 * 7", "2026-01-05T00:00+01", "26-01-11 00:00+01:00, 26-01-13 00:00+01:00, 26-01-18 00:00+01:00"),
            ("0 0 29 feb *", "2093-01-01T00:00+01", "96-02-29 00:00+01:00, 04-02-29 00:00+01:00, 08-02-29 00:00+01:00"),
            ("@monthly", "2026-01-01T00:00+01", "26-02-01 00:00+01:00, 26-03-01 00:00+01:00, 26-04-01 00:00+02:00"),
            ("30 2 * * *", "2026-03-28T00:00+01", "26-03-28 02:30+01:00, 26-03-29 03:00+02:00, 26-03-30 02:30+02:00"),
            ("30 2 * * *", "2026-10-24T00:00+02", "26-10-24 02:30+02:00, 26-10-25 02:30+02:00, 26-10-26 02:30+01:00"),
            ("*/30 * * * *", "2026-10-25T02:10+02", "26-10-25 02:30+02:00, 26-10-25 02:00+01:00, 26-10-25 02:30+01:00"),
            ("*/30 * * * *", "2026-03-29T01:10+01", "26-03-29 01:30+01:00, 26-03-29 03:00+02:00, 26-03-29 03:30+02:00"),
        ] {
            assert_eq!(runs(expression, after), expected, "{expression}");
        }
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (expression, complaint) in [
            ("* * * *", "five fields"),
            ("60 * * * *", "the minute takes 0 to 59"),
            ("* 5-3 * * *", "the hour"),
            ("* * 0 * *", "the day"),
            ("* * * */0 *", "the month"),
            ("* * * * mon,", "the weekday"),
            ("0 0 31 2,4 *", "no such day"),
        ] {
            assert!(Cron::parse(expression.as_bytes()).unwrap_err().contains(complaint), "{expression}");
        }
    }
}
