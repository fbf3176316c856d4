//! When to retry the clients that are blocked in `XREADGROUP CLAIM`. A pending entry becomes idle without any log entry, so the leader
//! logs a wake-up then, as it does for a task that becomes due.

use crate::keyspace::Keyspace;
use crate::keyspace::commands::streams::next_claim_in_ms;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Collection, Stream};
use crate::topology::LogTime;

/// The limits of the time between two checks of a stream. Deliveries set no alarm, so the next check has to find them.
const CHECK_MS_MIN: u64 = 50;
const CHECK_MS_MAX: u64 = 1000;

impl Keyspace {
    pub fn has_claimers(&self) -> bool {
        self.blocking.waiting.has_claimers()
    }

    /// The keys on which clients wait to claim, with repetitions.
    pub fn claimed_keys(&self) -> impl Iterator<Item = FullKey<'_>> {
        let waiters = self.has_claimers().then(|| self.blocking.waiting.waiters()).into_iter().flatten();
        let claimers = waiters.filter(|waiter| waiter.claim_idle_ms.is_some());
        claimers.flat_map(|waiter| waiter.keys.iter().map(|key| FullKey::new(waiter.database, key)))
    }

    /// Zero if a client that waits on `key` can claim an entry now, else the time until the next check. `None` if none waits to claim.
    pub(in crate::keyspace) fn claim_in_ms(&self, key: FullKey<'_>, clock: LogTime) -> Option<u64> {
        let stream = self.live_resident(key, clock).and_then(|record| Stream::of(&record.value));
        let now_ms = self.time_of(Some(key), clock).date_ms();
        let each = self.blocking.waiting.claims_for(key).map(|(group, idle_ms)| {
            let due = stream.and_then(|stream| next_claim_in_ms(stream, stream.group(group)?, idle_ms, now_ms));
            due.unwrap_or(u64::MAX).min(idle_ms.clamp(CHECK_MS_MIN, CHECK_MS_MAX))
        });
        each.min()
    }
}
