//! The replicas that an engine has to attend to in its turn.

use crate::node::replica::Replica;
use crate::topology::ShardId;

#[derive(Default)]
pub struct RunQueue {
    /// Replicas that have work. The last runs first.
    ready: Vec<ShardId>,
    /// Leaders whose only new work is to confirm `strong` reads. There may be duplicates.
    readers: Vec<ShardId>,
    /// Leaders that can execute reads speculatively.
    reading_ahead: Vec<ShardId>,
    /// Replicas whose state is new, so that their pub/sub feeds must be restarted.
    new_states: Vec<ShardId>,
    /// Replicas that continue in the next turn.
    deferred: Vec<ShardId>,
}

impl RunQueue {
    /// Schedules a replica, unless it is scheduled.
    #[inline]
    pub fn push(&mut self, replica: &mut Replica) {
        replica.schedule(&mut self.ready);
    }

    pub fn pop(&mut self) -> Option<ShardId> {
        self.ready.pop()
    }

    /// The replica that [`Self::pop`] would return.
    pub fn next(&self) -> Option<ShardId> {
        self.ready.last().copied()
    }

    pub const fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.readers.is_empty()
    }

    #[inline]
    pub fn push_reader(&mut self, shard: ShardId) {
        self.readers.push(shard);
    }

    pub fn pop_reader(&mut self) -> Option<ShardId> {
        self.readers.pop()
    }

    pub fn remove(&mut self, shard: ShardId) {
        self.ready.retain(|other| *other != shard);
    }

    /// Makes the replica with the smallest key run first.
    pub fn prioritize<K: Ord>(&mut self, key: impl Fn(ShardId) -> K) {
        self.ready.sort_by_key(|shard| std::cmp::Reverse(key(*shard)));
    }

    pub fn note_read_ahead(&mut self, shard: ShardId) {
        self.reading_ahead.push(shard);
    }

    pub const fn may_read_ahead(&self) -> bool {
        !self.reading_ahead.is_empty()
    }

    pub fn drain_read_ahead(&mut self) -> std::vec::Drain<'_, ShardId> {
        self.reading_ahead.drain(..)
    }

    pub fn defer(&mut self, shard: ShardId) {
        self.deferred.push(shard);
    }

    pub fn is_deferred(&self, shard: ShardId) -> bool {
        self.deferred.contains(&shard)
    }

    pub fn pop_deferred(&mut self) -> Option<ShardId> {
        self.deferred.pop()
    }

    pub const fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    pub fn note_new_state(&mut self, shard: ShardId) {
        self.new_states.push(shard);
    }

    pub fn pop_new_state(&mut self) -> Option<ShardId> {
        self.new_states.pop()
    }
}
