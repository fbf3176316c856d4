//! Memory as all parts of Pontoon get it: from jemalloc, and what is large in huge pages.
//!
//! jemalloc gives large memory back to the operating system at once, so each copy of a value of 64 MiB would be 16,384 page faults anew: half of
//! the time for which it holds up a node. Small memory stays as it is: huge pages there would take more than is used.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr::null_mut;

use tikv_jemalloc_sys::mallctl;
use tikv_jemallocator::Jemalloc;

/// From this size on jemalloc keeps memory apart (its `oversize_threshold`), so that nothing small comes to lie there later.
const LARGE_BYTES: usize = 8 << 20;

/// See the module.
pub struct Allocator;

impl Allocator {
    /// Lets threads of jemalloc give back memory that has been free for ten seconds. Without them that is done on the way of later
    /// allocations: at the cost of requests, and hardly at all in an idle process. `false`: this system has no such threads.
    pub fn purge_in_background() -> bool {
        // Large memory is given back at once only if its arena was made before there were such threads.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(LARGE_BYTES)));
        let (name, mut on) = (c"background_thread".as_ptr(), true);
        // SAFETY: the setting is a `bool`, and its old value is not asked for.
        unsafe { mallctl(name, null_mut(), null_mut(), (&raw mut on).cast(), size_of::<bool>()) == 0 }
    }
}

// SAFETY: all of it is jemalloc's; the advice changes nothing that can be read.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as the caller's.
        advised(unsafe { Jemalloc.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as the caller's.
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: as the caller's.
        unsafe { Jemalloc.dealloc(memory, layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as the caller's.
        advised(unsafe { Jemalloc.realloc(memory, layout, size) }, size)
    }
}

#[inline]
fn advised(memory: *mut u8, bytes: usize) -> *mut u8 {
    if bytes >= LARGE_BYTES && !memory.is_null() {
        advise(memory, bytes);
    }
    memory
}

#[cold]
#[cfg(target_os = "linux")]
fn advise(memory: *mut u8, bytes: usize) {
    const HUGE_PAGE_BYTES: usize = 2 << 20;
    let start = memory.addr().next_multiple_of(HUGE_PAGE_BYTES) - memory.addr();
    let length = (bytes - start) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    // Where there are none, memory is what it was.
    // SAFETY: the range lies within what was just allocated, and its content stays.
    unsafe { libc::madvise(memory.wrapping_add(start).cast(), length, libc::MADV_HUGEPAGE) };
}

/// Other systems take no advice: they choose the size of pages by themselves, and copies of large values may cost more.
#[cfg(not(target_os = "linux"))]
const fn advise(_: *mut u8, _: usize) {}

#[cfg(test)]
mod tests {
    #[test]
    fn large_memory_keeps_its_content_wherever_it_moves() {
        let mut bytes: Vec<u8> = Vec::new();
        for size in [1, super::LARGE_BYTES - 1, super::LARGE_BYTES + 1, 5 * super::LARGE_BYTES] {
            let kept = bytes.len();
            bytes.resize(size, (size % 251) as u8);
            assert!(bytes[kept..].iter().all(|byte| *byte == (size % 251) as u8));
            assert_eq!(bytes[0], 1);
        }
    }

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn jemalloc_takes_the_setting() {
        assert!(super::Allocator::purge_in_background());
    }
}
