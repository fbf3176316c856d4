//! The one allocation of a record: a reference count, its version and value, its expiry if it has one, and its key.

use std::alloc::{self, Layout};
use std::num::NonZeroU64;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::keyspace::value::{ExpireAt, Value};

const EXPIRY_BYTES: usize = size_of::<u64>();
/// Far below the point at which threads that clone at the same time could make the count wrap.
const COUNT_MAX: u32 = u32::MAX / 2;

/// The part of a record that writes change in place.
#[derive(Clone, Debug)]
pub struct RecordBody {
    /// The slot's version at the last write.
    pub version: u64,
    pub value: Value,
}

#[repr(C)]
struct Header {
    count: AtomicU32,
    /// Twice the key's length, plus one if there is an expiry. It never changes.
    shape: u32,
    body: RecordBody,
}

/// A copy-on-write handle, like an `Arc`.
///
/// Invariants: the pointer is to a live allocation of `layout(shape)`, which contains a [`Header`], a nonzero expiry if the lowest bit
/// of `shape` is set, and the key. `count` is the number of handles. Nothing else in it changes while that exceeds one.
pub struct SharedBody(NonNull<Header>);

// SAFETY: it shares a `RecordBody` as an `Arc` would, and that is `Send` and `Sync`.
unsafe impl Send for SharedBody where RecordBody: Send + Sync {}
// SAFETY: likewise.
unsafe impl Sync for SharedBody where RecordBody: Send + Sync {}

impl SharedBody {
    #[inline]
    pub fn new(key: &[u8], expire_at: Option<ExpireAt>, body: RecordBody) -> Self {
        let shape = u32::try_from(2 * key.len() + usize::from(expire_at.is_some())).expect("a key is below 2 GiB");
        let layout = layout(shape);
        // SAFETY: the layout includes a header, so it is not empty.
        let start = NonNull::new(unsafe { alloc::alloc(layout) }).unwrap_or_else(|| alloc::handle_alloc_error(layout));
        let new = Self(start.cast());
        // SAFETY: the allocation is aligned for a header, and has room for that, the expiry and the key.
        unsafe {
            new.0.write(Header { count: AtomicU32::new(1), shape, body });
            if let Some(at) = expire_at {
                new.expiry().write(at);
            }
            new.key_start().as_ptr().copy_from_nonoverlapping(key.as_ptr(), key.len());
        }
        new
    }

    #[inline]
    pub const fn key(&self) -> &[u8] {
        // SAFETY: `new` has written so many bytes there, and they never change.
        unsafe { NonNull::slice_from_raw_parts(self.key_start(), self.header().shape as usize / 2).as_ref() }
    }

    #[inline]
    pub const fn expire_at(&self) -> Option<ExpireAt> {
        // SAFETY: the allocation contains an expiry in that case.
        if self.has_expiry() { Some(unsafe { self.expiry().read() }) } else { None }
    }

    /// Replaces the expiry. Panics if there is none, because that needs another allocation.
    #[inline]
    pub fn replace_expiry(&mut self, at: ExpireAt) {
        assert!(self.has_expiry(), "there is an expiry to replace");
        self.unshare();
        // SAFETY: it is there, and this is the only handle.
        unsafe { self.expiry().write(at) };
    }

    #[inline]
    pub const fn body(&self) -> &RecordBody {
        &self.header().body
    }

    /// If the allocation is shared, it is copied first.
    #[inline]
    pub fn body_mut(&mut self) -> &mut RecordBody {
        self.unshare();
        // SAFETY: this is the only handle, and no other can be cloned from it while the result borrows it.
        unsafe { &mut (*self.0.as_ptr()).body }
    }

    /// Whether this is the only handle. If so, all uses of former ones happened before.
    #[inline]
    pub fn is_unique(&self) -> bool {
        self.header().count.load(Ordering::Acquire) == 1
    }

    /// The size of the allocation.
    #[inline]
    pub const fn bytes(&self) -> usize {
        bytes(self.header().shape)
    }

    /// The start of the allocation, which this does not read.
    #[inline]
    pub const fn address(&self) -> *const u8 {
        self.0.as_ptr().cast()
    }

    #[inline]
    fn unshare(&mut self) {
        if !self.is_unique() {
            self.copy();
        }
    }

    #[inline(never)]
    fn copy(&mut self) {
        *self = Self::new(self.key(), self.expire_at(), self.body().clone());
    }

    #[inline]
    const fn header(&self) -> &Header {
        // SAFETY: the allocation lives as long as this handle.
        unsafe { self.0.as_ref() }
    }

    #[inline]
    const fn has_expiry(&self) -> bool {
        self.header().shape % 2 == 1
    }

    #[inline]
    const fn expiry(&self) -> NonNull<NonZeroU64> {
        // SAFETY: the end of the header is within the allocation, or at its end. It is aligned, because the header has a `u64`.
        unsafe { self.0.add(1).cast() }
    }

    #[inline]
    const fn key_start(&self) -> NonNull<u8> {
        // SAFETY: the end of the expiry is within the allocation, or at its end.
        unsafe { self.expiry().add(self.has_expiry() as usize).cast() }
    }
}

#[inline]
const fn bytes(shape: u32) -> usize {
    size_of::<Header>() + (shape as usize % 2) * EXPIRY_BYTES + shape as usize / 2
}

#[inline]
fn layout(shape: u32) -> Layout {
    Layout::from_size_align(bytes(shape), align_of::<Header>()).expect("a record is small")
}

impl Clone for SharedBody {
    #[inline]
    fn clone(&self) -> Self {
        // The existing handle keeps the allocation alive, so nothing needs to be ordered.
        if self.header().count.fetch_add(1, Ordering::Relaxed) > COUNT_MAX {
            std::process::abort();
        }
        Self(self.0)
    }
}

impl Drop for SharedBody {
    #[inline]
    fn drop(&mut self) {
        if self.header().count.fetch_sub(1, Ordering::AcqRel) != 1 {
            return;
        }
        let layout = layout(self.header().shape);
        // SAFETY: this was the last handle, all uses of the others happened before, and the layout is that of `new`.
        unsafe {
            self.0.drop_in_place();
            alloc::dealloc(self.0.as_ptr().cast(), layout);
        }
    }
}

impl std::fmt::Debug for SharedBody {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (self.key().escape_ascii().to_string(), self.expire_at(), self.body()).fmt(f)
    }
}
