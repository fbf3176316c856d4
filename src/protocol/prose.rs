//! Lists and counts in sentences for people.

use std::fmt::Display;

/// So many are named in a line.
const NAMED_MAX: usize = 8;

/// On one line, like `a, b and 300 more`; none where there are none.
pub fn named(names: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut names = names.into_iter();
    let named = names.by_ref().take(NAMED_MAX).map(|name| name.to_string()).reduce(|text, name| text + ", " + &name)?;
    Some(match names.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    })
}

/// Like `1 slot` and `2 slots`.
pub fn count_of(count: usize, thing: &str) -> String {
    match (count, thing.strip_suffix('y').filter(|stem| !stem.ends_with('e'))) {
        (1, _) => format!("1 {thing}"),
        (_, Some(stem)) => format!("{count} {stem}ies"),
        (_, None) => format!("{count} {thing}s"),
    }
}
