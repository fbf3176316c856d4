//! The flags of meta commands: one letter each, some followed by a token.

use super::{decimal, lines, words};

/// The longest `O` flag, its letter included.
const OPAQUE_BYTES_MAX: usize = 32;

/// The flags of one request. Every command accepts all known letters and ignores those that do not apply to it.
#[derive(Clone, Copy, Debug, Default)]
pub struct MetaFlags<'a> {
    line: &'a [u8],
    /// A bit for each letter.
    letters: u128,
    /// `T`: the new expiry.
    pub expiry: Option<i64>,
    /// `N`: creates a missing key with this expiry.
    pub vivify: Option<i64>,
    /// `R`: a key that expires before this should be recached.
    pub recache: Option<i64>,
    /// `F`: the flags to be stored.
    pub client_flags: u32,
    /// `C`: the CAS token that the key must have.
    pub token: Option<u64>,
    /// `M`: the storage mode, or the arithmetic direction.
    pub mode: Option<u8>,
    /// `J`: a counter's initial value.
    pub initial: u64,
    /// `D`: the increment or decrement.
    pub delta: Option<u64>,
}

impl<'a> MetaFlags<'a> {
    /// Parses the rest of a request line. `is_base64` checks that the key decodes, if the flags require it.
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

    pub const fn has(&self, letter: u8) -> bool {
        letter < 127 && self.letters >> letter & 1 == 1
    }

    /// The flags in request order, which the reply also uses.
    pub fn words(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        words(self.line)
    }

    /// Whether the `O` token is too long to echo.
    pub(super) fn has_long_opaque(&self) -> bool {
        self.words().any(|word| word[0] == b'O' && word.len() > OPAQUE_BYTES_MAX)
    }
}

fn read<T: TryFrom<i128>>(token: &[u8], into: &mut Option<T>) -> bool {
    *into = decimal::parse(token);
    into.is_some()
}

/// Splits an `mg` reply at the end of its first line, where the `Z`, `X` and `W` flags go.
pub fn around_marks(reply: &[u8]) -> (&[u8], &[u8]) {
    reply.split_at(memchr::memchr(b'\n', reply).map_or(reply.len(), |end| end.saturating_sub(1)))
}
