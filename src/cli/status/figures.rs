//! Formats numbers and times for reading at a glance.

use jiff::Timestamp;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Like `21,300`.
pub fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Like [`grouped`], or `?` if the number is unknown.
pub fn grouped_if_known(number: Option<u64>) -> String {
    number.map_or_else(|| "?".to_owned(), grouped)
}

/// Like `0.4 ms`.
pub fn latency(us: u64) -> String {
    match us {
        0..100 => format!("{:.2} ms", us as f64 / 1e3),
        100..9_950 => format!("{:.1} ms", us as f64 / 1e3),
        9_950..999_500 => format!("{} ms", (us + 500) / 1000),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

/// Formats a duration in a single unit, like `41 s` or `3 min`.
pub fn age(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats a percentage, like `31%`. Rounding never turns a nonzero part into 0%, or an incomplete one into 100%.
pub fn share(part: u64, whole: u64) -> String {
    match (part as f64 * 100.0 / whole.max(1) as f64).round() as u64 {
        _ if part >= whole && part > 0 => "100%".to_owned(),
        0 if part > 0 => "<1%".to_owned(),
        percent => format!("{}%", percent.min(99)),
    }
}

/// Formats a time of day in UTC, as in the logs. Includes the date unless the time is within 24 hours of now.
pub fn time(ms: u64, now_ms: u64) -> String {
    let form = if now_ms.abs_diff(ms) < DAY_MS { "%H:%M:%S" } else { "%Y-%m-%d %H:%M:%S" };
    let moment = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    moment.map_or_else(|| "?".to_owned(), |moment| moment.strftime(form).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_short() {
        assert_eq!([0, 999, 21_300, 1_000_005].map(grouped), ["0", "999", "21,300", "1,000,005"]);
        assert_eq!([50, 420, 9_960, 999_600].map(latency), ["0.05 ms", "0.4 ms", "10 ms", "1.0 s"]);
        assert_eq!([999, 41_000, 180_000, 9 * DAY_MS].map(age), ["0 s", "41 s", "3 min", "9 days"]);
        let shares = [(0, 0), (1, 1000), (31, 100), (999, 1000), (7, 5)].map(|(part, whole)| share(part, whole));
        assert_eq!(shares, ["0%", "<1%", "31%", "99%", "100%"]);
        assert_eq!([time(11_564_000, DAY_MS), time(0, DAY_MS)], ["03:12:44", "1970-01-01 00:00:00"]);
    }
}
