//! Validates JSON (RFC 8259), and writes its canonical text. Input that is already canonical is copied in long runs.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::{Budget, DOCUMENT_BYTES_MAX, JsonError, Node, Number, number, string};

/// The names of an object with more members are sorted to find repeats.
const COMPARED_NAMES_MAX: usize = 24;

/// Returns the canonical text, and how deep it nests.
pub fn parse(text: &[u8], budget: &mut Budget) -> Result<(Vec<u8>, usize), JsonError> {
    budget.scan(text.len())?;
    Parser::new(text, budget, false).document()
}

/// Checks a stored text as far as [`Node`]s rely on it. That leaves out the slow checks, for repeated names and the spelling of floats.
pub fn copy_if_compact(text: &[u8]) -> Option<Vec<u8>> {
    let (copy, _) = Parser::new(text, &mut Budget::unmetered(text.len()), true).document().ok()?;
    (copy == text).then_some(copy)
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    out: Vec<u8>,
    /// The input from here to `at` is canonical, and not yet in `out`.
    copied: usize,
    /// The hashes of the names in all open objects.
    names: Vec<u64>,
    depth_max: usize,
    /// The names and floats that are not yet charged for.
    items: usize,
    is_stored: bool,
    budget: &'a mut Budget,
}

impl<'a> Parser<'a> {
    fn new(text: &'a [u8], budget: &'a mut Budget, is_stored: bool) -> Self {
        let out = Vec::with_capacity(text.len());
        Self { text, at: 0, out, copied: 0, names: Vec::new(), depth_max: 0, items: 0, is_stored, budget }
    }

    fn document(mut self) -> Result<(Vec<u8>, usize), JsonError> {
        if let Err(error) = str::from_utf8(self.text) {
            return Err(JsonError::Syntax { at: error.valid_up_to(), what: "expected UTF-8" });
        }
        let parsed = self.value(0);
        // A script pays for an invalid text too.
        self.budget.handle(self.items)?;
        parsed?;
        if self.peek().is_some() {
            return Err(self.error("trailing characters"));
        }
        self.flush()?;
        Ok((self.out, self.depth_max))
    }

    const fn error(&self, what: &'static str) -> JsonError {
        JsonError::Syntax { at: self.at, what }
    }

    fn flush(&mut self) -> Result<(), JsonError> {
        if self.position() > DOCUMENT_BYTES_MAX {
            return Err(JsonError::TooLarge);
        }
        self.out.extend_from_slice(&self.text[self.copied..self.at]);
        self.copied = self.at;
        Ok(())
    }

    /// Leaves the next bytes of the input out of the output.
    fn drop_bytes(&mut self, count: usize) -> Result<(), JsonError> {
        self.flush()?;
        self.at += count;
        self.copied = self.at;
        Ok(())
    }

    /// Where the next byte goes in the output.
    const fn position(&self) -> usize {
        self.out.len() + self.at - self.copied
    }

