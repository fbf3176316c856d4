//! The global allocator: jemalloc, with a count of the allocated bytes.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{CStr, CString, c_uint};
use std::ptr::null_mut;
use std::sync::LazyLock;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

use tikv_jemalloc_sys::mallctl;
use tikv_jemallocator::Jemalloc;

/// From this size on, jemalloc uses a separate arena (its `oversize_threshold`), so small allocations never reuse the memory.
const LARGE_BYTES: usize = 8 << 20;

/// Up to this size, jemalloc has fast paths for allocating and freeing, but none for reallocating.
const SMALL_BYTES_MAX: usize = 4096;

/// A thread adds its changes to the process's total whenever it has allocated or freed this much.
const UNPUBLISHED_BYTES_MAX: isize = 256 << 10;

const THREADS_PER_DATA_ARENA: usize = 8;

static PROCESS_NET_BYTES: AtomicIsize = AtomicIsize::new(0);

pub struct Allocator;

impl Allocator {
    /// What this thread has allocated, less what it has freed. The count wraps, so only differences have a meaning.
    pub fn thread_net_bytes() -> usize {
        PUBLISHED_BYTES.get().wrapping_add(unpublished_bytes()).cast_unsigned()
    }

    /// The same for the whole process, to within 256 KiB for each thread. It costs one load.
    #[inline]
    pub fn process_net_bytes() -> i64 {
        PROCESS_NET_BYTES.load(Relaxed) as i64
    }

    /// The allocator and its version, as Redis names them.
    pub fn name() -> String {
        // SAFETY: the version is a pointer to a static C string.
        let version = unsafe { read(c"version").map(|text| CStr::from_ptr(text).to_string_lossy()) };
        format!("jemalloc-{}", version.unwrap_or_default().split('-').next().unwrap_or_default())
    }

    /// The size of the process's live allocations.
    pub fn allocated_bytes() -> u64 {
        let mut epoch = 1_u64;
        // SAFETY: the epoch is a `u64`, and writing it only refreshes the statistics.
        unsafe { mallctl(c"epoch".as_ptr(), null_mut(), null_mut(), (&raw mut epoch).cast(), size_of::<u64>()) };
        // SAFETY: the statistic is a `usize`.
        unsafe { read::<usize>(c"stats.allocated") }.unwrap_or(0) as u64
    }

    /// The size of the pages that have live allocations, as of the last [`Self::allocated_bytes`].
    pub fn active_bytes() -> u64 {
        // SAFETY: the statistic is a `usize`.
        unsafe { read::<usize>(c"stats.active") }.unwrap_or(0) as u64
    }

    /// The largest allocation that shares its pages with others. That depends on the page size that jemalloc was built for: 14 KiB with
    /// pages of 4 KiB, and 224 KiB with those of 64 KiB, as on ARM Linux.
    pub fn slab_bytes_max() -> usize {
        static BYTES: LazyLock<Option<usize>> = LazyLock::new(|| {
            // SAFETY: the number of bins is an `unsigned`.
            let bins = unsafe { read::<c_uint>(c"arenas.nbins") }?;
            let name = CString::new(format!("arenas.bin.{}.size", bins - 1)).ok()?;
            // SAFETY: the size is a `usize`.
            unsafe { read(&name) }
        });
        BYTES.unwrap_or(0)
    }

