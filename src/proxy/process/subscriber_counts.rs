//! Counts the subscribers that Redis servers cannot see. A worker subscribes to a channel once for all its clients, so a server counts
//! only the first of them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::net::lock;

/// For each channel, the subscribers beyond each worker's first, summed over a proxy's workers.
#[derive(Debug, Default)]
pub struct HiddenSubscribers {
    /// Ordinary channels, and sharded ones.
    counts: Mutex<[HashMap<Arc<[u8]>, u64>; 2]>,
}

impl HiddenSubscribers {
    /// Records that such a subscriber has come or gone.
    pub fn change(&self, is_sharded: bool, channel: &Arc<[u8]>, has_come: bool) {
        let counts = &mut lock(&self.counts)[usize::from(is_sharded)];
        let count = counts.entry(Arc::clone(channel)).or_default();
        *count = if has_come { *count + 1 } else { *count - 1 };
        if *count == 0 {
            counts.remove(channel);
        }
    }

    pub fn of(&self, is_sharded: bool, channel: &[u8]) -> u64 {
        lock(&self.counts)[usize::from(is_sharded)].get(channel).copied().unwrap_or(0)
    }
}
