//! Renders a diagnosis as plain text.
//!
//! Invariant: no line contains a control character, whatever names clients and proxies have chosen.

use super::troubles::Trouble;
use super::{Finding, Severity};
use crate::cli::status::figures::age;
use crate::protocol::prose::count_of;

/// The maximum number of problems shown.
pub const TROUBLES_SHOWN: usize = 12;
/// The width of the label column.
pub const LABEL_CHARS: usize = 9;

/// How a line is highlighted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Emphasis {
    /// As a table heading.
    Head,
    /// According to its severity.
    By(Severity),
}

pub const PLAIN: Emphasis = Emphasis::By(Severity::Fine);

/// Builds lines for a given width. Sentences are wrapped, but table rows may be longer.
pub struct TextSheet {
    width: usize,
    pub lines: Vec<(Emphasis, String)>,
}

impl TextSheet {
    pub fn new(width: usize) -> Self {
        Self { width: width.max(4 * LABEL_CHARS), lines: Vec::new() }
    }

    pub const fn width(&self) -> usize {
        self.width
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

    pub fn text(&self) -> String {
        self.lines.iter().flat_map(|(_, line)| [line, "\n"]).collect()
    }

    pub fn line(&mut self, emphasis: Emphasis, text: &str) {
        let shown = |c: char| match c {
            '\u{a0}' => ' ',
            _ if c.is_control() => '?',
            _ => c,
        };
        self.lines.push((emphasis, text.trim_end().chars().map(shown).collect()));
    }

    pub fn labelled(&mut self, label: &str, emphasis: Emphasis, text: &str) {
        self.flow(label, emphasis, text.split(' ').map(str::to_owned), " ");
    }

    pub fn pieces(&mut self, label: &str, pieces: impl Iterator<Item = String>) {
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

/// The note for problems that are not shown.
pub fn more_troubles(count: usize) -> String {
    format!("and {}", count_of(count, "more trouble"))
}
