//! The jobs that a connection has reserved, with their fencing tokens, which the protocol cannot carry, and their deadlines.
//!
//! The deadlines use this proxy's clock, and only decide when to send `DEADLINE_SOON`. The shard decides whether a lease is still valid.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::net::Moment;

/// How long a token is kept past its deadline, because leases do not run down while a shard has no leader.
const KEPT_FOR: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct HeldJob {
    /// The key of its tube.
    pub(super) key: Vec<u8>,
    /// Its id as a task.
    pub(super) id: Vec<u8>,
    pub(super) token: u64,
    pub(super) ttr: Duration,
}

/// The reserved jobs, keyed by the IDs that the client knows.
#[derive(Debug, Default)]
pub(super) struct HeldJobs {
    jobs: BTreeMap<u64, (HeldJob, Moment)>,
    running: BTreeSet<(Moment, u64)>,
    over: BTreeSet<(Moment, u64)>,
}

impl HeldJobs {
    pub(super) fn get(&self, id: u64) -> Option<&HeldJob> {
        self.jobs.get(&id).map(|(job, _)| job)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &HeldJob> {
        self.jobs.values().map(|(job, _)| job)
    }

    /// Adds a job whose time to run starts now.
    pub(super) fn insert(&mut self, id: u64, job: HeldJob, now: Moment) {
        self.remove(id);
        let end = now + job.ttr;
        self.running.insert((end, id));
        self.jobs.insert(id, (job, end));
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<HeldJob> {
        let (job, end) = self.jobs.remove(&id)?;
        self.running.remove(&(end, id));
        self.over.remove(&(end, id));
        Some(job)
    }

    /// The time until the next job's deadline.
    pub(super) fn next_end(&self, now: Moment) -> Option<Duration> {
        self.running.range((now, u64::MAX)..).next().map(|(end, _)| end.since(now))
    }

    /// Returns how many jobs have expired since the last call.
    pub(super) fn expire(&mut self, now: Moment) -> u64 {
        let before = self.over.len();
        while self.running.first().is_some_and(|(end, _)| *end <= now) {
            self.over.extend(self.running.pop_first());
        }
        let ended = self.over.len() - before;
        while let Some((_, id)) = self.over.first().copied().filter(|(end, _)| now.since(*end) > KEPT_FOR) {
            self.remove(id);
        }
        ended as u64
    }
}
