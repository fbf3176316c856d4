//! The one way in which a process gives back memory that it keeps only for convenience (docs/internals/containers.md).

/// A cache or buffer whose loss costs time, but changes no result.
pub trait Reclaim {
    fn bytes(&self) -> usize;

    /// Frees memory until at most `bytes_max` are left.
    fn shrink(&mut self, bytes_max: usize);

    /// Shrinks it if it is larger than `bytes_max`.
    fn keep_within(&mut self, bytes_max: usize) {
        if bytes_max != usize::MAX && self.bytes() > bytes_max {
            self.shrink(bytes_max);
        }
    }
}
