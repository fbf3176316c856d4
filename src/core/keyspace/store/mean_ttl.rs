//! The `avg_ttl` of `INFO keyspace`, from a sample as in Redis. It depends on which keys are resident, so apply must
//! not use it.

use super::Store;
use super::full_key::FullKey;
use crate::protocol::reports::key_counts::KeyCounts;
use crate::topology::{Database, LogTime, Slot};

const SLOTS_SAMPLED: usize = 64;
const KEYS_SAMPLED: usize = 256;

impl Store {
    /// Estimates the mean time to live of a database's keys that have one.
    pub fn mean_ttl_ms(&self, database: Database, clock: LogTime) -> u64 {
        let expiring = self.keys_of(database).expiring;
        if expiring == 0 {
            return 0;
        }
        if database.is_whole() {
            let slot = FullKey::new(database, b"").slot();
            return self.sample_slot(slot, database, clock, KEYS_SAMPLED).map_or(0, |counts| counts.mean_ttl_ms);
        }
        let timers = &self.totals.timers;
        let sample = |step: usize| {
            let keys = (KEYS_SAMPLED * step).div_ceil(timers.len().max(1));
            let slots = timers.iter().skip(step / 2).step_by(step);
            slots.filter_map(|(_, slot)| self.sample_slot(*slot, database, clock, keys)).sum::<KeyCounts>()
        };
        let step = timers.len().div_ceil(SLOTS_SAMPLED).max(1);
        let counts = sample(step);
        // A few slots may hold most of the keys.
        let is_typical =
            (expiring / 2..=expiring * 2).contains(&(counts.expiring * step as u64)) && counts.expiring > 0;
        if is_typical { counts.mean_ttl_ms } else { sample(1).mean_ttl_ms }
    }

    fn sample_slot(&self, slot: Slot, database: Database, clock: LogTime, keys: usize) -> Option<KeyCounts> {
        let data = self.slot(slot)?;
        let table = data.table(database)?;
        let index = table.expiries();
        // Larger tables get their share of the whole sample.
        let share = table.sums().expiring * KEYS_SAMPLED as u64 / self.keys_of(database).expiring;
        let step = index.len().div_ceil(keys.max(share as usize)).max(1);
        let entries = (step / 2..index.len()).step_by(step).filter_map(|rank| index.nth(rank));
        let expiries = entries.filter_map(|(_, position)| table.records_at(*position).find_map(|it| it.expire_at()));
        let (count, sum) = expiries.fold((0, 0), |(count, sum), at| (count + 1, sum + u128::from(at.get())));
        // If all keys are on disk, only the earliest expiry is known.
        let mean = sum.checked_div(count).map_or(table.next_expiry()?.get(), |mean| mean as u64);
        Some(KeyCounts {
            all: 0,
            expiring: table.sums().expiring,
            mean_ttl_ms: mean.saturating_sub(data.now_ms(clock)),
        })
    }
}
