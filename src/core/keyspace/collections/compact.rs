//! A handle of 10 bytes to either a small box of bytes or a shared value. An enum of a `Box<[u8]>` and an `Arc` would take 16, and leave a
//! [`Value`](crate::keyspace::value::Value) no space for its tag.

use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use triomphe::Arc;

/// The length that stands for an `Arc`.
const SHARED: u16 = u16::MAX;

/// A `Box<[u8]>` of less than 64 KiB, or a copy-on-write `Arc<T>`.
///
/// Invariant: if `len` is [`SHARED`], `start` came from `Arc::into_raw`, and this value owns one count of that `Arc`. Otherwise `start`
/// and `len` describe a box that this value owns exclusively.
#[repr(C, packed)]
pub struct Compact<T> {
    start: NonNull<u8>,
    len: u16,
    owns: PhantomData<Arc<T>>,
}

// SAFETY: it owns a box of bytes or an `Arc<T>`, and these are the bounds of the latter.
unsafe impl<T: Send + Sync> Send for Compact<T> {}
// SAFETY: likewise. Nothing changes through a shared reference, except the atomic count of the `Arc`.
unsafe impl<T: Send + Sync> Sync for Compact<T> {}

impl<T> Compact<T> {
    #[inline]
    pub fn of_bytes(bytes: Box<[u8]>) -> Self {
        let len = u16::try_from(bytes.len()).ok().filter(|len| *len != SHARED).expect("the box is small");
        Self { start: NonNull::from(Box::leak(bytes)).cast(), len, owns: PhantomData }
    }

    pub fn of_shared(value: T) -> Self {
        let start = NonNull::new(Arc::into_raw(Arc::new(value)).cast_mut()).expect("an allocation is not null");
        Self { start: start.cast(), len: SHARED, owns: PhantomData }
    }

    #[inline]
    pub const fn bytes(&self) -> Option<&[u8]> {
        // SAFETY: the box lives as long as `self`.
        if self.len == SHARED { None } else { Some(unsafe { self.boxed().as_ref() }) }
    }

    #[inline]
    pub const fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        // SAFETY: the box lives as long as `self`, which is its only owner.
        if self.len == SHARED { None } else { Some(unsafe { self.boxed().as_mut() }) }
    }

    #[inline]
    pub const fn shared(&self) -> Option<&T> {
        // SAFETY: the count that `self` owns keeps the value alive, and no other owner changes it while it is shared.
        if self.len == SHARED { Some(unsafe { self.start.cast().as_ref() }) } else { None }
    }

    /// The value, unless another handle shares it.
    #[inline]
    pub fn unshared(&mut self) -> Option<&mut T> {
        // SAFETY: no other handle exists, and none can be cloned from `self` while the result borrows it.
        self.arc()?.is_unique().then(|| unsafe { self.start.cast().as_mut() })
    }

    /// The value, which is copied first if another handle shares it.
    #[inline]
    pub fn make_mut(&mut self) -> Option<&mut T>
    where
        T: Clone,
    {
        if !self.arc()?.is_unique() {
            *self = Self::of_shared(self.shared()?.clone());
        }
        self.unshared()
    }

    const fn boxed(&self) -> NonNull<[u8]> {
        NonNull::slice_from_raw_parts(self.start, self.len as usize)
    }

    /// The `Arc` whose count `self` owns.
    #[inline]
    fn arc(&self) -> Option<ManuallyDrop<Arc<T>>> {
        // SAFETY: the pointer came from `Arc::into_raw`, and the result does not release the count.
        (self.len == SHARED).then(|| ManuallyDrop::new(unsafe { Arc::from_raw(self.start.as_ptr().cast::<T>()) }))
    }
}

impl<T> Default for Compact<T> {
    /// An empty box, which allocates nothing.
    fn default() -> Self {
        Self::of_bytes(Box::default())
    }
}

impl<T> Clone for Compact<T> {
    fn clone(&self) -> Self {
        let Some(arc) = self.arc() else { return Self::of_bytes(self.bytes().unwrap_or_default().into()) };
        // The copy owns this new count.
        std::mem::forget(Arc::clone(&arc));
        Self { start: self.start, len: SHARED, owns: PhantomData }
    }
}

impl<T> Drop for Compact<T> {
    #[inline]
    fn drop(&mut self) {
        match self.arc() {
            Some(arc) => drop(ManuallyDrop::into_inner(arc)),
            // SAFETY: this is the box that `of_bytes` leaked, and nothing borrows from it any more.
            None => drop(unsafe { Box::from_raw(self.boxed().as_ptr()) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn handles_behave_like_the_values_that_they_stand_for() {
        // Its count shows whether each value is dropped exactly once.
        let alive = std::sync::Arc::new(());
        let mut random = Random::new(1);
        let mut handles: [Compact<(u8, std::sync::Arc<()>)>; 4] = Default::default();
        let mut models: [Result<Vec<u8>, u8>; 4] = std::array::from_fn(|_| Ok(Vec::new()));
        for _ in 0..10_000 {
            let [at, other] = [(); 2].map(|()| random.below(handles.len()));
            let byte = random.next() as u8;
            match random.below(4) {
                0 => {
                    handles[at] = Compact::of_bytes(vec![byte; byte.into()].into());
                    models[at] = Ok(vec![byte; byte.into()]);
                }
                1 => {
                    handles[at] = Compact::of_shared((byte, std::sync::Arc::clone(&alive)));
                    models[at] = Err(byte);
                }
                2 => {
                    handles[at] = handles[other].clone();
                    models[at] = models[other].clone();
                }
                _ => match &mut models[at] {
                    Ok(bytes) => {
                        bytes.fill(byte);
                        handles[at].bytes_mut().unwrap().fill(byte);
                    }
                    Err(value) => {
                        *value = byte;
                        handles[at].make_mut().unwrap().0 = byte;
                    }
                },
            }
            for (handle, model) in handles.iter().zip(&models) {
                assert_eq!(handle.bytes(), model.as_deref().ok());
                assert_eq!(handle.shared().map(|value| value.0), model.as_ref().err().copied());
            }
        }
        drop(handles);
        assert_eq!(std::sync::Arc::strong_count(&alive), 1);
    }
}
