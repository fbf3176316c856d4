//! The flags of meta commands: a letter each, some with a token behind it.

use super::{decimal, lines, words};

/// The longest `O` flag, its letter included.
const OPAQUE_BYTES_MAX: usize = 32;

/// The flags of one request. A command takes every letter that any knows, and ignores those that mean nothing to it.
#[derive(Clone, Copy, Debug, Default)]
pub struct MetaFlags<'a> {
    line: &'a [u8],
    /// A bit for each letter.
    letters: u128,
    /// `T`: the new expiry.
    pub expiry: Option<i64>,
    /// `N`: a key that is absent is made, with this expiry.
    pub vivify: Option<i64>,
    /// `R`: a key that expires before this is to be set anew.
    pub recache: Option<i64>,
    /// `F`: the flags to be stored.
    pub client_flags: u32,
    /// `C`: the token that the key must have.
    pub token: Option<u64>,
    /// `M`: how to store, or which way to count.
    pub mode: Option<u8>,
    /// `J`: what a counter begins with.
    pub initial: u64,
    /// `D`: by how much it counts.
    pub delta: Option<u64>,
}

impl<'a> MetaFlags<'a> {
    /// Reads the rest of a request's line. `is_base64`: whether its key could be decoded, should the flags say so.
    ///
    /// # Errors
    /// The line that memcached answers: that of the first bad letter, or else that of the last bad token.
    pub fn parse(line: &'a [u8], is_base64: impl Fn() -> bool) -> Result<Self, &'static str> {
        let (mut flags, mut error) = (Self { line, ..Self::default() }, None);
        for word in words(line) {
            let (letter, token) = (word[0], &word[1..]);
            if letter >= 127 || flags.has(letter) {
                return Err(lines::DUPLICATE_FLAG);
            }
            flags.letters |= 1 << letter;
            let (is_good, complaint) = match letter {
                b'b' => (is_base64(), lines::BAD_BASE64),
                b'T' => (read(token, &mut flags.expiry), lines::BAD_TOKEN),
                b'N' => (read(token, &mut flags.vivify), lines::BAD_TOKEN),
                b'R' => (read(token, &mut flags.recache), lines::BAD_TOKEN),
                b'C' => (read(token, &mut flags.token), lines::BAD_TOKEN),
                b'D' => (read(token, &mut flags.delta), lines::BAD_META_DELTA),
                b'J' => (decimal::parse(token).map(|it| flags.initial = it).is_some(), lines::BAD_INITIAL),
                b'F' => (
                    decimal::parse(token).map(|it| flags.client_flags = it).is_some(),
                    error.unwrap_or(lines::BAD_LINE),
                ),
                b'M' => {
                    flags.mode = token.first().copied();
                    (token.len() == 1, lines::BAD_MODE_LENGTH)
                }
                _ if b"cfhIkLlOPqstuv".contains(&letter) => continue,
                _ => return Err(lines::UNKNOWN_FLAG),
            };
            if !is_good {
                error = Some(complaint);
            }
        }
        error.map_or(Ok(flags), Err)
    }

    /// Whether the flag with this letter is there.
    pub const fn has(&self, letter: u8) -> bool {
        letter < 127 && self.letters >> letter & 1 == 1
    }

    /// All of them, in the order in which they were given, which is that of the reply.
    pub fn words(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        words(self.line)
    }

    /// Whether `O` has more than may be told back.
    pub(super) fn has_long_opaque(&self) -> bool {
        self.words().any(|word| word[0] == b'O' && word.len() > OPAQUE_BYTES_MAX)
    }
}

fn read<T: TryFrom<i128>>(token: &[u8], into: &mut Option<T>) -> bool {
    *into = decimal::parse(token);
    into.is_some()
}

/// What of a reply to `mg` stands before its marks (`Z`, `X`, `W`), and what behind them: they end its first line.
pub fn around_marks(reply: &[u8]) -> (&[u8], &[u8]) {
    reply.split_at(memchr::memchr(b'\n', reply).map_or(reply.len(), |end| end.saturating_sub(1)))
}
