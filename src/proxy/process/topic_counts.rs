//! Counts a proxy's subscribers and its distinct topics for `INFO`. Each worker has its own subscriptions, so their sums would count a
//! channel once for each worker that has it.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::net::lock;
use crate::protocol::internal::pubsub::TopicKind;

#[derive(Debug, Default)]
pub struct TopicCounts {
    hasher: RandomState,
    /// For each kind, the number of workers that have a topic, by the hash of its name.
    workers: Mutex<[HashMap<u64, u32>; TopicKind::ALL.len()]>,
    subscribers: AtomicU64,
}

impl TopicCounts {
    /// Records that a worker has got its first subscriber of a topic, or has lost its last one.
    pub fn change_topic(&self, kind: TopicKind, name: &[u8], begins: bool) {
        let hash = self.hasher.hash_one(name);
        let workers = &mut lock(&self.workers)[kind as usize];
        let count = workers.entry(hash).or_default();
        *count = if begins { *count + 1 } else { *count - 1 };
        if *count == 0 {
            workers.remove(&hash);
            if workers.len() < workers.capacity() / 8 {
                workers.shrink_to_fit();
            }
        }
    }

    /// Records that a client has got its first subscription, or has lost its last one.
    pub fn change_subscribers(&self, begins: bool) {
        if begins {
            self.subscribers.fetch_add(1, Relaxed)
        } else {
            self.subscribers.fetch_sub(1, Relaxed)
        };
    }

    pub fn topics(&self, kind: TopicKind) -> u64 {
        lock(&self.workers)[kind as usize].len() as u64
    }

    pub fn subscribers(&self) -> u64 {
        self.subscribers.load(Relaxed)
    }
}
