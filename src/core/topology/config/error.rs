//! The error type for `shards.toml`, formatted as `FILE:LINE:COLUMN: rule` in `pontoon check` and in logs.

use std::fmt;

/// A position in a text. Lines and columns start at 1, and columns count characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineColumn {
    pub line: usize,
    pub column: usize,
}

impl LineColumn {
    /// The position of the byte at `offset`. A leading byte order mark does not count as a column.
    pub fn of(text: &str, offset: usize) -> Self {
        let before = &text[..text.floor_char_boundary(offset)];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let line = before.bytes().filter(|b| *b == b'\n').count() + 1;
        let column = before[line_start..].trim_start_matches('\u{feff}').chars().count() + 1;
        Self { line, column }
    }
}

/// The first rule that a file breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The file name as given.
    pub file: String,
    /// The position of the error, or `None` if it is not about the text.
    pub place: Option<LineColumn>,
    /// The rule that it breaks.
    pub rule: String,
}

impl ConfigError {
    /// A validation error at a position in the file.
    pub fn at(file: &str, place: LineColumn, rule: String) -> Self {
        Self { file: file.to_owned(), place: Some(place), rule }
    }

    pub fn unreadable(file: &str, reason: &str) -> Self {
        Self { file: file.to_owned(), place: None, rule: format!("cannot be read: {reason}") }
    }

    pub fn unwritable(file: &str, reason: &str) -> Self {
        Self { file: file.to_owned(), place: None, rule: format!("cannot be written: {reason}") }
    }

    pub fn too_large(file: &str) -> Self {
        let rule = format!("the file has more than {} bytes", super::FILE_BYTES_MAX);
        Self::at(file, LineColumn { line: 1, column: 1 }, rule)
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place {
            Some(LineColumn { line, column }) => write!(f, "{}:{line}:{column}: {}", self.file, self.rule),
            None => write!(f, "{}: {}", self.file, self.rule),
        }
    }
}
