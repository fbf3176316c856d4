//! The first line of a source, `#!lua flags=no-writes` or `#!lua name=library`, with Redis's rules and errors.

use super::{ScriptError, c_text};
use crate::protocol::resp::request::split_words;

pub const BAD_NAME: &str =
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags(pub(super) u8);

/// The flag names in bit order. The last three have no effect here.
const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl ScriptFlags {
    /// It only reads.
    pub const NO_WRITES: Self = Self(1);
    /// It may add data while memory is full.
    pub const ALLOW_OOM: Self = Self(2);
    /// It may use the result of a `PUBLISH` to a channel whose name it builds. Only the proxy sets this, from feature level 9.
    pub const ASKS_FOR_COUNTS: Self = Self(32);
    /// It is a function or has a shebang, so the absence of a flag is meaningful too.
    pub const DECLARED: Self = Self(128);

    pub const fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    #[must_use]
    pub const fn and(self, flag: Self) -> Self {
        Self(self.0 | flag.0)
    }

    /// Adds the named flag. Returns `None` if the name is unknown.
    pub fn with(self, name: &[u8]) -> Option<Self> {
        NAMES.iter().position(|known| known.as_bytes() == name).map(|bit| Self(self.0 | 1 << bit))
    }

    /// As `FUNCTION LIST` names them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().enumerate().filter(move |(bit, _)| self.0 >> bit & 1 == 1).map(|(_, name)| name)
    }

    /// Parses the flags from a script's shebang.
    pub fn of_script(source: &[u8]) -> Result<Self, ScriptError> {
        if !source.starts_with(b"#!") {
            return Ok(Self::default());
        }
        let line = first_line(source).ok_or("ERR Invalid script shebang")?;
        let words = split_words(line).ok_or("ERR Invalid engine in script shebang")?;
        if words[0] != b"#!lua" {
            return Err(ScriptError::quoting("ERR Unexpected engine in script shebang: ", &words[0], ""));
        }
        let mut flags = Self::DECLARED;
        for word in &words[1..] {
            let unknown = || ScriptError::quoting("ERR Unknown lua shebang option: ", word, "");
            let names = word.strip_prefix(b"flags=").ok_or_else(unknown)?;
            for name in names.split(|byte| *byte == b',').filter(|_| !names.is_empty()) {
                let unknown = || ScriptError::quoting("ERR Unexpected flag in script shebang: ", name, "");
                flags = flags.with(name).ok_or_else(unknown)?;
            }
        }
        Ok(flags)
    }
}

/// The name that a library gives itself.
pub fn library_name(source: &[u8]) -> Result<Vec<u8>, ScriptError> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let words = first_line(source).and_then(split_words).ok_or("ERR Invalid library metadata")?;
    let mut name = None;
    for word in &words[1..] {
        let Some((_, value)) = word.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")) else {
            return Err(ScriptError::quoting("ERR Invalid metadata value given: ", word, ""));
        };
        if name.replace(value).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let (engine, name) = (&words[0][2..], name.ok_or("ERR Library name was not given")?);
    if !is_name(name) {
        return Err(BAD_NAME.into());
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(ScriptError::quoting("ERR Engine '", engine, "' not found"));
    }
    Ok(name.into())
}

pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Strips the shebang but keeps its line break, so that errors report the right line.
pub fn without_shebang(source: &[u8]) -> &[u8] {
    if source.starts_with(b"#!") { &source[first_line(source).map_or(0, <[u8]>::len)..] } else { source }
}

fn first_line(source: &[u8]) -> Option<&[u8]> {
    memchr::memchr(b'\n', c_text(source)).map(|end| &source[..end])
}
