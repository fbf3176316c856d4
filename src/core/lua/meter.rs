//! Metering: a run's budget of steps and memory, and the cost of each operation.
//!
//! All replicas must stop a script at the same point. So prices and sizes are constants, never `size_of` or a capacity, and changing one
//! requires a new feature level.

use std::cell::Cell;

use super::{LuaResult, Raised};
use crate::memory_hook;

/// Costs in steps. An instruction costs 1, and no step should take more than 20 ns, which `benches/micro/lua/mod.rs` measures.
pub mod price {
    pub const CALL: usize = 2;
    /// Added to `CALL` for a call from native code: `pcall`, a metamethod, or a sort comparator.
    pub const NESTED_CALL: usize = 3;
    pub const ALLOCATION: usize = 4;
    pub const NEW_KEY: usize = 2;
    pub const ERROR: usize = 40;
    pub const RESUME: usize = 8;
    /// `^`, `math.sin` and the like.
    pub const TRANSCENDENTAL: usize = 8;
    /// Some CPUs multiply and divide numbers below 1e-308 in microcode.
    pub const SUBNORMAL: usize = 6;
    pub const CACHE_MISS: usize = 8;
    pub const COMPILATION: usize = 200;
    pub const COMPILED_BYTE: usize = 6;

    /// For bytes that are copied, compared or searched in bulk.
    pub const BULK_BYTES_PER_STEP: usize = 64;
    /// For new memory, which must be obtained from the system and returned to it.
    pub const NEW_BYTES_PER_STEP: usize = 16;
    /// For bytes that are examined one by one.
    pub const SCANNED_BYTES_PER_STEP: usize = 8;
    /// For values that are moved or skipped.
    pub const VALUES_PER_STEP: usize = 4;
}

/// The accounted size of each kind of object, in bytes. The process may use more, because arenas grow by doubling.
pub mod size {
    pub const VALUE: usize = 16;
    pub const TABLE: usize = 64;
    pub const TABLE_NODE: usize = 40;
    pub const FUNCTION: usize = 32;
    pub const UPVALUE: usize = 24;
    pub const CAPTURE: usize = 4;
    pub const FRAME: usize = 48;
    pub const THREAD: usize = 320;
    pub const REGION: usize = 32;
    pub const SEARCH: usize = 3 * VALUE;
    /// What remains of a freed page.
    pub const PAGE: usize = 32;
}

/// Arena offsets have 32 bits.
const MEMORY_BYTES_MAX: usize = 1 << 31;
/// A run that uses at most this much memory is assumed to fit in the CPU caches.
const CACHED_BYTES_MAX: usize = 2 << 20;
const CACHE_BITS: u32 = 12;
/// A run that holds no more than this is not worth a collection.
const UNCOLLECTED_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug)]
pub struct LuaLimits {
    pub steps: u64,
    pub memory_bytes: usize,
}

/// Why a run was aborted. A script cannot catch this.
#[derive(Clone, Copy)]
pub enum RunEnd {
    Steps,
    Memory,
    Stopped,
}

/// A location in a run's memory, for the cache model.
#[derive(Clone, Copy)]
pub enum MemoryArea {
    Text(u32),
    Table(u32),
    Array(u32, usize),
    Nodes(u32, usize),
    Function(u32),
    Upvalue(u32),
    Thread(u32),
}

pub struct StepMeter {
    steps_given: i64,
    steps_left: Cell<i64>,
    /// This and the three sizes after it include the garbage that has been collected.
    memory_bytes: usize,
    memory_bytes_max: usize,
    collect_at_bytes: usize,
    /// Growth beyond this size starts the cache model, and calls the memory hook.
    noted_bytes: usize,
    collected_bytes: usize,
    /// What the last collection has left, if there is a collector.
    live_bytes: Option<usize>,
    end: Option<RunEnd>,
    /// The cache model: the most recently used areas. Empty while the run is small.
    recent: Vec<Cell<u32>>,
}

impl Default for StepMeter {
    fn default() -> Self {
        Self::new(LuaLimits { steps: u64::MAX, memory_bytes: usize::MAX })
    }
}

impl StepMeter {
    pub fn new(limits: LuaLimits) -> Self {
        let steps = i64::try_from(limits.steps).unwrap_or(i64::MAX);
        Self {
            steps_given: steps,
            steps_left: Cell::new(steps),
            memory_bytes: 0,
            memory_bytes_max: limits.memory_bytes.min(MEMORY_BYTES_MAX),
            collect_at_bytes: usize::MAX,
            noted_bytes: CACHED_BYTES_MAX,
            collected_bytes: 0,
            live_bytes: None,
            end: None,
            recent: Vec::new(),
        }
    }

    /// Starts with memory that is already in use.
    pub fn holding(self, bytes: usize) -> Self {
        Self { memory_bytes: bytes.min(self.memory_bytes_max), ..self }
    }

    /// Deducts steps for work that cannot fail. The next `charge` detects an exceeded budget.
    #[inline]
    pub fn spend(&self, steps: usize) {
        self.steps_left.set(self.steps_left.get() - steps as i64);
    }

    #[inline]
    pub fn charge(&self, steps: usize) -> LuaResult<()> {
        self.spend(steps);
        if self.steps_left.get() < 0 { Err(Raised) } else { Ok(()) }
    }

