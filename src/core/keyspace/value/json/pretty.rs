//! Lays out compact JSON for people.

use super::{Budget, JsonError, string};

/// The options of `JSON.GET`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// What follows a colon.
    pub space: &'a [u8],
}

impl Layout<'_> {
    pub fn is_compact(&self) -> bool {
        *self == Self::default()
    }

    /// Empty arrays and objects stay on one line.
    pub fn apply(&self, text: &[u8], budget: &mut Budget) -> Result<Vec<u8>, JsonError> {
        budget.scan(text.len())?;
        let mut out = Vec::with_capacity(text.len());
        let mut depth = 0;
        let mut at = 0;
        while at < text.len() {
            let end = match text[at..] {
                [b'"', ..] => string::end_of(text, at),
                [b'[', b']', ..] | [b'{', b'}', ..] => at + 2,
                _ => at + 1,
            };
            let token = &text[at..end];
            if matches!(token, b"]" | b"}") {
                depth -= 1;
                self.start_line(depth, &mut out, budget)?;
            }
            out.extend_from_slice(token);
            depth += usize::from(matches!(token, b"[" | b"{"));
            if matches!(token, b"[" | b"{" | b",") {
                self.start_line(depth, &mut out, budget)?;
            } else if token == b":" {
                budget.output(self.space.len())?;
                out.extend_from_slice(self.space);
            }
            at = end;
        }
        Ok(out)
    }

    fn start_line(&self, depth: usize, out: &mut Vec<u8>, budget: &mut Budget) -> Result<(), JsonError> {
        budget.output(self.newline.len() + depth * self.indent.len())?;
        out.extend_from_slice(self.newline);
        if !self.indent.is_empty() {
            (0..depth).for_each(|_| out.extend_from_slice(self.indent));
        }
        Ok(())
    }
}
