//! The last resort of a cache that stays short of memory below its limit, and so refuses writes without evicting anything: it lowers that
//! limit until it is no longer short, and raises it again as memory becomes free (docs/internals/containers.md).
//!
//! A shortage does not count while a frozen copy exists or a snapshot arrives. It will end by itself, and evicting for
//! it could empty the cache. The limit never falls below half.

use std::time::Duration;

use crate::net::Moment;
use crate::protocol::reports::memory::MemoryPlan;

/// How long a shortage must last for each step down, and the time between two steps up.
const STEP_INTERVAL: Duration = Duration::from_millis(2500);
/// A step down frees at least 1/N of the data. Less would leave only holes, which the defragmenter tolerates.
const STEP_ONE_IN: u64 = 8;
/// While the used memory falls by this much in an interval, the last step is still taking effect.
const PROGRESS_BYTES: u64 = 1 << 20;

/// A cache's memory at one tick.
#[derive(Clone, Copy, Debug)]
pub struct CacheMemory {
    pub plan: MemoryPlan,
    /// The limit before any lowering.
    pub limit_bytes: u64,
    pub data_bytes: u64,
    /// What the gauge shows.
    pub used_bytes: u64,
    /// Whether a frozen copy or an arriving snapshot explains a shortage.
    pub is_transient: bool,
}

#[derive(Debug, Default)]
pub struct LoweredLimit {
    bytes: Option<u64>,
    /// When the present interval of a shortage began, and the used memory then.
    shortage: Option<(Moment, u64)>,
    changed_at: Moment,
}

impl LoweredLimit {
    pub const fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// `cache` is `None` on a node to which this rule does not apply.
    pub fn tick(&mut self, cache: Option<CacheMemory>, now: Moment) {
        let Some(CacheMemory { plan, limit_bytes, data_bytes, used_bytes, is_transient }) = cache else {
            *self = Self::default();
            return;
        };
        let is_short = used_bytes > plan.tight_bytes() && !is_transient;
        self.shortage = is_short.then(|| self.shortage.unwrap_or((now, used_bytes)));
        if let Some((_, used_before)) = self.shortage.take_if(|(since, _)| now.since(*since) >= STEP_INTERVAL) {
            let is_evicting = |bytes: u64| data_bytes > bytes + bytes / STEP_ONE_IN / 2;
            if self.bytes.is_some_and(|bytes| is_evicting(bytes) || used_bytes + PROGRESS_BYTES <= used_before) {
                return;
            }
            let step_bytes = (used_bytes - plan.reclaiming_bytes()).max(data_bytes / STEP_ONE_IN);
            let least_bytes = limit_bytes.min(plan.limit_bytes_max()).div_ceil(2);
            let present_bytes = self.bytes.unwrap_or(limit_bytes).min(data_bytes);
            self.bytes = Some(present_bytes.saturating_sub(step_bytes).max(least_bytes));
            self.changed_at = now;
        } else if let Some(bytes) = &mut self.bytes
            && let Some(free_bytes) = plan.reclaiming_bytes().checked_sub(used_bytes)
            && now.since(self.changed_at) >= STEP_INTERVAL
        {
            *bytes = (data_bytes + free_bytes).max(*bytes);
            self.changed_at = now;
        }
        self.bytes.take_if(|bytes| *bytes >= limit_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::memory::{CgroupShare, OwnLimits};

    #[test]
    fn a_cache_that_stays_short_gives_up_at_most_half_of_its_limit_until_memory_returns() {
        let plan = OwnLimits::new(0, Some(CgroupShare::new(256 << 20, 1))).plan(0).unwrap();
        let mut lowered = LoweredLimit::default();
        let mut now = Moment::default();
        let mut mib_after = |seconds, data_mib: u64, used_mib: u64, is_transient| {
            let [limit_bytes, data_bytes, used_bytes] = [96, data_mib, used_mib].map(|mib| mib << 20);
            for _ in 0..10 * seconds {
                now = now + Duration::from_millis(100);
                lowered.tick(Some(CacheMemory { plan, limit_bytes, data_bytes, used_bytes, is_transient }), now);
            }
            lowered.bytes().map(|bytes| bytes >> 20)
        };
        assert_eq!(mib_after(60, 90, 200, false), None, "it is not short");
        assert_eq!(mib_after(60, 90, 210, true), None, "a frozen copy will end");
        assert_eq!(mib_after(2, 90, 210, false), None);
        assert_eq!(mib_after(1, 90, 210, false), Some(68));
        assert_eq!(mib_after(60, 90, 210, false), Some(68), "eviction has not reached that yet");
        for used_mib in [209, 208, 207] {
            assert_eq!(mib_after(2, 68, used_mib, false), Some(68), "memory is being freed");
        }
        assert_eq!(mib_after(60, 68, 195, false), Some(68), "nothing is free");
        assert_eq!(mib_after(60, 68, 210, false), Some(48));
        assert_eq!(mib_after(3, 48, 178, false), Some(58));
        assert_eq!(mib_after(3, 58, 100, false), None);
    }
}
