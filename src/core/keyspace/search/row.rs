//! A row: the values of one document's fields, in the form in which they are searched. Rows never leave their process.
//!
//! A rejected document has an empty row. Otherwise each field has a varint, which is 0 if it is missing, and else one
//! more than the length of its values:
//! - Numbers have 8 bytes that sort like them. A point is its latitude and its longitude.
//! - Vectors are little-endian `f32`.
//! - Tags are a list, in which each term is between two [`TERM_END`]s. A [`MARKER`] is its last term, unless the list
//!   has the document's value unchanged.
//! - Text has its number of words, the length of their list, that list, and a list of the stems that differ from their
//!   words. A [`MARKER`] parts the words of two values. So a substring search finds a word or a phrase.

use crate::keyspace::value::sorted_set::{sortable, unsortable};
use crate::protocol::search::query::Form;
use crate::protocol::search::text::{MARKER, TERM_END};
use crate::protocol::wire::take_varint;

pub const NUMBER_BYTES: usize = 8;

#[derive(Clone, Copy, Debug)]
pub struct Row<'a>(pub &'a [u8]);

impl<'a> Row<'a> {
    pub const fn is_rejected(self) -> bool {
        self.0.is_empty()
    }

    /// The values of each field, or `None` if it is missing.
    #[inline]
    pub fn fields(self) -> impl Iterator<Item = Option<&'a [u8]>> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let length = take_varint(&mut rest)?.checked_sub(1);
            Some(length.and_then(|length| rest.split_off(..length as usize)))
        })
    }

    #[inline]
    pub fn values(self, field: usize) -> &'a [u8] {
        self.fields().nth(field).flatten().unwrap_or_default()
    }
}

pub fn encode_number(number: f64) -> [u8; NUMBER_BYTES] {
    sortable(number).to_be_bytes()
}

pub fn numbers(values: &[u8]) -> impl Iterator<Item = f64> {
    values.as_chunks().0.iter().map(|bytes| unsortable(u64::from_be_bytes(*bytes)))
}

pub fn terms(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ended = list.split_inclusive(|byte| *byte == TERM_END).skip(1);
    ended.map(|term| &term[..term.len() - 1]).filter(|term| **term != [MARKER])
}

/// The value of a tag field as its document has it, if the row has kept that.
#[inline]
pub fn unchanged_tag(list: &[u8]) -> Option<&[u8]> {
    match list {
        [TERM_END, value @ .., TERM_END] if value.last() != Some(&MARKER) => Some(value),
        _ => None,
    }
}

/// The values of a text field.
#[derive(Clone, Copy, Debug)]
pub struct TextValues<'a> {
    pub word_count: u64,
    words: &'a [u8],
    stems: &'a [u8],
}

impl<'a> TextValues<'a> {
    pub fn of(mut values: &'a [u8]) -> Self {
        let word_count = take_varint(&mut values).unwrap_or(0);
        let length = take_varint(&mut values).unwrap_or(0);
        let (words, stems) = values.split_at(length as usize);
        Self { word_count, words, stems }
    }

    pub const fn list(self, form: Form) -> &'a [u8] {
        match form {
            Form::Spelling => self.words,
            Form::Stem => self.stems,
        }
    }
}
