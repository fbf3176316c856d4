//! The memory that a process uses right now (docs/internals/containers.md): the last reading of its resident memory, plus what it has
//! allocated since. A reading takes a system call, so it is always a little old. The allocator's count is never late.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU32};

use super::usage::resident_and_anonymous_bytes;
use super::{Allocator, kernel_memory};

/// Takes a reading of all that the kernel holds against the process: its anonymous memory, and its [`kernel_memory`].
pub fn read_process_bytes() -> u64 {
    resident_and_anonymous_bytes().1 + kernel_memory::bytes()
}

/// The same, but if that exceeds `bytes_max`, the allocator first returns its free pages. It would otherwise keep them for ten seconds, in
/// which a process can free many times its container.
pub fn read_purging_above(bytes_max: u64) -> u64 {
    let bytes = read_process_bytes();
    if bytes <= bytes_max {
        return bytes;
    }
    Allocator::purge();
    read_process_bytes()
}

/// Ties a reading to the allocator's count at that time. The default follows no allocations, so that tests and the simulation can supply
/// the whole value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Anchor {
    net_bytes: i64,
    parts: u32,
}

impl Anchor {
    /// The anchor for a reading that is taken now, and that covers one of so many equal parts of the process.
    pub fn now(parts: u32) -> Self {
        Self { net_bytes: Allocator::process_net_bytes(), parts }
    }
}

#[derive(Debug, Default)]
pub struct Gauge {
    /// The last reading, less the allocator's count at that time.
    base_bytes: AtomicI64,
    parts: AtomicU32,
}

impl Gauge {
    pub fn record(&self, resident_bytes: u64, Anchor { net_bytes, parts }: Anchor) {
        self.parts.store(parts, Relaxed);
        self.base_bytes.store(resident_bytes.cast_signed() - part_of(net_bytes, parts), Relaxed);
    }

    #[inline]
    pub fn used_bytes(&self) -> u64 {
        let net_bytes = part_of(Allocator::process_net_bytes(), self.parts.load(Relaxed));
        u64::try_from(self.base_bytes.load(Relaxed) + net_bytes).unwrap_or(0)
    }
}

#[inline]
fn part_of(bytes: i64, parts: u32) -> i64 {
    bytes.checked_div(parts.into()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocation_counts_before_the_next_reading() {
        // The pages are never touched. The size only has to dwarf what other tests allocate meanwhile.
        const BYTES: u64 = 2 << 30;
        let [live, supplied] = [Anchor::now(1), Anchor::default()].map(|anchor| {
            let gauge = Gauge::default();
            gauge.record(BYTES, anchor);
            gauge
        });
        let _held = std::hint::black_box(Vec::<u8>::with_capacity(BYTES as usize));
        assert!(live.used_bytes() > BYTES + BYTES / 2);
        assert_eq!(supplied.used_bytes(), BYTES);
    }
}
