//! What the allocator holds for an allocation. Footprints are sums of these sizes.

/// The counts in front of the contents of an `Arc`.
const ARC_BYTES: usize = 2 * size_of::<usize>();

const PAGE_BYTES: usize = 4096;

/// What jemalloc allocates for so many bytes: their size class, or whole pages once the classes are further apart than that.
#[inline]
pub const fn of_bytes(bytes: usize) -> u64 {
    (if bytes <= 8 * PAGE_BYTES { size_class(bytes) } else { bytes.next_multiple_of(PAGE_BYTES) }) as u64
}

/// The next multiple of 16 in a series with four sizes for each doubling. Buffers that grow in these steps waste no memory.
#[inline]
pub const fn size_class(bytes: usize) -> usize {
    let step_mask = (1 << ((bytes.saturating_sub(1) | 64).ilog2() - 2)) - 1;
    (bytes + step_mask) & !step_mask
}

pub const fn of_box<T>() -> u64 {
    size_class(size_of::<T>()) as u64
}

pub const fn of_arc<T>() -> u64 {
    size_class(ARC_BYTES + size_of::<T>()) as u64
}

#[inline]
pub const fn of_slice<T>(items: &[T]) -> u64 {
    of_bytes(size_of_val(items))
}

pub const fn of_shared_bytes(len: usize) -> u64 {
    of_bytes(ARC_BYTES + len)
}

#[inline]
pub const fn of_vector<T>(items: &Vec<T>) -> u64 {
    of_bytes(items.capacity() * size_of::<T>())
}

/// A copy with the same footprint.
pub fn clone_with_capacity<T: Clone>(items: &Vec<T>) -> Vec<T> {
    let mut copy = Vec::with_capacity(items.capacity());
    copy.extend_from_slice(items);
    copy
}
