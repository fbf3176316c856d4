//! Small changes to a long string that must not be copied.
//!
//! A cross-shard transaction is prepared on a scratch copy of its slots, which shares all strings with the replicated state. An [`Overlay`]
//! keeps only the pages that the transaction changes. It never reaches the replicated state: the commit repeats the commands in place.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

const PAGE_BYTES: usize = 1024;

/// A shared string, and the pages that differ from it.
#[derive(Debug)]
pub struct Overlay {
    base: Arc<Vec<u8>>,
    /// At least the length of the base. Bytes beyond the base and outside all pages are zero.
    len: usize,
    pages: BTreeMap<usize, Box<[u8; PAGE_BYTES]>>,
    /// The whole string, once a command has needed it.
    whole: OnceLock<Vec<u8>>,
}

impl Clone for Overlay {
    fn clone(&self) -> Self {
        Self { base: Arc::clone(&self.base), len: self.len, pages: self.pages.clone(), whole: OnceLock::new() }
    }
}

impl PartialEq for Overlay {
    fn eq(&self, other: &Self) -> bool {
        self.whole() == other.whole()
    }
}

impl Eq for Overlay {}

impl Overlay {
    pub(super) fn new(base: Arc<Vec<u8>>) -> Self {
        Self { len: base.len(), base, pages: BTreeMap::new(), whole: OnceLock::new() }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn whole(&self) -> &[u8] {
        self.whole.get_or_init(|| self.read(0..self.len))
    }

    /// Takes the whole string, if a command has needed it since the last change.
    pub(super) fn take_whole(&mut self) -> Option<Vec<u8>> {
        self.whole.take()
    }

    pub(super) fn read(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = vec![0; range.len()];
        copy_overlap((0, &self.base), (range.start, &mut bytes));
        for (number, page) in self.pages.range(pages_of(&range)) {
            copy_overlap((number * PAGE_BYTES, &page[..]), (range.start, &mut bytes));
        }
        bytes
    }

    fn write(&mut self, start: usize, bytes: &[u8]) {
        self.whole.take();
        for number in pages_of(&(start..start + bytes.len())) {
            let page = self.pages.entry(number).or_insert_with(|| {
                let mut page = Box::new([0; PAGE_BYTES]);
                copy_overlap((0, &self.base), (number * PAGE_BYTES, &mut page[..]));
                page
            });
            copy_overlap((start, bytes), (number * PAGE_BYTES, &mut page[..]));
        }
    }
}

const fn pages_of(range: &Range<usize>) -> Range<usize> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

/// Copies the bytes that two parts of a string have in common. Each comes with its offset.
fn copy_overlap((from, source): (usize, &[u8]), (to, target): (usize, &mut [u8])) {
    let (start, end) = (from.max(to), (from + source.len()).min(to + target.len()));
    if start < end {
        target[start - to..end - to].copy_from_slice(&source[start - from..end - from]);
    }
}

/// Write access to ranges of a string, which can only grow.
pub enum RangeEditor<'a> {
    InPlace(&'a mut Vec<u8>),
    Overlaid(&'a mut Overlay),
}

impl RangeEditor<'_> {
    pub fn length(&self) -> usize {
        match self {
            Self::InPlace(bytes) => bytes.len(),
            Self::Overlaid(overlay) => overlay.len,
        }
    }

    /// Appends zeros up to this length. Returns whether the string has grown.
    pub fn pad_to(&mut self, length: usize) -> bool {
        let grows = length > self.length();
        match self {
            Self::InPlace(bytes) if grows => bytes.resize(length, 0),
            Self::Overlaid(overlay) if grows => (overlay.len, overlay.whole) = (length, OnceLock::new()),
            _ => {}
        }
        grows
    }

    /// Calls `change` with the part of `range` that exists.
    #[inline]
    pub fn edit<R>(&mut self, range: Range<usize>, change: impl FnOnce(&mut [u8]) -> R) -> R {
        let range = range.start.min(self.length())..range.end.min(self.length());
        match self {
            Self::InPlace(bytes) => change(&mut bytes[range]),
            Self::Overlaid(overlay) => {
                let mut bytes = overlay.read(range.clone());
                let result = change(&mut bytes);
                overlay.write(range.start, &bytes);
                result
            }
        }
    }

    /// Overwrites bytes from `start` on, after padding the string as needed.
    pub fn write(&mut self, start: usize, bytes: &[u8]) {
        self.pad_to(start + bytes.len());
        self.edit(start..start + bytes.len(), |old| old.copy_from_slice(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn an_overlay_reads_like_a_copy_and_leaves_its_base_alone() {
        let mut random = Random::new(3);
        let base: Arc<Vec<u8>> = Arc::new((0..5000).map(|_| random.next() as u8).collect());
        let (mut overlay, mut copy) = (Overlay::new(Arc::clone(&base)), base.to_vec());
        for _ in 0..200 {
            let start = random.next() as usize % (copy.len() + 1500);
            let bytes = vec![random.next() as u8; random.next() as usize % 1500];
            RangeEditor::Overlaid(&mut overlay).write(start, &bytes);
            RangeEditor::InPlace(&mut copy).write(start, &bytes);
            let from = random.next() as usize % copy.len();
            assert!(overlay.whole() == copy && overlay.read(from..copy.len()) == copy[from..]);
        }
        assert!(Arc::ptr_eq(&base, &overlay.base) && base.len() == 5000);
    }
}
