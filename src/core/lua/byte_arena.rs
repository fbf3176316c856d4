//! The bytes of strings, by offset. Like an [`Arena`](super::arena::Arena), it has a head and pages.
//!
//! Invariants: offsets have no gaps, because they decide prices. Each allocation lies within the head or within one page.

use std::ops::Range;

use super::arena::Marks;
use super::meter::size;
use super::state::cut_back;
use crate::memory_hook;

/// The directory has an entry for every so many offsets.
const STRIDE_BYTES: usize = 4 << 10;

pub struct ByteArena {
    head: Vec<u8>,
    head_len_max: usize,
    /// The size of a page, unless one allocation needs more.
    page_bytes: usize,
    pages: Vec<Page>,
    /// The page of every `STRIDE_BYTES`th offset after the head.
    directory: Vec<u32>,
    len: usize,
}

struct Page {
    start: u32,
    end: u32,
    /// Empty once it is freed.
    bytes: Vec<u8>,
}

impl Default for ByteArena {
    fn default() -> Self {
        Self {
            head: Vec::new(),
            head_len_max: usize::MAX,
            page_bytes: 0,
            pages: Vec::new(),
            directory: Vec::new(),
            len: 0,
        }
    }
}

impl ByteArena {
    /// The offset of the next allocation.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Lets the head take only so many more bytes.
    pub const fn page_after(&mut self, bytes: usize, page_bytes: usize) {
        self.head_len_max = self.len + bytes;
        self.page_bytes = page_bytes;
    }

    /// Drops all bytes from `len` on, and stops using pages.
    pub fn truncate(&mut self, len: usize) {
        assert!(len <= self.head.len(), "only the head outlives a run");
        cut_back(&mut self.head, len);
        *self = Self { head: std::mem::take(&mut self.head), len, ..Self::default() };
    }

    #[inline]
    pub fn get(&self, range: Range<usize>) -> &[u8] {
        if range.end <= self.head.len() { &self.head[range] } else { self.get_paged(range) }
    }

    fn get_paged(&self, range: Range<usize>) -> &[u8] {
        let Some(number) = self.page_of(&range) else { return &[] };
        let page = &self.pages[number];
        &page.bytes[range.start - page.start as usize..][..range.len()]
    }

    /// `None` for bytes in the head, and for an empty range.
    #[inline]
    pub fn page_of(&self, range: &Range<usize>) -> Option<usize> {
        if range.is_empty() {
            return None;
        }
        let mut number = self.directory[range.start.checked_sub(self.head.len())? / STRIDE_BYTES] as usize;
        while self.pages[number].end as usize <= range.start {
            number += 1;
        }
        Some(number)
    }

    #[inline]
    pub fn append(&mut self, bytes: &[u8]) {
        self.allocate(bytes.len()).extend_from_slice(bytes);
    }

    #[inline]
    pub fn append_zeros(&mut self, count: usize) {
        let buffer = self.allocate(count);
        buffer.resize(buffer.len() + count, 0);
    }

    /// Returns the buffer to which the caller must append exactly so many bytes.
    #[inline]
    fn allocate(&mut self, bytes: usize) -> &mut Vec<u8> {
        self.len += bytes;
        if self.len > self.head_len_max {
            return self.allocate_paged(bytes);
        }
        if self.len > self.head.capacity() {
            memory_hook::before_append(&self.head, bytes);
        }
        &mut self.head
    }

    fn allocate_paged(&mut self, bytes: usize) -> &mut Vec<u8> {
        let fits = |page: &Page| bytes == 0 || !page.bytes.is_empty() && page.bytes.len() + bytes <= self.page_bytes;
        if !self.pages.last().is_some_and(fits) {
            if let Some(last) = self.pages.last_mut() {
                last.bytes.shrink_to_fit();
            }
            let start = (self.len - bytes) as u32;
            self.pages.push(Page { start, end: start, bytes: Vec::with_capacity(bytes.max(self.page_bytes)) });
        }
        let number = self.pages.len() - 1;
        self.directory.resize((self.len - self.head.len()).div_ceil(STRIDE_BYTES), number as u32);
        self.pages[number].end = self.len as u32;
        &mut self.pages[number].bytes
    }

    /// Copies bytes to the offset `to`, which must have been allocated.
    #[inline]
    pub fn copy(&mut self, from: Range<usize>, to: usize) {
        if self.pages.is_empty() {
            self.head.copy_within(from, to);
        } else if !from.is_empty() {
            self.copy_paged(from, to);
        }
    }

    fn copy_paged(&mut self, from: Range<usize>, to: usize) {
        let source = self.page_of(&from);
        let target = self.page_of(&(to..to + from.len()));
        let start_of = |page: Option<usize>| page.map_or(0, |number| self.pages[number].start as usize);
        let from = from.start - start_of(source)..from.end - start_of(source);
        let to = to - start_of(target);
        if source == target {
            return self.buffer(target).copy_within(from, to);
        }
        let mut bytes = std::mem::take(self.buffer(target));
        bytes[to..][..from.len()].copy_from_slice(&self.buffer(source)[from]);
        *self.buffer(target) = bytes;
    }

    fn buffer(&mut self, page: Option<usize>) -> &mut Vec<u8> {
        page.map_or(&mut self.head, |number| &mut self.pages[number].bytes)
    }

    pub const fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// Frees the unmarked pages, and returns their size.
    pub fn sweep(&mut self, marks: &Marks) -> usize {
        let unmarked = self.pages.iter_mut().enumerate().filter(|(number, _)| !marks.has(*number));
        unmarked.map(|(_, page)| std::mem::take(&mut page.bytes).len().saturating_sub(size::PAGE)).sum()
    }
}
