//! JSON strings. The canonical spelling escapes only quotes, backslashes and control characters, each in its shortest form.

use std::borrow::Cow;

/// The characters that have an escape of one letter, and those letters.
const SHORT_ESCAPES: [(u8, u8); 7] =
    [(b'"', b'"'), (b'\\', b'\\'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];

/// The length of the prefix that needs no escapes.
#[inline]
pub fn plain_length(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // Sets the high bit of the first byte that is below the bound, and possibly of later ones.
    let below = |word: u64, bound: u8| word.wrapping_sub(ONES * u64::from(bound)) & !word & (ONES << 7);
    let (words, rest) = bytes.as_chunks::<8>();
    for (at, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let quotes = below(word ^ (ONES * u64::from(b'"')), 1);
        let backslashes = below(word ^ (ONES * u64::from(b'\\')), 1);
        let special = quotes | backslashes | below(word, b' ');
        if special != 0 {
            return at * 8 + special.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')).count()
}

/// The end of the valid string whose opening quote is at `start`.
#[inline]
pub fn end_of(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    loop {
        at += plain_length(&text[at..]);
        if text[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
}

pub fn is_short_escape(letter: u8) -> bool {
    SHORT_ESCAPES.iter().any(|escape| escape.1 == letter)
}

/// Decodes the escape at the start of `text`, and returns it with its length. A lone surrogate is invalid.
pub fn read_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))
    };
    match *text.get(1)? {
        b'/' => Some(('/', 2)),
        b'u' => match unit(0)? {
            high @ 0xd800..0xdc00 => {
                let low = unit(6).filter(|low| (0xdc00..0xe000).contains(low))?;
                Some((char::from_u32(0x1_0000 + ((high & 0x3ff) << 10 | low & 0x3ff))?, 12))
            }
            single => Some((char::from_u32(single)?, 6)),
        },
        letter => SHORT_ESCAPES.iter().find(|escape| escape.1 == letter).map(|escape| (escape.0.into(), 2)),
    }
}

/// Appends the canonical spelling of UTF-8 text.
pub fn escape(mut text: &[u8], out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    loop {
        let (plain, rest) = text.split_at(plain_length(text));
        out.extend_from_slice(plain);
        let Some((&byte, rest)) = rest.split_first() else { return };
        match SHORT_ESCAPES.iter().find(|escape| escape.0 == byte) {
            Some(&(_, letter)) => out.extend_from_slice(&[b'\\', letter]),
            None => {
                out.extend_from_slice(b"\\u00");
                out.extend([byte >> 4, byte & 15].map(|digit| DIGITS[usize::from(digit)]));
            }
        }
        text = rest;
    }
}

pub fn escape_char(character: char, out: &mut Vec<u8>) {
    escape(character.encode_utf8(&mut [0; 4]).as_bytes(), out);
}

/// Appends text as a JSON string.
pub fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    escape(text, out);
    out.push(b'"');
}

/// Decodes what is between the quotes of a valid string.
pub fn unescape(mut spelled: &[u8]) -> Cow<'_, [u8]> {
    if plain_length(spelled) == spelled.len() {
        return spelled.into();
    }
    let mut text = Vec::with_capacity(spelled.len());
    loop {
        let (plain, rest) = spelled.split_at(plain_length(spelled));
        text.extend_from_slice(plain);
        let Some((character, length)) = read_escape(rest) else { return text.into() };
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        spelled = &rest[length..];
    }
}
