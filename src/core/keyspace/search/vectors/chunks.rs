//! An array of equally long items that only grows. Clones share its chunks until they change them.

use std::sync::Arc;

pub const CHUNK_BYTES_MAX: usize = 256 << 10;
const CHUNK_ITEMS_MAX: usize = 256;

#[derive(Debug)]
pub struct Chunks<T> {
    chunks: Vec<Arc<[T]>>,
    /// The elements of one item.
    width: usize,
    /// A chunk has 2 to this power items.
    shift: u32,
    len: usize,
}

impl<T> Clone for Chunks<T> {
    fn clone(&self) -> Self {
        Self { chunks: self.chunks.clone(), ..*self }
    }
}

impl<T> Chunks<T> {
    pub fn new(width: usize) -> Self {
        let items = (CHUNK_BYTES_MAX / size_of::<T>() / width).clamp(1, CHUNK_ITEMS_MAX);
        Self { chunks: Vec::new(), width, shift: items.ilog2(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn bytes(&self) -> u64 {
        (self.chunks.len() * ((self.width << self.shift) * size_of::<T>() + 2 * size_of::<Arc<[T]>>())) as u64
    }

    /// Appends items that consist of `blank` elements, until there are at least `len`.
    pub fn grow_to(&mut self, len: usize, blank: impl Fn() -> T) {
        self.len = self.len.max(len);
        while self.chunks.len() << self.shift < len {
            self.chunks.push((0..self.width << self.shift).map(|_| blank()).collect());
        }
    }

    #[inline(always)]
    const fn start_of(&self, item: usize) -> usize {
        debug_assert!(item < self.len);
        (item & ((1 << self.shift) - 1)) * self.width
    }

    #[inline(always)]
    pub fn get(&self, item: usize) -> &[T] {
        &self.chunks[item >> self.shift][self.start_of(item)..][..self.width]
    }

    pub fn get_mut(&mut self, item: usize) -> &mut [T]
    where
        T: Clone,
    {
        let start = self.start_of(item);
        &mut Arc::make_mut(&mut self.chunks[item >> self.shift])[start..][..self.width]
    }
}
