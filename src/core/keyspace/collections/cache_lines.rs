//! Asks the CPU to load memory that will be used soon. Unlike a read, this does not wait for it, so many cache misses overlap.

const LINE_BYTES: usize = 64;
/// The CPU's own prefetcher takes over for longer runs.
const LINES_MAX: usize = 8;

/// Prefetches the start of a value.
#[inline]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let lines = (start.addr() % LINE_BYTES + size_of_val(value)).div_ceil(LINE_BYTES);
    (0..lines.min(LINES_MAX)).for_each(|line| prefetch_line(start.wrapping_add(line * LINE_BYTES)));
}

/// Prefetches all of a value whose fields will be read in no particular order.
#[inline]
pub fn prefetch_whole<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    (0..=size_of::<T>() / LINE_BYTES).for_each(|line| prefetch_line(start.wrapping_add(line * LINE_BYTES)));
}

/// Prefetches a row or a vector that is about to be read from start to end.
#[inline]
pub fn prefetch_bytes(bytes: &[u8]) {
    const BYTES_MAX: usize = 8 << 10;
    prefetch_span(bytes.as_ptr().addr(), bytes.len().min(BYTES_MAX));
}

/// Prefetches by address, where reading the real length would itself miss the cache.
#[inline]
pub fn prefetch_span(start: usize, bytes: usize) {
    (start..start + bytes).step_by(LINE_BYTES).for_each(|address| prefetch_line(std::ptr::without_provenance(address)));
}

/// Prefetches the contents of an `Arc`, and the reference counts before them, which a copy-on-write change checks.
#[inline]
pub fn prefetch_shared<T>(contents: &T) {
    prefetch_line(std::ptr::from_ref(contents).cast::<u8>().wrapping_sub(2 * size_of::<usize>()));
    prefetch(contents);
}

#[inline]
#[cfg(target_arch = "x86_64")]
pub fn prefetch_line(address: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 CPU has SSE, and a prefetch cannot fault.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) }
}

#[inline]
#[cfg(target_arch = "aarch64")]
pub fn prefetch_line(address: *const u8) {
    // SAFETY: a prefetch cannot fault, and changes no register.
    unsafe { std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags)) }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub const fn prefetch_line(_: *const u8) {}
