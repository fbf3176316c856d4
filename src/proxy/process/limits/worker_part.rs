//! A limit that the workers of a proxy share. One worker may use all of it, so more CPUs lower no limit.
//!
//! A worker may always use an equal part, whatever the others hold. So none starves, and the total stays below twice the limit.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The other workers learn of changes in steps of this size.
const STEP_BYTES: usize = 16 << 10;

/// What one worker holds of a total.
#[derive(Debug)]
pub struct WorkerPart {
    total_bytes: Arc<AtomicUsize>,
    published_bytes: usize,
    workers: usize,
}

impl WorkerPart {
    pub fn new(total_bytes: Arc<AtomicUsize>, workers: usize) -> Self {
        Self { total_bytes, published_bytes: 0, workers: workers.max(1) }
    }

    pub fn set(&mut self, bytes: usize) {
        let bytes = bytes / STEP_BYTES * STEP_BYTES;
        if bytes != self.published_bytes {
            // The change may be negative, in two's complement.
            self.total_bytes.fetch_add(bytes.wrapping_sub(self.published_bytes), Relaxed);
            self.published_bytes = bytes;
        }
    }

    /// What this worker may hold, if all together may hold `limit_bytes`.
    pub fn bytes_max(&self, limit_bytes: usize) -> usize {
        let others_bytes = self.total_bytes.load(Relaxed) - self.published_bytes;
        limit_bytes.saturating_sub(others_bytes).max(limit_bytes / self.workers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_gets_what_the_others_leave_and_at_least_an_equal_part() {
        let total = Arc::default();
        let [mut first, mut second] = [(); 2].map(|()| WorkerPart::new(Arc::clone(&total), 64));
        let mib_of = |part: &WorkerPart| part.bytes_max(64 << 20) >> 20;
        first.set(64 << 20);
        assert_eq!([&first, &second].map(mib_of), [64, 1]);
        second.set(1 << 20);
        assert_eq!([&first, &second].map(mib_of), [63, 1]);
        first.set(0);
        assert_eq!(mib_of(&second), 64);
    }
}
