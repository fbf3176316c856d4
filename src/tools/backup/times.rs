//! Parses and formats the points in time that operators use. A timestamp is in Unix milliseconds.

use jiff::{SignedDuration, Timestamp};

use crate::protocol::prose::date;
use crate::tools::backup::TimeSpan;

const EXAMPLES: &str = "a point in time looks like 2026-03-01T14:30:00Z, 2026-03-01T15:30:00+01:00 or @1772375400";

/// Parses a point in time as RFC 3339 or as `@` and Unix time. An offset is required, because a wrong guess would restore the wrong hour.
pub fn moment(text: &str) -> Result<u64, String> {
    let since_epoch = match text.strip_prefix('@') {
        Some(seconds) => {
            format!("PT{seconds}S").parse::<SignedDuration>().ok().filter(|_| !seconds.contains(char::is_alphabetic))
        }
        None => text.parse().ok().map(Timestamp::as_duration),
    };
    since_epoch.and_then(|it| it.as_millis().try_into().ok()).ok_or_else(|| EXAMPLES.to_owned())
}

/// Formats the restorable times, with one line for each span and each gap.
pub fn span_lines(spans: &[TimeSpan]) -> String {
    let line = |span: &TimeSpan| format!("can be restored: {} to {}", date(span.from_ms), date(span.until_ms));
    let lines: Vec<String> = spans.iter().map(line).collect();
    if lines.is_empty() { "no point in time can be restored".to_owned() } else { lines.join("\n(a gap)\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_as_they_are_printed() {
        let ms = 1_772_375_400_000;
        for text in ["2026-03-01T14:30:00Z", "2026-03-01 15:30:00+01:00", "2026-03-01T09:00:00-05:30", "@1772375400"] {
            assert_eq!(moment(text), Ok(ms), "{text}");
        }
        assert_eq!(date(ms + 50), "2026-03-01T14:30:00.050Z");
        for text in [&date(ms + 50), "2026-03-01T14:30:00.050999Z", "@1772375400.05"] {
            assert_eq!(moment(text), Ok(ms + 50), "{text}");
        }
    }

    #[test]
    fn any_other_form_gets_the_examples_instead_of_a_guess() {
        for text in [
            "",
            "@",
            "@-1",
            "@1.é",
            "@1M1",
            "1772375400",
            "1969-12-31T00:00:00Z",
            "2026-03-01",
            "2026-03-01T14:30:00",
            "2026-02-30T14:30:00Z",
            "2026-03-01 15:30:00 CET",
            "2026-03-01 15:30 Europe/Berlin",
            "Sun, 01 Mar 2026 14:30:00 GMT",
        ] {
            assert_eq!(moment(text), Err(EXAMPLES.to_owned()), "{text}");
        }
    }
}
