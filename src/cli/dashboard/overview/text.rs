//! Renders an overview as plain text, for `pontoon top` and for fetching the dashboard with `curl`.
//!
//! Invariant: no line contains a control character, whatever names clients and proxies have chosen.

use super::figures::{age, time};
use super::slots::SlotSpan;
use super::tables::{TextTable, more_troubles};
use super::troubles::Trouble;
use super::{Finding, Overview, Severity};

/// The maximum number of problems shown.
pub const TROUBLES_SHOWN: usize = 12;
/// The number of events shown in the summary at the top.
pub const EVENTS_FIRST: usize = 4;
/// The width of the label column.
const LABEL_CHARS: usize = 9;
/// Longer table cells are truncated, so that one key cannot push the other columns off the screen.
const CELL_CHARS_MAX: usize = 56;
/// The letters that represent shards on the slot map. They are reused if there are more shards.
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz";

/// How a line is highlighted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emphasis {
    /// As a table heading.
    Head,
    /// According to its severity.
    By(Severity),
}

const PLAIN: Emphasis = Emphasis::By(Severity::Fine);

/// Builds lines for a given width. Sentences are wrapped, but table rows may be longer.
pub struct TextSheet {
    width: usize,
    pub lines: Vec<(Emphasis, String)>,
}

impl TextSheet {
    pub fn new(width: usize) -> Self {
        Self { width: width.max(4 * LABEL_CHARS), lines: Vec::new() }
    }

    /// Adds a complete overview, with shards and processes filtered by `find`.
    pub fn overview(mut self, overview: &Overview, find: &str) -> Self {
        let now_ms = overview.at_ms;
        let clock = format!("{} UTC", time(now_ms, now_ms));
        let room = self.width.saturating_sub(clock.len() + 2);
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

    /// Adds whether clients are served, and whether the data is safe.
    pub fn verdict(mut self, clients: &Finding, data: &Finding) -> Self {
        for (label, Finding { severity, word, says, .. }) in [("CLIENTS", clients), ("DATA", data)] {
            self.labelled(label, Emphasis::By(*severity), &format!("{word}: {says}"));
        }
        self
    }

    /// Adds the problems, each with its advice.
    pub fn troubles(mut self, troubles: &[Trouble], now_ms: u64) -> Self {
        for trouble in troubles.iter().take(TROUBLES_SHOWN) {
            let label = if trouble.severity == Severity::Critical { "TROUBLE" } else { "WARNING" };
            let since = trouble.since_ms.map(|since| format!(" (for {})", age(now_ms.saturating_sub(since))));
            self.labelled(label, Emphasis::By(trouble.severity), &(trouble.says.clone() + &since.unwrap_or_default()));
            self.labelled("  DO", PLAIN, &format!("{} >\u{a0}{}", trouble.advice, trouble.page));
        }
        if troubles.len() > TROUBLES_SHOWN {
            self.labelled("", PLAIN, &more_troubles(troubles.len() - TROUBLES_SHOWN));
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

    pub fn text(&self) -> String {
        self.lines.iter().flat_map(|(_, line)| [line, "\n"]).collect()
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
        let cells: String = overview.slots.cells(self.width - LABEL_CHARS).into_iter().map(sign).collect();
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

    fn line(&mut self, emphasis: Emphasis, text: &str) {
        let shown = |c: char| match c {
            '\u{a0}' => ' ',
            _ if c.is_control() => '?',
            _ => c,
        };
        self.lines.push((emphasis, text.trim_end().chars().map(shown).collect()));
    }

    fn labelled(&mut self, label: &str, emphasis: Emphasis, text: &str) {
        self.flow(label, emphasis, text.split(' ').map(str::to_owned), " ");
    }

    fn pieces(&mut self, label: &str, pieces: impl Iterator<Item = String>) {
        self.flow(label, PLAIN, pieces, "    ");
    }

    /// Fills each line with as many pieces as fit. Adds no line if there are no pieces.
    fn flow(&mut self, mut label: &str, emphasis: Emphasis, pieces: impl Iterator<Item = String>, gap: &str) {
        let mut lines: Vec<String> = Vec::new();
        for piece in pieces {
            match lines.last_mut() {
                Some(line) if LABEL_CHARS + line.chars().count() + gap.len() + piece.chars().count() <= self.width => {
                    line.extend([gap, &piece]);
                }
                _ => lines.push(piece),
            }
        }
        for line in lines {
            self.line(emphasis, &format!("{:LABEL_CHARS$}{line}", std::mem::take(&mut label)));
        }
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
