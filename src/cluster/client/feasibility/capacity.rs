//! Decides whether data fits a node. Callers only add up sizes, and turn the verdict into a refusal or a warning.

use crate::protocol::reports::memory::{CgroupShare, OwnLimits, lower_limit};
use crate::topology::config::MemoryConfig;

/// A full node is slightly above its limit. Its data can still be restored if the excess is at most the limit divided by this.
const OVERSHOOT_DIVISOR: u64 = 16;

/// What bounds a node's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// `disk` in `[memory]`.
    Disk,
    /// `limit` in `[memory]`.
    FileLimit,
    /// `--max-memory`.
    MaxMemory,
    /// The limit that it derives from its container.
    Derived,
    /// The size at which its container or machine is short of memory. Keys are evicted only after they are loaded, so this bound holds under any policy.
    Container,
}

/// How a node gets to a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// An edit. If the node gains no data, its limit is lowered.
    Edit { gains_data: bool },
    /// A restore to empty nodes. Data that was on disk may be many times too large for memory.
    Restore { was_on_disk: bool },
    /// A recovery beside healthy shards.
    Recovery,
    /// Keys that are put back into a live cluster.
    PutBack,
}

/// A bound that a size exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow {
    pub bound: Bound,
    pub limit_bytes: u64,
    /// Whether it deserves only a warning.
    pub is_tolerated: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct NodeCapacity {
    own: OwnLimits,
    config: MemoryConfig,
}

impl NodeCapacity {
    pub const fn new(own: OwnLimits, config: MemoryConfig) -> Self {
        Self { own, config }
    }

    /// For a node of which only the effective limit is known.
    pub fn of_limit(limit_bytes: u64) -> Self {
        Self::new(OwnLimits::default(), MemoryConfig { limit_bytes, ..MemoryConfig::default() })
    }

    /// The size at which it refuses writes or evicts keys, or zero for no limit.
    pub fn limit_bytes(&self) -> u64 {
        self.own.data_limit_bytes(self.config)
    }

    pub const fn evicts(&self) -> bool {
        self.config.policy.evicts()
    }

    /// `None` if this much data fits.
    pub fn overflow(&self, bytes: u64, arrival: Arrival) -> Option<Overflow> {
        let is_restored = matches!(arrival, Arrival::Restore { .. } | Arrival::Recovery);
        let beyond = |(bound, limit_bytes): (Bound, u64), is_tolerated: bool| {
            let is_slight = bytes.saturating_sub(limit_bytes) <= limit_bytes / OVERSHOOT_DIVISOR;
            let is_tolerated = is_tolerated || is_restored && is_slight && bound != Bound::Container;
            (limit_bytes > 0 && bytes > limit_bytes).then_some(Overflow { bound, limit_bytes, is_tolerated })
        };
        let policy = self.config.policy;
        let (hard_bound, is_tolerated) = match arrival {
            // A volatile policy, or one for some databases, may find nothing to evict among the keys that arrive.
            Arrival::Edit { gains_data: true } if !self.config.evicts_all_keys() => {
                (self.container_below_limit(), false)
            }
            Arrival::Edit { .. } => (None, policy.evicts()),
            // An edit can raise `limit`, so it does not stop a restore.
            Arrival::Restore { was_on_disk: false } if !self.config.has_disk() => (self.bound_beyond_file(), true),
            Arrival::Restore { .. } | Arrival::PutBack => (None, false),
            Arrival::Recovery => (self.container(), self.config.evicts_all_keys()),
        };
        let refusal = hard_bound.and_then(|bound| beyond(bound, false)).filter(|overflow| !overflow.is_tolerated);
        refusal.or_else(|| beyond(self.effective_bound(), is_tolerated))
    }

    fn effective_bound(&self) -> (Bound, u64) {
        let bytes = self.limit_bytes();
        let bound = match () {
            () if self.config.has_disk() => Bound::Disk,
            () if bytes == self.own.set_bytes => Bound::MaxMemory,
            () if bytes == self.config.limit_bytes => Bound::FileLimit,
            () => Bound::Derived,
        };
        (bound, bytes)
    }

    /// A higher `limit` in the file lifts the derived limit, but not the container's.
    fn bound_beyond_file(&self) -> Option<(Bound, u64)> {
        match self.own.deciding_share(0).map(CgroupShare::limit_bytes) {
            Some(derived) if self.config.limit_bytes > derived => self.container(),
            Some(derived) => Some((Bound::Derived, derived)),
            None => Some((Bound::MaxMemory, self.own.set_bytes)),
        }
    }

    fn container(&self) -> Option<(Bound, u64)> {
        Some((Bound::Container, self.footprint_max()?))
    }

