//! The storage of one kind of object, by ID. IDs count up from zero, and are never changed or reused within a run.
//!
//! The first objects lie in one vector, the *head*, which is all that most runs need. Later ones lie in pages, which the
//! [collector](super::collector) frees.

use std::ops::{Index, IndexMut};

use super::state::cut_back;

const PAGE_OBJECTS: usize = 128;

pub struct Arena<T> {
    head: Vec<T>,
    head_len_max: usize,
    /// Invariant: each page but the last is full, or else freed and empty. There are none until the head is full.
    pages: Vec<Vec<T>>,
    len: usize,
}

/// A set of IDs.
pub struct Marks(Vec<u64>);

impl Marks {
    pub fn new(len: usize) -> Self {
        Self(vec![0; len.div_ceil(64)])
    }

    pub fn has(&self, id: usize) -> bool {
        self.0[id / 64] >> (id % 64) & 1 == 1
    }

    /// Returns whether the ID is new.
    pub fn add(&mut self, id: usize) -> bool {
        let is_new = !self.has(id);
        self.0[id / 64] |= 1 << (id % 64);
        is_new
    }
}

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Self { head: Vec::new(), head_len_max: usize::MAX, pages: Vec::new(), len: 0 }
    }
}

impl<T> Arena<T> {
    /// The ID of the next object.
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Lets the head take only so many more objects.
    pub const fn page_after(&mut self, objects: usize) {
        debug_assert!(self.pages.is_empty(), "the head's length decides each object's page");
        self.head_len_max = self.len + objects;
    }

    #[inline]
    pub fn push(&mut self, object: T) {
        if self.len < self.head_len_max {
            self.head.push(object);
        } else {
            self.open_page().push(object);
        }
        self.len += 1;
    }

    /// Out of line, so that the interpreter's loop stays small.
    #[cold]
    #[inline(never)]
    fn paged(&self, id: usize) -> &T {
        let paged = id - self.head.len();
        &self.pages[paged / PAGE_OBJECTS][paged % PAGE_OBJECTS]
    }

    #[cold]
    #[inline(never)]
    fn paged_mut(&mut self, id: usize) -> &mut T {
        let paged = id - self.head.len();
        &mut self.pages[paged / PAGE_OBJECTS][paged % PAGE_OBJECTS]
    }

    fn open_page(&mut self) -> &mut Vec<T> {
        let number = (self.len - self.head.len()) / PAGE_OBJECTS;
        if number == self.pages.len() {
            self.pages.push(Vec::with_capacity(PAGE_OBJECTS));
        }
        &mut self.pages[number]
    }

    /// Drops all objects from `len` on, and stops using pages.
    pub fn truncate(&mut self, len: usize) {
        assert!(len <= self.head.len(), "only the head outlives a run");
        cut_back(&mut self.head, len);
        self.pages = Vec::new();
        self.head_len_max = usize::MAX;
        self.len = len;
    }

    /// Passes each unmarked object to `clear`, which returns the bytes that it has freed, and frees the full pages without a mark.
    /// Returns all freed bytes, with `object_bytes` for each object of such a page.
    pub fn sweep(&mut self, marks: &Marks, object_bytes: usize, clear: impl Fn(&mut T) -> usize) -> usize {
        let clear_unmarked = |first: usize, objects: &mut [T]| -> usize {
            (first..).zip(objects).filter(|(id, _)| !marks.has(*id)).map(|(_, object)| clear(object)).sum()
        };
        let mut freed_bytes = clear_unmarked(0, &mut self.head);
        for (first, page) in (self.head.len()..).step_by(PAGE_OBJECTS).zip(&mut self.pages) {
            freed_bytes += clear_unmarked(first, page);
            if page.len() == PAGE_OBJECTS && !(first..first + PAGE_OBJECTS).any(|id| marks.has(id)) {
                *page = Vec::new();
                freed_bytes += PAGE_OBJECTS * object_bytes - super::meter::size::PAGE;
            }
        }
        freed_bytes
    }
}

impl<T> Index<usize> for Arena<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: usize) -> &T {
        if id < self.head.len() { &self.head[id] } else { self.paged(id) }
    }
}

impl<T> IndexMut<usize> for Arena<T> {
    #[inline]
    fn index_mut(&mut self, id: usize) -> &mut T {
        if id < self.head.len() { &mut self.head[id] } else { self.paged_mut(id) }
    }
}
