//! Renders an overview as plain text, for `pontoon top` and for fetching the dashboard with `curl`.

use super::Overview;
use super::slots::SlotSpan;
use super::tables::TextTable;
use crate::cli::diagnosis::sheet::{Emphasis, LABEL_CHARS, PLAIN, TextSheet};
use crate::cli::status::figures::time;

/// The number of events shown in the summary at the top.
pub const EVENTS_FIRST: usize = 4;
/// Longer table cells are truncated, so that one key cannot push the other columns off the screen.
const CELL_CHARS_MAX: usize = 56;
/// The letters that represent shards on the slot map. They are reused if there are more shards.
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";

impl TextSheet {
    /// Adds a complete overview, with shards and processes filtered by `find`.
    pub fn overview(mut self, overview: &Overview, find: &str) -> Self {
        let now_ms = overview.at_ms;
        let clock = format!("{} UTC", time(now_ms, now_ms));
        let room = self.width().saturating_sub(clock.len() + 2);
        self.line(Emphasis::Head, &format!("{:room$}  {clock}", overview.heading));
        self = self.verdict(&overview.clients, &overview.data);
        if overview.troubles.is_empty() {
            self.labelled("DO", PLAIN, overview.calm_advice());
        }
        self = self.troubles(&overview.troubles, now_ms);
        let events = overview.events.iter().take(EVENTS_FIRST);
        self.pieces("RECENT", events.map(|event| format!("{} {}", time(event.at_ms, now_ms), event.says)));
        self.map(overview);
        self.pieces("LOAD", overview.load_makers().into_iter());
        for table in overview.tables(find) {
            self = self.table(&table);
        }
        self.line(PLAIN, "");
        for (number, remark) in overview.remarks.iter().take(super::tables::SHARDS_SHOWN).enumerate() {
            self.labelled(if number == 0 { "ALSO" } else { "" }, PLAIN, remark);
        }
        self
    }

    /// Adds a blank line and a table.
    pub fn table(mut self, table: &TextTable) -> Self {
        self.line(PLAIN, "");
        let head: Vec<String> = table.columns.iter().map(|(title, _)| (*title).to_owned()).collect();
        let rows = table
            .rows
            .iter()
            .map(|(severity, cells)| (Emphasis::By(*severity), cells.iter().map(|it| cut(it)).collect()));
        let rows: Vec<(Emphasis, Vec<String>)> = [(PLAIN, head)].into_iter().chain(rows).collect();
        let width = |column: usize| rows.iter().map(|(_, cells)| cells[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..table.columns.len()).map(width).collect();
        let note = table.note.as_ref().map_or_else(String::new, |note| format!(": {note}"));
        self.line(Emphasis::Head, &(table.title.to_uppercase() + &note));
        for (emphasis, cells) in rows.iter().filter(|_| !table.rows.is_empty()) {
            let cells = cells.iter().zip(&widths).zip(&table.columns).map(|((cell, width), (_, has_numbers))| {
                if *has_numbers { format!("{cell:>width$}") } else { format!("{cell:<width$}") }
            });
            self.line(*emphasis, &cells.collect::<Vec<_>>().join("  "));
        }
        self
    }

    fn map(&mut self, overview: &Overview) {
        let spans = overview.slots.spans();
        let names_are_letters = spans.iter().all(|span| span.shard.name.as_str().len() == 1);
        let letter = |span: &SlotSpan| match span.shard.name.as_str().chars().next() {
            Some(letter) if names_are_letters => letter,
            _ => char::from(LETTERS[span.shard.number % LETTERS.len()]),
        };
        let sign = |span: &SlotSpan| match span {
            SlotSpan { waits: true, .. } => '!',
            SlotSpan { to: Some(_), .. } => '>',
            _ => letter(span),
        };
        let cells: String = overview.slots.cells(self.width() - LABEL_CHARS).into_iter().map(sign).collect();
        self.pieces("SLOTS", Some(cells).filter(|cells| !cells.is_empty()).into_iter());
        let letters =
            spans.iter().filter(|_| !names_are_letters).map(|span| format!("{} {}", letter(span), span.shard.name));
        let mut legend: Vec<String> = letters.collect::<std::collections::BTreeSet<_>>().into_iter().collect();
        if legend.len() > LETTERS.len() {
            legend.clear();
        }
        legend.extend(spans.iter().any(|span| span.to.is_some()).then(|| "> move".to_owned()));
        legend.extend(spans.iter().any(|span| span.waits).then(|| "! wait".to_owned()));
        self.pieces("", legend.into_iter());
    }
}

fn cut(cell: &str) -> String {
    match cell.chars().count() {
        0..=CELL_CHARS_MAX => cell.to_owned(),
        _ => cell.chars().take(CELL_CHARS_MAX - 3).chain("...".chars()).collect(),
    }
}

/// The width of output that does not go to a terminal.
pub const WIDTH_DEFAULT: usize = 120;
