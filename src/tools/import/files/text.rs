//! Reads the lines of a text file, tolerating a byte order mark and CR LF line endings.

use std::io::{BufRead, Read};

use anyhow::{Context, Result, ensure};
use encoding_rs::{Encoding, UTF_8};

const LINE_BYTES_MAX: u64 = 64 << 10;

/// The non-blank lines, trimmed.
pub struct TextLines<R> {
    text: R,
    line: Vec<u8>,
    /// The 1-based number of the last line read.
    number: u64,
}

impl<R: BufRead> TextLines<R> {
    pub const fn new(text: R) -> Self {
        Self { text, line: Vec::new(), number: 0 }
    }

    pub fn next_line(&mut self) -> Result<Option<&[u8]>> {
        loop {
            self.line.clear();
            self.number += 1;
            if self.text.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)? == 0 {
                return Ok(None);
            }
            // Concatenated files have marks on later lines too.
            let (encoding, mark_bytes) = Encoding::for_bom(&self.line).unwrap_or((UTF_8, 0));
            let is_wide = self.number == 1 && (encoding != UTF_8 || self.line.contains(&0));
            ensure!(!is_wide, "it is UTF-16 or binary: save it as UTF-8");
            ensure!((self.line.len() as u64) < LINE_BYTES_MAX, "line {} is longer than 64 KiB", self.number);
            if encoding == UTF_8 {
                self.line.drain(..mark_bytes);
            }
            ensure!(
                !self.line.trim_ascii().contains(&b'\r'),
                "line {} has a CR in it: lines end with LF, or CR LF",
                self.number
            );
            if !self.line.trim_ascii().is_empty() {
                return Ok(Some(self.line.trim_ascii()));
            }
        }
    }
}

/// Calls `each` for every line, and adds the line number to its errors.
pub fn each_line(text: impl BufRead, mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let mut lines = TextLines::new(text);
    while let Some(line) = lines.next_line()? {
        each(line).with_context(|| format!("line {}", lines.number))?;
    }
    Ok(())
}