    /// Turns off transparent huge pages for the process, as Redis does. Each thread's arena would otherwise take at least 4 MiB, so a
    /// machine with many CPUs would fill a small container. Only Linux has them.
    pub fn avoid_huge_pages() {
        // An old kernel or a sandbox may refuse, and the default number of threads then still fits.
        #[cfg(target_os = "linux")]
        // SAFETY: the call takes only integers.
        unsafe {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize)
        };
    }

    /// Whether more than an eighth of an allocation's slab is free.
    ///
    /// # Safety
    /// The address must lie in the first page of a live allocation.
    pub unsafe fn is_sparse(mut address: *const u8) -> bool {
        let name = c"experimental.utilization.batch_query".as_ptr();
        let mut usage = [0_usize; 3];
        let mut size = size_of_val(&usage);
        // SAFETY: the query takes one address, and writes three numbers for it.
        unsafe {
            mallctl(name, usage.as_mut_ptr().cast(), &raw mut size, (&raw mut address).cast(), size_of_val(&address))
        };
        let [free_regions, regions, _] = usage;
        free_regions * 8 > regions
    }

    /// Runs `work` without this thread's cache, which would hand out the very places that have just been vacated.
    pub fn without_cache(work: impl FnOnce()) {
        let enable = |mut is_on: bool| {
            // SAFETY: the setting is a `bool`, and its old value is not requested.
            unsafe {
                mallctl(
                    c"thread.tcache.enabled".as_ptr(),
                    null_mut(),
                    null_mut(),
                    (&raw mut is_on).cast(),
                    size_of::<bool>(),
                )
            };
        };
        enable(false);
        work();
        enable(true);
    }

    /// Makes this thread allocate from the arena that holds the data. `worker` is its number among a node's worker threads, or else 0.
    ///
    /// Freed memory returns to the arena that it came from. If one thread loads a shard and another, with its own arena, overwrites the
    /// values, the first arena keeps the holes while the second grows. Only a node with many threads has several, to limit contention.
    pub fn use_data_arena(worker: usize) {
        let mut arena = (worker / THREADS_PER_DATA_ARENA) as c_uint;
        // SAFETY: the setting is a `c_uint`, and its old value is not requested. If the arena does not exist, nothing changes.
        unsafe {
            mallctl(c"thread.arena".as_ptr(), null_mut(), null_mut(), (&raw mut arena).cast(), size_of::<c_uint>())
        };
    }

    /// Returns all free memory to the operating system now.
    pub fn purge() {
        // SAFETY: the command has no value. The index is jemalloc's `MALLCTL_ARENAS_ALL`.
        let status = unsafe { mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
        debug_assert_eq!(status, 0);
    }

    /// Enables jemalloc's background threads, which release memory that has been free for ten seconds. Without them, later allocations do
    /// that work, which slows requests and rarely happens in an idle process. Returns `false` if this system has no such threads.
    pub fn purge_in_background() -> bool {
        // Large allocations are released immediately only if their arena was created before the background threads.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(LARGE_BYTES)));
        let (name, mut on) = (c"background_thread".as_ptr(), true);
        // SAFETY: the setting is a `bool`, and its old value is not requested.
        unsafe { mallctl(name, null_mut(), null_mut(), (&raw mut on).cast(), size_of::<bool>()) == 0 }
    }
}

/// Reads one of jemalloc's values.
///
/// # Safety
/// The value must have the type `T`.
unsafe fn read<T>(name: &CStr) -> Option<T> {
    let mut value = std::mem::MaybeUninit::<T>::uninit();
    let mut size = size_of::<T>();
    // SAFETY: jemalloc writes at most `size` bytes.
    let status = unsafe { mallctl(name.as_ptr(), value.as_mut_ptr().cast(), &raw mut size, null_mut(), 0) };
    // SAFETY: it has written the value if it reports no error.
    (status == 0).then(|| unsafe { value.assume_init() })
}

/// What one thread has allocated while it ran a function. Only debug builds count this, for tests that measure cost without a clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allocations {
    /// The sum of all allocations.
    pub total_bytes: u64,
    /// What was still allocated at the end, less what it freed of older allocations.
    pub kept_bytes: i64,
    /// The highest value that `kept_bytes` had.
    pub peak_bytes: i64,
}

thread_local! {
    static COUNTED: Cell<Option<Allocations>> = const { Cell::new(None) };
    static PUBLISHED_BYTES: Cell<isize> = const { Cell::new(0) };
    /// What the thread may still allocate and free before it publishes. Counting down costs the fewest instructions.
    static ALLOCATION_CREDIT: Cell<isize> = const { Cell::new(UNPUBLISHED_BYTES_MAX) };
    static FREEING_CREDIT: Cell<isize> = const { Cell::new(UNPUBLISHED_BYTES_MAX) };
}

impl Allocations {
    /// Calls `run`, and returns its result with its allocations.
    pub fn of<R>(run: impl FnOnce() -> R) -> (R, Self) {
        COUNTED.set(Some(Self::default()));
        let result = run();
        (result, COUNTED.take().expect("measurements are not nested"))
    }
}