    /// The next byte that is not a space.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        let byte = *self.text.get(self.at)?;
        if byte > b' ' {
            return Some(byte);
        }
        self.out.extend_from_slice(&self.text[self.copied..self.at]);
        self.at += self.text[self.at..].iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.copied = self.at;
        self.text.get(self.at).copied()
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn value(&mut self, depth: usize) -> Result<(), JsonError> {
        match self.peek() {
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b'[' | b'{') if let Err(error) = self.budget.check_depth(depth + 1) => Err(error),
            Some(b'[') => self.array(depth + 1),
            Some(b'{') => self.object(depth + 1),
            _ => {
                let word =
                    ["true", "false", "null"].into_iter().find(|it| self.text[self.at..].starts_with(it.as_bytes()));
                self.at += word.ok_or(self.error("expected value"))?.len();
                Ok(())
            }
        }
    }

    fn string(&mut self) -> Result<(), JsonError> {
        self.at += 1;
        loop {
            self.at += string::plain_length(&self.text[self.at..]);
            match self.text[self.at..] {
                [b'"', ..] => break,
                [b'\\', letter, ..] if string::is_short_escape(letter) => self.at += 2,
                [b'\\', ..] => {
                    let (character, length) =
                        string::read_escape(&self.text[self.at..]).ok_or(self.error("invalid escape"))?;
                    self.drop_bytes(length)?;
                    string::escape_char(character, &mut self.out);
                }
                [] => return Err(self.error("expected the end of a string")),
                _ => return Err(self.error("a control character must be escaped")),
            }
        }
        self.at += 1;
        Ok(())
    }

    fn number(&mut self) -> Result<(), JsonError> {
        let token = number::token(&self.text[self.at..]).ok_or(self.error("invalid number"))?;
        if token.is_canonical || self.is_stored {
            self.at += token.length;
            return Ok(());
        }
        let number =
            Number::of_token(&self.text[self.at..][..token.length]).ok_or(self.error("number out of range"))?;
        self.items += 1;
        self.drop_bytes(token.length)?;
        number.write(&mut self.out);
        Ok(())
    }

    fn array(&mut self, depth: usize) -> Result<(), JsonError> {
        self.depth_max = self.depth_max.max(depth);
        self.at += 1;
        if self.take(b']') {
            return Ok(());
        }
        loop {
            self.value(depth)?;
            if !self.take(b',') {
                return if self.take(b']') { Ok(()) } else { Err(self.error("expected `,` or `]`")) };
            }
        }
    }

    fn object(&mut self, depth: usize) -> Result<(), JsonError> {
        self.depth_max = self.depth_max.max(depth);
        let start = self.position();
        let outer_names = self.names.len();
        self.at += 1;
        if self.take(b'}') {
            return Ok(());
        }
        loop {
            self.name()?;
            self.value(depth)?;
            if !self.take(b',') {
                break;
            }
        }
        if !self.take(b'}') {
            return Err(self.error("expected `,` or `}`"));
        }
        if has_repeats(&mut self.names[outer_names..]) {
            self.merge_repeats(start)?;
        }
        self.names.truncate(outer_names);
        Ok(())
    }

    /// Reads a member's name and colon.
    fn name(&mut self) -> Result<(), JsonError> {
        if self.peek() != Some(b'"') {
            return Err(self.error("expected a name in double quotes"));
        }
        let start = self.at;
        let position = self.position();
        self.string()?;
        if !self.is_stored {
            let is_respelled = self.copied > start;
            if is_respelled {
                self.flush()?;
            }
            self.names.push(xxh3_64(if is_respelled { &self.out[position..] } else { &self.text[start..self.at] }));
            self.items += 1;
        }
        if self.take(b':') { Ok(()) } else { Err(self.error("expected `:`")) }
    }

    /// Rewrites the object that has just ended, so that each name has its first place and its last value.
    #[cold]
    fn merge_repeats(&mut self, start: usize) -> Result<(), JsonError> {
        self.flush()?;
        let object = self.out.split_off(start);
        self.budget.scan(object.len())?;
        let members = Node::root(&object).children();
        let mut values = BTreeMap::new();
        for member in members.clone() {
            values.insert(member.name(), member.flat());
        }
        let mut separator = b'{';
        for member in members {
            let Some(value) = values.remove(member.name()) else { continue };
            self.out.push(std::mem::replace(&mut separator, b','));
            self.out.extend_from_slice(member.label());
            self.out.extend_from_slice(value);
        }
        self.out.push(b'}');
        Ok(())
    }
}

fn has_repeats(hashes: &mut [u64]) -> bool {
    if hashes.len() <= COMPARED_NAMES_MAX {
        return (1..hashes.len()).any(|at| hashes[..at].contains(&hashes[at]));
    }
    hashes.sort_unstable();
    hashes.windows(2).any(|pair| pair[0] == pair[1])
}
