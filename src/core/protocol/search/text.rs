//! Turns text into terms: words, their stems, and tags. Documents and queries share these rules.
//!
//! Invariant: no term contains [`TERM_END`] or [`MARKER`]. Neither occurs in UTF-8, and binary text has them escaped.

use std::borrow::Cow;
use std::cell::Cell;

use rust_stemmers::{Algorithm, Stemmer};

use super::SearchResult;
use super::arguments::{Arguments, name_of};

/// Delimits the terms of a row.
pub const TERM_END: u8 = 0xff;
/// Stands where no term may match.
pub const MARKER: u8 = 0xfe;
/// A byte from this one up is written as this one, followed by a lower one that does not occur in UTF-8 either.
const ESCAPE: u8 = 0xfd;
const ESCAPE_SHIFT: u8 = 3;
/// A shorter word of a document has no stem.
pub const STEMMED_BYTES_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Language(Algorithm);

const LANGUAGES: &[(&str, Algorithm)] = &[
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("english", Algorithm::English),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

thread_local! {
    static IS_STEMMING: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread comes from a stemmer, and will be caught.
pub fn is_stemming() -> bool {
    IS_STEMMING.get()
}

impl Language {
    pub const DEFAULT: Self = Self(Algorithm::English);

    pub(super) fn parse(arguments: &mut Arguments<'_>) -> SearchResult<Self> {
        arguments.choice("LANGUAGE", LANGUAGES).map(Self)
    }

    pub fn name(self) -> &'static str {
        name_of(&self.0, LANGUAGES)
    }

    /// The stem of a word in lower case, if it differs from the word.
    pub fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        /// No language has longer words, and some stemmers take quadratic time.
        const STEMMED_BYTES_MAX: usize = 256;
        let word = str::from_utf8(word).ok().filter(|word| word.len() <= STEMMED_BYTES_MAX)?;
        // The Greek stemmer panics on a few words. They get no stem, in documents and in queries alike.
        IS_STEMMING.set(true);
        let stem = std::panic::catch_unwind(|| Stemmer::create(self.0).stem(word));
        IS_STEMMING.set(false);
        let stem = stem.ok()?;
        (stem != word && !stem.is_empty()).then(|| stem.into_owned().into_bytes())
    }
}

/// Lucene's English stop words.
#[rustfmt::skip]
pub(super) const fn is_default_stop_word(word: &[u8]) -> bool {
    matches!(
        word,
        b"a" | b"an" | b"and" | b"are" | b"as" | b"at" | b"be" | b"but" | b"by" | b"for" | b"if" | b"in" | b"into"
            | b"is" | b"it" | b"no" | b"not" | b"of" | b"on" | b"or" | b"such" | b"that" | b"the" | b"their" | b"then"
            | b"there" | b"these" | b"they" | b"this" | b"to" | b"was" | b"will" | b"with"
    )
}

pub const fn is_word_byte(byte: u8) -> bool {
    !byte.is_ascii() || byte.is_ascii_alphanumeric() || byte == b'_'
}

/// The words of a text with their offsets, still escaped and in their own case.
pub fn words(text: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end + text[end..].iter().position(|byte| is_word_byte(*byte) || *byte == b'\\')?;
        end = start;
        while let Some(&byte) = text.get(end)
            && (is_word_byte(byte) || byte == b'\\')
        {
            end = text.len().min(end + 1 + usize::from(byte == b'\\'));
        }
        Some((start, &text[start..end]))
    })
}

/// Removes the backslashes that escape.
pub fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut bytes = text.iter().copied();
    std::iter::from_fn(|| bytes.next().and_then(|byte| if byte == b'\\' { bytes.next() } else { Some(byte) })).collect()
}

/// Like [`unescape`], but keeps a backslash before a letter or a digit, as in a Windows path.
pub fn unescape_tag(mut text: &[u8]) -> Vec<u8> {
    let mut tag = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let skipped = usize::from(starts_with_escape(text));
        tag.push(text[skipped]);
        text = &text[skipped + 1..];
    }
    tag
}

pub(super) const fn starts_with_escape(text: &[u8]) -> bool {
    matches!(text, [b'\\', next, ..] if next.is_ascii() && !next.is_ascii_alphanumeric())
}

/// Appends the term for a word or a tag.
pub fn put_term(text: &[u8], keeps_case: bool, out: &mut Vec<u8>) {
    if text.is_ascii() && !keeps_case {
        return out.extend(text.iter().map(u8::to_ascii_lowercase));
    }
    for chunk in text.utf8_chunks() {
        if keeps_case {
            out.extend_from_slice(chunk.valid().as_bytes());
        } else {
            for letter in chunk.valid().chars().flat_map(char::to_lowercase) {
                out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        for &byte in chunk.invalid() {
            if byte >= ESCAPE {
                out.extend([ESCAPE, byte - ESCAPE_SHIFT]);
            } else {
                out.push(byte);
            }
        }
    }
}

pub fn term(text: &[u8], keeps_case: bool) -> Vec<u8> {
    let mut term = Vec::with_capacity(text.len());
    put_term(text, keeps_case, &mut term);
    term
}

/// The bytes that a term stands for.
pub fn spelling(term: &[u8]) -> Vec<u8> {
    let mut bytes = term.iter().copied();
    let next = || match bytes.next()? {
        ESCAPE => Some(bytes.next()? + ESCAPE_SHIFT),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

pub fn lowercase(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() { text.to_ascii_lowercase() } else { spelling(&term(text, false)) }
}