    /// Accounts for memory. Call this before allocating it.
    #[inline]
    pub fn allocate(&mut self, bytes: usize) -> LuaResult<()> {
        if bytes > self.memory_bytes_max - self.memory_bytes {
            return Err(self.finish(RunEnd::Memory));
        }
        self.memory_bytes += bytes;
        if self.memory_bytes > self.noted_bytes {
            self.note_large(bytes);
        }
        self.charge(1 + bytes / price::NEW_BYTES_PER_STEP)
    }

    #[cold]
    fn note_large(&mut self, added_bytes: usize) {
        self.recent.resize(1 << CACHE_BITS, Cell::new(0));
        self.noted_bytes = self.memory_bytes + memory_hook::STEP_BYTES;
        // Memory that the run cannot pay for is never allocated.
        if self.steps_left.get() > (added_bytes / price::NEW_BYTES_PER_STEP) as i64 {
            memory_hook::announce(added_bytes.max(memory_hook::STEP_BYTES));
        }
    }

    pub const fn held_bytes(&self) -> usize {
        self.memory_bytes.saturating_sub(self.collected_bytes)
    }

    /// Sets the limit on the held bytes. A run that is above it fails at its next allocation.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.memory_bytes_max = bytes.saturating_add(self.collected_bytes).min(MEMORY_BYTES_MAX).max(self.memory_bytes);
        self.plan_collection();
    }

    #[inline]
    pub const fn is_collection_due(&self) -> bool {
        self.memory_bytes >= self.collect_at_bytes
    }

    /// Takes all that is held now to be alive.
    pub fn schedule_collection(&mut self) {
        self.live_bytes = Some(self.held_bytes());
        self.plan_collection();
    }

    /// A collection is due when the held bytes have doubled. Near the limit it comes sooner, but never so soon that the allocations in
    /// between do not pay for it.
    fn plan_collection(&mut self) {
        let Some(live_bytes) = self.live_bytes else { return };
        let free_bytes = self.memory_bytes_max.saturating_sub(self.collected_bytes + live_bytes);
        let growth_bytes = (free_bytes / 2).clamp(live_bytes / 4, live_bytes);
        self.collect_at_bytes = self.collected_bytes + (live_bytes + growth_bytes).max(UNCOLLECTED_BYTES_MAX);
    }

    #[cfg(test)]
    pub const fn collect_always(&mut self) {
        self.collect_at_bytes = 0;
    }

    pub fn note_collected(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.held_bytes(), "only counted memory is freed");
        self.collected_bytes += bytes;
        self.memory_bytes_max = (self.memory_bytes_max + bytes).min(MEMORY_BYTES_MAX);
        if self.live_bytes.is_some() {
            self.schedule_collection();
        }
    }

    pub fn release(&mut self, bytes: usize) {
        self.memory_bytes = self.memory_bytes.saturating_sub(bytes);
    }

    /// Charges a large run for cache misses, because one instruction that waits for memory takes as long as fifty that do not.
    #[inline]
    pub fn touch(&self, area: MemoryArea) {
        if self.recent.is_empty() {
            return;
        }
        let (kind, object, part) = match area {
            MemoryArea::Text(start) => (1, start / 256, 0),
            MemoryArea::Table(id) => (2, id / 4, 0),
            MemoryArea::Array(id, index) => (3, id, index / 16),
            MemoryArea::Nodes(id, index) => (4, id, index / 4),
            MemoryArea::Function(id) => (5, id / 4, 0),
            MemoryArea::Upvalue(id) => (6, id / 8, 0),
            MemoryArea::Thread(id) => (7, id, 0),
        };
        let mixed = ((part as u64) << 32 | u64::from(object) << 3 | kind).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let tag = (mixed >> 24) as u32;
        if self.recent[(mixed >> (64 - CACHE_BITS)) as usize].replace(tag) != tag {
            self.spend(price::CACHE_MISS);
        }
    }

    #[cold]
    pub fn finish(&mut self, end: RunEnd) -> Raised {
        self.end.get_or_insert(end);
        Raised
    }

    pub fn end(&self) -> Option<RunEnd> {
        self.end.or((self.steps_left.get() < 0).then_some(RunEnd::Steps))
    }

    /// Fails if the run has been aborted. Code that catches errors must check this first.
    pub fn check(&self) -> LuaResult<()> {
        self.end().map_or(Ok(()), |_| Err(Raised))
    }

    pub fn steps_left(&self) -> u64 {
        self.steps_left.get().max(0) as u64
    }

    pub fn steps_taken(&self) -> u64 {
        self.steps_given.abs_diff(self.steps_left.get())
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_announced_only_if_the_run_can_pay_for_it() {
        const BYTES: usize = 100 << 20;
        thread_local!(static ANNOUNCED: Cell<usize> = const { Cell::new(0) });
        let price = 1 + (BYTES / price::NEW_BYTES_PER_STEP) as u64;
        memory_hook::set(Some(|bytes| ANNOUNCED.set(bytes)));
        let outcomes = [price - 1, price].map(|steps| {
            let mut meter = StepMeter::new(LuaLimits { steps, memory_bytes: usize::MAX });
            (meter.allocate(BYTES).is_ok(), ANNOUNCED.take())
        });
        memory_hook::set(None);
        assert_eq!(outcomes, [(false, 0), (true, BYTES)]);
    }
}