#[inline(always)]
fn count(allocated: Option<usize>, freed: Option<usize>) {
    let spend = |credit: &Cell<isize>, bytes| {
        credit.set(credit.get().wrapping_sub_unsigned(bytes));
        credit.get() < 0
    };
    let has_allocated_much = allocated.is_some_and(|bytes| ALLOCATION_CREDIT.with(|credit| spend(credit, bytes)));
    let has_freed_much = freed.is_some_and(|bytes| FREEING_CREDIT.with(|credit| spend(credit, bytes)));
    if has_allocated_much || has_freed_much {
        publish();
    }
    let allocated = allocated.unwrap_or(0);
    let freed = freed.unwrap_or(0);
    if cfg!(debug_assertions)
        && let Some(mut counted) = COUNTED.get()
    {
        counted.total_bytes += allocated as u64;
        counted.kept_bytes += allocated as i64 - freed as i64;
        counted.peak_bytes = counted.peak_bytes.max(counted.kept_bytes);
        COUNTED.set(Some(counted));
    }
}

fn unpublished_bytes() -> isize {
    FREEING_CREDIT.get().wrapping_sub(ALLOCATION_CREDIT.get())
}

#[cold]
fn publish() {
    let bytes = unpublished_bytes();
    ALLOCATION_CREDIT.set(UNPUBLISHED_BYTES_MAX);
    FREEING_CREDIT.set(UNPUBLISHED_BYTES_MAX);
    PUBLISHED_BYTES.set(PUBLISHED_BYTES.get().wrapping_add(bytes));
    PROCESS_NET_BYTES.fetch_add(bytes, Relaxed);
}

// SAFETY: every call is forwarded to jemalloc.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(Some(layout.size()), None);
        // SAFETY: the caller upholds the same contract.
        unsafe { Jemalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(Some(layout.size()), None);
        // SAFETY: the caller upholds the same contract.
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        count(None, Some(layout.size()));
        // SAFETY: the caller upholds the same contract.
        unsafe { Jemalloc.dealloc(memory, layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(Some(size), Some(layout.size()));
        if size.max(layout.size()) <= SMALL_BYTES_MAX {
            // SAFETY: the caller guarantees that the new layout is valid, and that `memory` has the old one.
            unsafe {
                let moved = Jemalloc.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(memory, size.min(layout.size()));
                    Jemalloc.dealloc(memory, layout);
                }
                return moved;
            }
        }
        // SAFETY: the caller upholds the same contract.
        unsafe { Jemalloc.realloc(memory, layout, size) }
    }
}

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
    fn slabs_hold_allocations_of_up_to_three_and_a_half_pages() {
        // SAFETY: the page size is a `usize`.
        let page_bytes = unsafe { super::read::<usize>(c"arenas.page") }.unwrap();
        assert_eq!(super::Allocator::slab_bytes_max(), page_bytes * 7 / 2);
    }

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn jemalloc_takes_the_setting() {
        assert!(super::Allocator::purge_in_background());
    }

    #[test]
    fn a_slab_is_sparse_once_most_of_its_allocations_are_freed() {
        use super::Allocator;
        // SAFETY: the allocations are live.
        let count_sparse =
            |all: &[Vec<u8>]| all.iter().filter(|it| unsafe { Allocator::is_sparse(it.as_ptr()) }).count();
        Allocator::without_cache(|| {
            let all = vec![vec![1_u8; 600]; 60_000];
            assert!(count_sparse(&all) < all.len() / 2);
            let survivors = Vec::from_iter(all.into_iter().step_by(12));
            assert!(count_sparse(&survivors) > survivors.len() / 2);
        });
    }

    #[test]
    fn one_data_thread_reuses_the_holes_that_another_has_left() {
        fn on_data_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
            let bound = || {
                super::Allocator::use_data_arena(0);
                work()
            };
            std::thread::scope(|scope| scope.spawn(bound).join().unwrap())
        }
        const COUNT: usize = 4000;
        let values = |count| vec![vec![1_u8; 700]; count];
        // The loader stays alive, so that the other thread would not simply inherit its arena.
        let reused = on_data_thread(|| {
            let mut loaded = values(2 * COUNT);
            on_data_thread(|| {
                let holes =
                    std::collections::BTreeSet::from_iter(loaded.iter().step_by(2).map(|it| it.as_ptr().addr()));
                loaded.iter_mut().step_by(2).for_each(|value| *value = Vec::new());
                values(COUNT).iter().filter(|value| holes.contains(&value.as_ptr().addr())).count()
            })
        });
        assert!(reused > COUNT / 2, "{reused}");
    }
}
