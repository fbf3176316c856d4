//! Base64 as memcached reads it. Meta commands use it for keys that contain spaces or line breaks.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

const PADDING: u8 = b'=';

pub fn encode(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
}

/// Decodes a text. As in memcached, characters outside the alphabet are skipped, and the first group with padding ends the input. Each
/// padding character counts as zero bits wherever it stands in that group, and drops one byte.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let mut letters =
        Vec::from_iter(text.iter().copied().filter(|it| it.is_ascii_alphanumeric() || b"+/=".contains(it)));
    if letters.is_empty() || !letters.len().is_multiple_of(4) {
        return None;
    }
    letters.truncate(memchr::memchr(PADDING, &letters).map_or(usize::MAX, |at| at / 4 * 4 + 4));
    let padding = letters.iter_mut().filter(|letter| **letter == PADDING).map(|letter| *letter = b'A').count();
    let mut bytes = STANDARD.decode(letters).ok().filter(|_| padding <= 2)?;
    bytes.truncate(bytes.len() - padding);
    Some(bytes)
}
