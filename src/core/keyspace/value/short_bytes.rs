//! Heap bytes with a 10-byte handle. A `Box<[u8]>` takes 16 bytes, which would leave a [`Value`](super::Value) no space for its tag.

use std::ops::Deref;
use std::ptr::NonNull;

/// A `Box<[u8]>` of less than 64 KiB.
///
/// Invariant: `start` and `len` describe a box that this value owns exclusively.
#[repr(C, packed)]
pub struct ShortBytes {
    len: u16,
    start: NonNull<u8>,
}

// SAFETY: it owns its bytes, as the box did.
unsafe impl Send for ShortBytes {}
// SAFETY: its bytes never change.
unsafe impl Sync for ShortBytes {}

impl ShortBytes {
    pub fn new(bytes: &[u8]) -> Self {
        let len = u16::try_from(bytes.len()).expect("longer strings are shared");
        Self { len, start: NonNull::from(Box::<[u8]>::leak(bytes.into())).cast() }
    }

    pub fn joined(first: &[u8], second: &[u8]) -> Self {
        let bytes = [first, second].concat().into_boxed_slice();
        let len = u16::try_from(bytes.len()).expect("longer strings are shared");
        Self { len, start: NonNull::from(Box::leak(bytes)).cast() }
    }

    const fn boxed(&self) -> NonNull<[u8]> {
        NonNull::slice_from_raw_parts(self.start, self.len as usize)
    }
}

impl Deref for ShortBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the box lives as long as `self`.
        unsafe { self.boxed().as_ref() }
    }
}

impl Drop for ShortBytes {
    fn drop(&mut self) {
        // SAFETY: this is the box that `new` leaked, and nothing borrows from it any more.
        drop(unsafe { Box::from_raw(self.boxed().as_ptr()) });
    }
}

impl Clone for ShortBytes {
    fn clone(&self) -> Self {
        Self::new(self)
    }
}

impl PartialEq for ShortBytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for ShortBytes {}

impl std::fmt::Debug for ShortBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        (**self).fmt(f)
    }
}
