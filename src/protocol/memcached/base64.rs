//! Base64, which meta commands use for keys that contain spaces or line breaks.

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const PADDING: u8 = b'=';

pub fn encode(bytes: &[u8], out: &mut Vec<u8>) {
    for group in bytes.chunks(3) {
        let bits = group.iter().zip([16, 8, 0]).fold(0, |bits, (byte, shift)| bits | usize::from(*byte) << shift);
        out.extend((0..4).map(|at| if at > group.len() { PADDING } else { LETTERS[bits >> (18 - 6 * at) & 63] }));
    }
}

/// Decodes a text. As in memcached, characters outside the alphabet are skipped, and padding ends the input.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let value = |letter: &u8| LETTERS.iter().position(|known| known == letter);
    let letters: Vec<u8> =
        text.iter().copied().filter(|letter| *letter == PADDING || value(letter).is_some()).collect();
    if letters.is_empty() || !letters.len().is_multiple_of(4) {
        return None;
    }
    let mut bytes = Vec::new();
    for group in letters.chunks(4) {
        let bits = group.iter().fold(0, |bits, letter| bits << 6 | value(letter).unwrap_or(0) as u32);
        let padding = group.iter().filter(|letter| **letter == PADDING).count();
        if padding > 2 {
            return None;
        }
        bytes.extend_from_slice(&bits.to_be_bytes()[1..4 - padding]);
        if padding > 0 {
            break;
        }
    }
    Some(bytes)
}
