//! Lends the members of a set as bytes. An `intset` stores no digits, so they are written on first use, and live as long as the reader.

use std::cell::OnceCell;
use std::ops::Deref;

use either::Either::{Left, Right};

use super::numbers::Numbers;
use super::{Members, Set};
use crate::keyspace::collections::flat::{Flat, Form};
use crate::keyspace::value::{ItemOrder, element_position};

#[derive(Debug)]
pub struct SetTexts<'a> {
    set: &'a Set,
    /// The digits of an `intset` and then their lengths, as flat items: in storage order, and in numeric order.
    stored: OnceCell<Box<[u8]>>,
    sorted: OnceCell<Box<[u8]>>,
}

impl<'a> SetTexts<'a> {
    pub(super) const fn new(set: &'a Set) -> Self {
        Self { set, stored: OnceCell::new(), sorted: OnceCell::new() }
    }

    /// All members in storage order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.iter_from(0)
    }

    /// The same without the first `skipped` ones.
    #[inline]
    pub fn iter_from(&self, skipped: usize) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        match self.form() {
            Form::Flat(flat) => Left(flat.range(skipped..flat.len()).map(|[member]| member)),
            Form::Tree(tree) => Right(tree.members().iter_from(skipped).map(|item| item.part(0))),
        }
    }

    /// All members in storage order, with their positions.
    #[inline]
    pub fn positioned(&self) -> impl Iterator<Item = (u64, &[u8])> {
        match self.form() {
            Form::Flat(flat) => Left(flat.map(|[member]| (element_position(member), member))),
            Form::Tree(tree) => Right(tree.members().iter().map(|item| (item.prefix(), item.part(0)))),
        }
    }

    /// All members with their positions in hash order, regardless of the storage order.
    pub fn in_hash_order(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let (mut kept, mut sorted) = (self.positioned(), Vec::new());
        if self.order() == ItemOrder::Inserted {
            sorted.extend(&mut kept);
            sorted.sort_unstable();
        }
        sorted.into_iter().chain(kept)
    }

    /// All members: in numeric order for an `intset`, and otherwise in storage order.
    pub fn in_order(&self) -> impl Iterator<Item = &[u8]> {
        let Members::Numbers(numbers) = &self.set.0 else { return Left(self.iter()) };
        let spell_sorted = || {
            let mut sorted = Vec::from_iter(numbers.iter());
            sorted.sort_unstable();
            spell(numbers, sorted.into_iter())
        };
        Right(as_flat(numbers, self.sorted.get_or_init(spell_sorted)).map(|[member]| member))
    }

    #[inline]
    fn form(&self) -> Form<'_, super::SetTree, 1> {
        match &self.set.0 {
            Members::Numbers(numbers) => {
                Form::Flat(as_flat(numbers, self.stored.get_or_init(|| spell(numbers, numbers.iter()))))
            }
            Members::Texts { items, .. } => items.form(),
        }
    }
}

impl Deref for SetTexts<'_> {
    type Target = Set;

    fn deref(&self) -> &Set {
        self.set
    }
}

/// `ordered` has the same numbers as `numbers`.
fn spell(numbers: &Numbers, ordered: impl Iterator<Item = i64>) -> Box<[u8]> {
    let mut spelled = vec![0; numbers.text_bytes() + numbers.len()];
    let (mut text, lengths) = spelled.split_at_mut(numbers.text_bytes());
    let mut buffer = itoa::Buffer::new();
    for (number, length) in ordered.zip(lengths.iter_mut().rev()) {
        let digits = buffer.format(number).as_bytes();
        text.split_off_mut(..digits.len()).expect("the digits were counted").copy_from_slice(digits);
        *length = digits.len() as u8;
    }
    spelled.into_boxed_slice()
}

fn as_flat<'a>(numbers: &Numbers, spelled: &'a [u8]) -> Flat<'a, 1> {
    let (text, lengths) = spelled.split_at(numbers.text_bytes());
    Flat::new(text, lengths.as_chunks().0)
}