    fn container_below_limit(&self) -> Option<(Bound, u64)> {
        self.container().filter(|(_, bytes)| lower_limit(*bytes, self.limit_bytes()) != self.limit_bytes())
    }

    /// The footprint with which the node is certain to be short of memory. `None` if that is unknown, or data goes to disk.
    pub fn footprint_max(&self) -> Option<u64> {
        let plan = self.own.plan(self.config.limit_bytes)?;
        (!self.config.has_disk()).then(|| plan.tight_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::EvictionPolicy::{AllkeysLru, Noeviction, VolatileLru};

    #[test]
    fn every_arrival_meets_every_bound_under_every_kind_of_policy() {
        let arrivals = [
            Arrival::Edit { gains_data: true },
            Arrival::Edit { gains_data: false },
            Arrival::Restore { was_on_disk: false },
            Arrival::Restore { was_on_disk: true },
            Arrival::Recovery,
            Arrival::PutBack,
        ];
        // In MiB: --max-memory, `limit`, `disk` and the size. The derived limit is 480. The container is short at 828 with that, and
        // at 928 with any higher `limit` here.
        // A question mark stands for a warning.
        for (policy, sizes, expected) in [
            (Noeviction, [0, 0, 0, 480], "- - - - - -"),
            (Noeviction, [0, 700, 0, 700], "- - - - - -"),
            (Noeviction, [100, 100, 4000, 4000], "- - - - - -"),
            (Noeviction, [0, 0, 0, 481], "Derived Derived Derived? Derived? Derived? Derived"),
            (Noeviction, [600, 0, 0, 637], "MaxMemory MaxMemory MaxMemory? MaxMemory? MaxMemory? MaxMemory"),
            (Noeviction, [0, 100, 4000, 4001], "Disk Disk Disk? Disk? Disk? Disk"),
            (Noeviction, [0, 0, 0, 511], "Derived Derived Derived Derived Derived Derived"),
            (VolatileLru, [0, 0, 0, 511], "Derived Derived? Derived Derived Derived Derived"),
            (AllkeysLru, [0, 0, 0, 511], "Derived? Derived? Derived Derived Derived? Derived"),
            (Noeviction, [0, 700, 0, 744], "FileLimit FileLimit FileLimit? FileLimit FileLimit FileLimit"),
            (VolatileLru, [0, 100, 0, 511], "FileLimit FileLimit? Derived FileLimit FileLimit FileLimit"),
            (AllkeysLru, [0, 700, 0, 928], "FileLimit? FileLimit? FileLimit? FileLimit FileLimit? FileLimit"),
            (Noeviction, [600, 700, 0, 638], "MaxMemory MaxMemory MaxMemory MaxMemory MaxMemory MaxMemory"),
            (VolatileLru, [600, 0, 0, 638], "MaxMemory MaxMemory? MaxMemory MaxMemory MaxMemory MaxMemory"),
            (AllkeysLru, [600, 0, 0, 638], "MaxMemory? MaxMemory? MaxMemory MaxMemory MaxMemory? MaxMemory"),
            (Noeviction, [0, 4000, 0, 929], "Container - Container - Container -"),
            (VolatileLru, [0, 700, 0, 929], "FileLimit FileLimit? Container FileLimit Container FileLimit"),
            (AllkeysLru, [0, 700, 0, 929], "FileLimit? FileLimit? Container FileLimit Container FileLimit"),
            (Noeviction, [0, 100, 4000, 4251], "Disk Disk Disk Disk Disk Disk"),
            (VolatileLru, [0, 100, 4000, 4251], "Disk Disk? Disk Disk Disk Disk"),
            (AllkeysLru, [0, 100, 4000, 4251], "Disk? Disk? Disk Disk Disk? Disk"),
        ] {
            let [set_bytes, limit_bytes, disk_bytes, bytes] = sizes.map(|size: u64| size << 20);
            let own = OwnLimits::new(set_bytes, Some(CgroupShare::new(2048 << 20, 2)));
            let capacity =
                NodeCapacity::new(own, MemoryConfig { policy, limit_bytes, disk_bytes, ..MemoryConfig::default() });
            let text = |it: Overflow| format!("{:?}{}", it.bound, if it.is_tolerated { "?" } else { "" });
            let verdicts = arrivals.map(|arrival| capacity.overflow(bytes, arrival).map_or("-".to_owned(), text));
            assert_eq!(verdicts.join(" "), expected, "{policy:?} {sizes:?}");
        }
        assert!(arrivals.iter().all(|arrival| NodeCapacity::of_limit(0).overflow(u64::MAX, *arrival).is_none()));
    }
}
