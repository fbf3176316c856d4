//! The one account of the memory that is spoken for, but that the gauge may not show yet (docs/internals/containers.md).
//!
//! What is *free* for a purpose is a mark of the plan, less the gauge, less the holds of the purposes that [count against](counts_against) it.
//!
//! Invariant: each total is the sum of the holds that exist.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::gauge::{Anchor, Gauge};
use crate::protocol::reports::memory::MemoryPlan;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A long request and its copies.
    Request,
    /// A large value that is read from disk.
    Fetch,
    /// The operations and answers of a cross-shard transaction.
    Prepare,
    /// The copy of a shard's slots for a slow read over all keys, and what that read takes before the pool of forks counts it.
    Scan,
    /// A small claim of those four kinds that passes a large one.
    Passing,
    Snapshot,
    /// The part of a batch of slots that has not arrived.
    Slots,
    /// The growth of a search index. A build takes small steps, so it holds nothing.
    Index,
    /// What one request adds beyond its shard's share. It is taken from the limit on data.
    Grant,
}

impl Purpose {
    pub const ALL: [Self; 9] = [
        Self::Request,
        Self::Fetch,
        Self::Prepare,
        Self::Scan,
        Self::Passing,
        Self::Snapshot,
        Self::Slots,
        Self::Index,
        Self::Grant,
    ];

    pub fn name(self) -> String {
        format!("{self:?}").to_ascii_lowercase()
    }
}

/// Whether the holds of one purpose reduce what is free for another.
const fn counts_against(holder: Purpose, asker: Purpose) -> bool {
    use Purpose::{Fetch, Grant, Index, Passing, Prepare, Request, Scan, Slots, Snapshot};
    match (holder, asker) {
        (Request | Fetch | Prepare | Scan, Request | Fetch | Prepare | Scan | Passing) => true,
        // Permits are brief, and a stream of them could keep a repair out for good.
        (Request | Fetch | Prepare | Scan, Snapshot | Slots | Index) => false,
        // Permits have a floor, so a promise only slows long requests down.
        (Snapshot | Slots | Index, Request | Fetch | Prepare | Scan | Passing | Snapshot | Slots | Index) => true,
        // It could take what is reserved for the oldest claim.
        (Passing, Request | Fetch | Prepare | Scan | Passing | Snapshot | Slots | Index) => false,
        // The plan has room for all data within the limit.
        (Grant, Request | Fetch | Prepare | Scan | Passing | Snapshot | Slots | Index) => false,
        (Request | Fetch | Prepare | Scan | Passing | Snapshot | Slots | Index | Grant, Grant) => false,
    }
}

/// A level of used memory at which a node changes its behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    Reclaiming,
    Short,
    Critical,
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Ledger(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    gauge: Gauge,
    /// It is zero without a plan, and the marks then mean nothing.
    unit_bytes: AtomicU64,
    mark_bytes: [AtomicU64; 3],
    held_bytes: [AtomicU64; Purpose::ALL.len()],
}

/// Counts memory as spoken for, until it is dropped.
#[derive(Debug)]
pub struct Hold {
    ledger: Ledger,
    purpose: Purpose,
    bytes: u64,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let before = self.ledger.0.held_bytes[self.purpose as usize].fetch_sub(self.bytes, Relaxed);
        debug_assert!(before >= self.bytes, "only held bytes are returned");
    }
}

impl Ledger {
    pub fn follow(&self, plan: Option<MemoryPlan>) {
        let marks = plan.map_or([0; 3], |it| [it.reclaiming_bytes(), it.tight_bytes(), it.critical_bytes()]);
        self.0.mark_bytes.iter().zip(marks).for_each(|(mark, bytes)| mark.store(bytes, Relaxed));
        self.0.unit_bytes.store(plan.map_or(0, MemoryPlan::unit_bytes), Relaxed);
    }

    /// The unit of the plan, or zero without one.
    pub fn unit_bytes(&self) -> u64 {
        self.0.unit_bytes.load(Relaxed)
    }

    /// Records a reading of the used memory.
    pub fn record(&self, used_bytes: u64, anchor: Anchor) {
        self.0.gauge.record(used_bytes, anchor);
    }

    pub fn used_bytes(&self) -> u64 {
        self.0.gauge.used_bytes()
    }

    pub fn is_above(&self, mark: Mark) -> bool {
        self.unit_bytes() > 0 && self.used_bytes() > self.0.mark_bytes[mark as usize].load(Relaxed)
    }

    pub fn held_bytes(&self, purpose: Purpose) -> u64 {
        self.0.held_bytes[purpose as usize].load(Relaxed)
    }

    /// What all holds of a purpose may total. It is negative above the mark, and unlimited without a plan.
    pub fn room_bytes(&self, purpose: Purpose, mark: Mark) -> i64 {
        if self.unit_bytes() == 0 {
            return i64::MAX;
        }
        let others = Purpose::ALL.into_iter().filter(|other| *other != purpose && counts_against(*other, purpose));
        let taken_bytes = others.map(|other| self.held_bytes(other)).fold(self.used_bytes(), u64::saturating_add);
        self.0.mark_bytes[mark as usize].load(Relaxed).cast_signed().saturating_sub_unsigned(taken_bytes)
    }

    /// What a further hold may take.
    pub fn free_bytes(&self, purpose: Purpose, mark: Mark) -> i64 {
        self.room_bytes(purpose, mark).saturating_sub_unsigned(self.held_bytes(purpose))
    }

    /// Holds memory if `allows` accepts the purpose's present total. Otherwise returns that total.
    pub fn hold_if(&self, purpose: Purpose, bytes: u64, allows: impl Fn(u64) -> bool) -> Result<Hold, u64> {
        let add = |held: u64| held.checked_add(bytes).filter(|_| allows(held));
        self.0.held_bytes[purpose as usize].try_update(Relaxed, Relaxed, add)?;
        Ok(Hold { ledger: self.clone(), purpose, bytes })
    }

    /// Holds memory whatever is free. An absurd size, which only a faulty peer can announce, is cut so that the total cannot overflow.
    pub fn hold(&self, purpose: Purpose, bytes: u64) -> Hold {
        self.hold_if(purpose, bytes.min(1 << 50), |_| true).expect("nothing refuses it")
    }
}
