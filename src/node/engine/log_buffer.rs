//! An engine's records on their way to the log, and what waits for them to be durable.
//!
//! Invariant: at most one batch is being written. The next one accumulates meanwhile.

use crate::consensus::PendingMessages;
use crate::storage::WriteBatch;
use crate::topology::ShardId;

/// What may happen only once a batch is durable.
#[derive(Default)]
pub struct AfterSync {
    /// Acknowledgments and votes.
    pub messages: Vec<(ShardId, PendingMessages)>,
    /// The shards whose logs the batch drops.
    pub forgotten: Vec<ShardId>,
}

#[derive(Default)]
pub struct LogBuffer {
    batch: WriteBatch,
    /// Requests received since the last batch was taken.
    requests: usize,
    accumulating: AfterSync,
    in_flight: Option<AfterSync>,
}

impl LogBuffer {
    /// The batch that is accumulating.
    pub const fn batch(&mut self) -> &mut WriteBatch {
        &mut self.batch
    }

    pub fn bytes(&self) -> usize {
        self.batch.len()
    }

    pub const fn count_request(&mut self) {
        self.requests += 1;
    }

    pub const fn requests(&self) -> usize {
        self.requests
    }

    /// Holds a replica's messages back until the accumulating batch is durable.
    pub fn hold(&mut self, shard: ShardId, messages: impl Iterator<Item = PendingMessages>) {
        self.accumulating.messages.extend(messages.map(|held| (shard, held)));
    }

    /// Drops a shard's log, and its messages that wait for the accumulating batch.
    pub fn forget(&mut self, shard: ShardId) {
        self.batch.forget(shard.0);
        self.accumulating.messages.retain(|(of, _)| *of != shard);
        self.accumulating.forgotten.push(shard);
    }

    /// Whether the drop of a shard's log is not durable yet.
    pub fn is_forgetting(&self, shard: ShardId) -> bool {
        self.in_flight.iter().chain([&self.accumulating]).any(|it| it.forgotten.contains(&shard))
    }

    /// Takes the held messages if there is nothing to write, so that they need not wait for a sync.
    pub fn release_unwritten(&mut self) -> Option<Vec<(ShardId, PendingMessages)>> {
        let is_free = self.in_flight.is_none() && self.batch.is_empty() && !self.accumulating.messages.is_empty();
        is_free.then(|| self.release_all())
    }

    /// Takes the messages that wait for the accumulating batch.
    pub fn release_all(&mut self) -> Vec<(ShardId, PendingMessages)> {
        std::mem::take(&mut self.accumulating.messages)
    }

    /// Whether there is a batch, and none is in flight.
    pub fn can_begin_write(&self) -> bool {
        self.in_flight.is_none() && !self.batch.is_empty()
    }

    pub fn begin_write(&mut self) -> WriteBatch {
        debug_assert!(self.can_begin_write(), "one batch is written at a time");
        self.in_flight = Some(std::mem::take(&mut self.accumulating));
        self.requests = 0;
        std::mem::take(&mut self.batch)
    }

    /// Called when the batch in flight is durable. Its buffer is reused.
    pub fn end_write(&mut self, mut batch: WriteBatch) -> AfterSync {
        if self.batch.is_empty() {
            batch.clear();
            self.batch = batch;
        }
        self.in_flight.take().unwrap_or_default()
    }

    pub fn free_if_empty(&mut self) {
        if self.batch.is_empty() {
            self.batch = WriteBatch::default();
        }
    }
}
