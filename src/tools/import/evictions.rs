//! Notices keys that the cluster evicts during an import. The cluster reports only their number, for all databases together, so every
//! eviction counts as a key that was left out, unless no target can lose keys.

use std::sync::{Mutex, Once};
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::connection::is_refusal;
use super::job::ImportJob;
use crate::net::lock;
use crate::net::resp_client::server_info::ServerInfo;
use crate::topology::TargetDatabase;

/// The file in the import's directory.
pub const EVICTIONS_FILE: &str = "evictions.json";
/// Keys are evicted just after the writes that need the space. This is the longest wait for that.
const EVICTION_DELAY_MAX: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Follows the cluster's eviction counter, across all runs of an import.
#[derive(Default)]
pub struct EvictionWatch(Mutex<EvictionCount>);

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct EvictionCount {
    /// The last reading of the cluster's counter, which falls when a node restarts.
    counter: Option<u64>,
    total: u64,
}

impl EvictionWatch {
    /// Continues the count of earlier runs.
    pub fn load(&self, job: &ImportJob) -> Result<()> {
        let count: EvictionCount = job.state().load(EVICTIONS_FILE)?.unwrap_or_default();
        *lock(&self.0) = count;
        lock(&job.account).set_evicted(count.total);
        Ok(())
    }

    /// Adds new evictions to the import's account. Returns whether more are imminent.
    pub fn poll(&self, job: &ImportJob) -> Result<bool> {
        static WARNING: Once = Once::new();
        let mut count = lock(&self.0);
        let info = match job.ask_anywhere(&["INFO", "stats", "memory"]) {
            Err(error) if is_refusal(&error) => {
                WARNING.call_once(|| tracing::warn!("evicted keys would go unnoticed: {error:#}"));
                return Ok(false);
            }
            reply => ServerInfo::of(reply?)?,
        };
        // With `disk`, keys are evicted at that size.
        let (used, limit) =
            if info.number("data_limit") > 0 { ("data_size", "data_limit") } else { ("used_memory", "maxmemory") };
        let [counter, used, limit] = ["evicted_keys", used, limit].map(|name| info.number(name));
        let before = *count;
        let is_evicting = limit > 0 && used > limit;
        let is_at_risk = (is_evicting || before.counter < Some(counter)) && has_written_to_a_cache(job)?;
        count.observe(counter, is_at_risk);
        if *count != before {
            if job.has_state() {
                job.state().save(EVICTIONS_FILE, &*count)?;
            }
            lock(&job.account).set_evicted(count.total);
        }
        if before.total == 0 && count.total > 0 {
            tracing::warn!("the cluster is at its memory limit and evicts keys, so the import will be incomplete");
        }
        Ok(is_evicting && is_at_risk)
    }

    /// Like `poll`, but includes the evictions that the last writes cause.
    pub fn settle(&self, job: &ImportJob) -> Result<()> {
        let began = job.clock.now();
        while self.poll(job)? && job.clock.now().since(began) < EVICTION_DELAY_MAX {
            job.pause(POLL_PAUSE)?;
        }
        Ok(())
    }
}

/// Whether the cluster's policy evicts keys from a database.
pub fn may_lose_keys(job: &ImportJob, database: TargetDatabase) -> Result<bool> {
    Ok(ServerInfo::of(job.ask(database, &["INFO", "memory"])?)?.text("maxmemory_policy") != "noeviction")
}

fn has_written_to_a_cache(job: &ImportJob) -> Result<bool> {
    for (_, target) in if job.args.merge { job.map.pairs().collect() } else { job.claimed() } {
        if may_lose_keys(job, target).or_else(|error| if is_refusal(&error) { Ok(false) } else { Err(error) })? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl EvictionCount {
    fn observe(&mut self, counter: u64, is_at_risk: bool) {
        let before = self.counter.replace(counter).filter(|_| is_at_risk);
        self.total += before.map_or(0, |before| counter.saturating_sub(before));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_evictions_after_the_first_write_count_and_a_restart_loses_none_of_them() {
        let mut count = EvictionCount::default();
        for (counter, has_written, total) in [(70, false, 0), (80, false, 0), (85, true, 5), (2, true, 5), (6, true, 9)]
        {
            count.observe(counter, has_written);
            assert_eq!(count.total, total);
        }
    }
}
