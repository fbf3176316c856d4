//! A node's task queue statistics, for `pontoon status` and metrics.

use std::collections::BTreeMap;

use ring::hmac;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueReport {
    /// Its key, with everything escaped that is not printable ASCII.
    pub name: String,
    pub database: u8,
    #[serde(flatten)]
    pub counts: QueueCounts,
}

/// Tasks by their states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueCounts {
    /// Tasks that are due and not taken.
    pub waiting: u64,
    /// Those of them whose deadline has passed.
    pub overdue: u64,
    /// Those whose time or deadline is still to come.
    pub later: u64,
    /// Those that a worker has.
    pub taken: u64,
    /// Tasks that have used up their attempts.
    pub failed: u64,
    /// For how long the oldest that waits has been due.
    pub oldest_ms: u64,
}

impl QueueCounts {
    /// Adds those of another queue, or of another part of the same.
    pub fn add(&mut self, other: Self) {
        self.waiting += other.waiting;
        self.overdue += other.overdue;
        self.later += other.later;
        self.taken += other.taken;
        self.failed += other.failed;
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
    }
}

/// Sums the reports of each queue's parts.
pub fn summed<'a>(reports: impl Iterator<Item = &'a QueueReport>) -> Vec<QueueReport> {
    let mut sums: BTreeMap<(u8, &str), QueueCounts> = BTreeMap::new();
    reports.for_each(|queue| sums.entry((queue.database, &queue.name)).or_default().add(queue.counts));
    sums.into_iter().map(|((database, name), counts)| QueueReport { name: name.to_owned(), database, counts }).collect()
}

/// What stands for a queue's name in metrics that must not reveal it. `seed` is the catalog's.
pub fn hashed_name(seed: u64, name: &str) -> String {
    const DIGITS: usize = 12;
    let key = hmac::Key::new(hmac::HMAC_SHA256, &seed.to_le_bytes());
    let hash = hmac::sign(&key, name.as_bytes());
    hash.as_ref()[..DIGITS / 2].iter().fold("#".to_owned(), |text, byte| format!("{text}{byte:02x}"))
}
