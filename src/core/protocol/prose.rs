//! Formats lists, counts, sizes, dates, durations, tables and errors for human-readable output.

use std::fmt::Display;

/// The maximum number of names listed on one line.
const NAMED_MAX: usize = 8;

/// Formats a timestamp in UTC, in a form that `--at` accepts.
pub fn date(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("@{}", ms / 1000), |time| format!("{time:.3}"))
}

/// Formats a complete list like `a, b, c`.
pub fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Formats a list like `a, b and 300 more`. Returns `None` if it is empty.
pub fn named(names: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut names = names.into_iter();
    let named = names.by_ref().take(NAMED_MAX).map(|name| name.to_string()).reduce(|text, name| text + ", " + &name)?;
    Some(match names.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    })
}

/// A Redis server's error reply to `AUTH`, without the password, which a server that does not know the command quotes.
pub fn login_refusal(reply: &str) -> &str {
    reply.split_once(", with args beginning with").map_or(reply, |(refusal, _)| refusal)
}

/// Like `1 slot` and `2 slots`.
pub fn count_of(count: usize, thing: &str) -> String {
    match (count, thing.strip_suffix('y').filter(|stem| !stem.ends_with('e'))) {
        (1, _) => format!("1 {thing}"),
        (_, Some(stem)) => format!("{count} {stem}ies"),
        (_, None) => format!("{count} {thing}s"),
    }
}

/// Formats a size with a binary unit.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = "bytes";
    for next in UNITS {
        if value < 1024.0 {
            break;
        }
        (value, unit) = (value / 1024.0, next);
    }
    if unit == "bytes" { format!("{bytes} bytes") } else { format!("{value:.1} {unit}") }
}

pub fn duration(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    match seconds {
        0..=99 => format!("{seconds} s"),
        100..=5_999 if seconds.is_multiple_of(60) => format!("{} min", seconds / 60),
        100..=5_999 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ if seconds % 3600 < 60 => format!("{} h", seconds / 3600),
        _ => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
    }
}

/// The lines of a table, with its cells padded so that the columns line up.
pub fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Vec<String> {
    let rows: Vec<Vec<String>> = [head.iter().map(ToString::to_string).collect()].into_iter().chain(rows).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// An OS error's message without its error number.
pub fn os_reason(error: &std::io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(words, _)| words.to_lowercase())
}
