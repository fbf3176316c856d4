//! Moves allocations out of the allocator's sparse pages, by copying them (docs/internals/containers.md).
//!
//! Invariant: whatever a snapshot or a fork shares stays where it is, because a copy would double it.

use std::sync::Arc;

use super::compact::Compact;

/// Copying this many bytes costs about as much as examining an allocation.
const BYTES_PER_ALLOCATION: usize = 2 << 10;

/// Tells whether the live allocation that contains an address shares its pages with much free space.
pub type IsSparse = fn(*const u8) -> bool;

/// One bounded step of a walk over the data. A large value takes several, each of which skips the items that are done.
pub struct Relocation {
    is_sparse: IsSparse,
    /// Larger allocations have pages of their own.
    slab_bytes_max: usize,
    /// How many more allocations it may examine. Large copies count as several.
    budget: usize,
    /// In the current value: the items that earlier steps have covered, and those that this one has skipped or covered.
    resume_at: usize,
    position: usize,
    /// Whether the budget has ended within the current value.
    is_cut: bool,
    moved_bytes: u64,
}

impl Relocation {
    pub const fn new(is_sparse: IsSparse, slab_bytes_max: usize, budget: usize) -> Self {
        Self { is_sparse, slab_bytes_max, budget, resume_at: 0, position: 0, is_cut: false, moved_bytes: 0 }
    }

    pub const fn is_spent(&self) -> bool {
        self.budget == 0
    }

    pub const fn moved_bytes(&self) -> u64 {
        self.moved_bytes
    }

    /// Lets `walk` continue with a value from this item on. Returns the item at which to resume, unless it is done.
    pub fn value(&mut self, resume_at: usize, walk: impl FnOnce(&mut Self)) -> Option<usize> {
        *self = Self { resume_at, position: 0, is_cut: false, budget: self.budget.saturating_sub(1), ..*self };
        walk(self);
        self.is_cut.then_some(self.position)
    }

    /// Calls `walk` for the next `count` items of the value, unless they are done or must wait. Each step makes some progress.
    pub fn items(&mut self, count: usize, walk: impl FnOnce(&mut Self)) {
        let end = self.position + count;
        self.is_cut |= self.is_spent() && self.position > self.resume_at;
        if end > self.resume_at && !self.is_cut {
            walk(self);
        }
        if !self.is_cut {
            self.position = end;
        }
    }

    /// Whether to copy the contents of a `Box`, `Vec` or `Arc`. The allocator must not be asked about any other address.
    pub(in crate::keyspace) fn wants<T: ?Sized>(&mut self, allocated: &T) -> bool {
        self.wants_allocation(std::ptr::from_ref(allocated).cast(), size_of_val(allocated))
    }

    /// The same for an allocation that has no Rust type.
    pub(in crate::keyspace) fn wants_allocation(&mut self, address: *const u8, bytes: usize) -> bool {
        self.budget = self.budget.saturating_sub(1);
        let wants = (1..=self.slab_bytes_max).contains(&bytes) && (self.is_sparse)(address);
        if wants {
            self.moved_bytes += bytes as u64;
            self.budget = self.budget.saturating_sub(bytes / BYTES_PER_ALLOCATION);
        }
        wants
    }

    pub fn vector<T>(&mut self, vector: &mut Vec<T>) {
        if self.wants(&vector[..]) {
            let mut moved = Vec::with_capacity(vector.capacity());
            moved.append(vector);
            *vector = moved;
        }
    }

    pub fn boxed<T: Default>(&mut self, boxed: &mut Box<T>) {
        if self.wants(&**boxed) {
            let moved = Box::new(std::mem::take(&mut **boxed));
            *boxed = moved;
        }
    }

    pub fn slice<T: Copy>(&mut self, slice: &mut Box<[T]>) {
        if self.wants(&**slice) {
            *slice = Box::from(&**slice);
        }
    }

    /// Leaves shared bytes where they are.
    pub fn bytes(&mut self, bytes: &mut Arc<[u8]>) {
        if Arc::strong_count(bytes) == 1 && self.wants(&**bytes) {
            *bytes = Arc::from(&**bytes);
        }
    }

    /// Returns the value of the `Arc`, if that is what it holds and nothing shares it.
    pub(in crate::keyspace) fn compact<'a, T: Default>(&mut self, compact: &'a mut Compact<T>) -> Option<&'a mut T> {
        if compact.bytes().is_some_and(|bytes| self.wants(bytes)) {
            *compact = compact.clone();
        }
        let contents = compact.unshared()?;
        if self.wants(contents) {
            *compact = Compact::of_shared(std::mem::take(contents));
        }
        compact.unshared()
    }

    /// Returns the contents, unless they are shared.
    pub fn unshared<'a, T: Default>(&mut self, shared: &'a mut Arc<T>) -> Option<&'a mut T> {
        let contents = Arc::get_mut(shared)?;
        if self.wants(contents) {
            *shared = Arc::new(std::mem::take(contents));
        }
        Arc::get_mut(shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_moves_what_the_allocator_keeps_in_slabs_and_ends_after_few_large_copies() {
        let value = vec![0_u8; 40 << 10];
        assert!(!Relocation::new(|_| true, 14 << 10, 100).wants(&value[..]));
        let mut step = Relocation::new(|_| true, 224 << 10, 100);
        while !step.is_spent() {
            assert!(step.wants(&value[..]));
        }
        assert_eq!(step.moved_bytes(), 200 << 10);
    }
}
