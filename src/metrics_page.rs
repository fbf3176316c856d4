//! Generates `docs/reference/metrics.md` from what the processes serve. Each kind of process has a test that checks its section.

use std::sync::{Mutex, PoisonError};

use crate::generated;

const INTRO: &str = "\
# Metrics

[Reading the metrics](reading-metrics.md) says where they are served, and explains their labels.
";

/// Checks the section with this heading against an exposition in the OpenMetrics format. A new section goes to the end.
pub fn check_section(heading: &str, exposition: &str) {
    // The tests run concurrently, and each may rewrite the page.
    static PAGE: Mutex<()> = Mutex::new(());
    let _guard = PAGE.lock().unwrap_or_else(PoisonError::into_inner);

    let mut rows = Vec::from_iter(exposition.split("# HELP ").skip(1).map(row));
    rows.sort();
    let section = format!("{heading}\n\n| metric | type | meaning |\n| --- | --- | --- |\n{}", rows.concat());
    let page = generated::read("metrics");
    let mut sections = Vec::from_iter(page.split("\n## ").skip(1));
    match sections.iter().position(|known| known.lines().next() == Some(heading)) {
        Some(index) => sections[index] = section.as_str(),
        None => sections.push(section.as_str()),
    }
    generated::check("metrics", &format!("{INTRO}\n## {}", sections.join("\n## ")));
}

/// The row for one family, whose text is `NAME HELP`, the line `# TYPE NAME KIND`, and any samples.
fn row(family: &str) -> String {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
    let suffix = if kind == "counter" { "_total" } else { "" };
    let mut meaning = help.trim_end_matches('.').to_owned();
    let labels = label_names(lines.next().unwrap_or_default());
    if !labels.is_empty() {
        meaning = format!("{meaning}. Labels: `{}`", labels.join("`, `"));
    }
    generated::row(&[&format!("`{name}{suffix}`"), kind, &meaning])
}

fn label_names(sample: &str) -> Vec<&str> {
    let Some((_, labels)) = sample.split_once('{') else { return Vec::new() };
    labels.split(',').filter_map(|label| label.split_once('=')).map(|(name, _)| name).collect()
}
