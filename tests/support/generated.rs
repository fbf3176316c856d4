//! Keeps the generated pages of `docs/reference/` equal to what the code generates. `PONTOON_BLESS=1` rewrites them.
//!
//! The library, the program and `tests/architecture.rs` each include this file as a module of their tests.

use std::fs;

const FIRST_LINE: &str = "Generated from the code. Do not edit: `PONTOON_BLESS=1 .ci/quick` rewrites this page.";

fn path(page: &str) -> String {
    format!("{}/docs/reference/{page}.md", env!("CARGO_MANIFEST_DIR"))
}

/// A row of a Markdown table.
pub fn row(cells: &[&str]) -> String {
    let cells = Vec::from_iter(cells.iter().map(|cell| cell.replace('|', "\\|")));
    format!("| {} |\n", cells.join(" | "))
}

/// The text of a page, which is empty if the page does not exist yet.
pub fn read(page: &str) -> String {
    fs::read_to_string(path(page)).unwrap_or_default()
}

/// Fails unless the page has this text after its first line. With `PONTOON_BLESS`, writes the page instead.
pub fn check(page: &str, text: &str) {
    let wanted = format!("{FIRST_LINE}\n\n{}\n", text.trim_end());
    let found = read(page);
    if found == wanted {
        return;
    }
    if std::env::var_os("PONTOON_BLESS").is_some() {
        fs::write(path(page), wanted).unwrap();
        return;
    }
    let equal_lines = found.lines().zip(wanted.lines()).take_while(|(found, wanted)| found == wanted).count();
    panic!(
        "docs/reference/{page}.md:{}: the page is out of date; rerun this test with PONTOON_BLESS=1\npage: {}\ncode: {}",
        equal_lines + 1,
        found.lines().nth(equal_lines).unwrap_or_default(),
        wanted.lines().nth(equal_lines).unwrap_or_default(),
    );
}
