//! Per-client state: the client's request queue for each shard, and what it has seen.

use super::blocked::{Abandoned, Wait};
use super::cross_shard_waits::CrossShardWait;
use super::queue::RequestQueue;
use super::read_order::Intake;
use super::stream_tries::StreamTries;
use crate::proxy::leaders::MemoryPoll;
use crate::proxy::process::ShardIndex;
use crate::topology::Slot;

#[derive(Debug)]
pub struct RaftClient {
    /// Its request queues, in the order of their first use.
    pub queues: Vec<RequestQueue>,
    /// By shard, one more than the index of its queue, or 0. With hundreds of queues, a search would miss the cache.
    places: Vec<u32>,
    /// Whether more of its requests are being parsed.
    pub intake: Intake,
    /// The highest generation of any of its queues so far.
    pub generation: u32,
    /// The routing table's change count when it connected. Everything that it has seen is newer.
    pub connected_at: u64,
    /// The change count when its queues were last searched for misplaced requests.
    pub checked_at: u64,
    /// Slots that moved while they had unanswered requests, each with the shard whose queue holds those requests. Sorted by slot.
    pub misplaced: Vec<(Slot, ShardIndex)>,
    /// The number of requests that must be answered before anything else is dispatched.
    pub held: u32,
    /// Its wait, while it is blocked on one shard.
    pub wait: Option<Box<Wait>>,
    /// Its wait, while it is blocked on keys of several shards.
    pub wait_cross_shard: Option<Box<CrossShardWait>>,
    pub stream_tries: StreamTries,
    /// Whether it may know of writes on a shard to which it has never sent a request.
    pub needs_strong_reads: bool,
    /// The number of outstanding cancel requests. One may outlive its wait.
    pub cancels: u32,
    /// The sequence number of its last blocking command.
    pub sequence: u64,
    /// The output position at which its last grant of tasks ends, and the cancel request that would return them.
    pub last_take: Option<Box<(u64, Abandoned)>>,
    /// The memory poll that its next request waits for.
    pub memory_poll: Option<Box<MemoryPoll>>,
}

impl RaftClient {
    pub fn new(connected_at: u64) -> Self {
        Self {
            queues: Vec::new(),
            places: Vec::new(),
            intake: Intake::Idle,
            generation: 0,
            connected_at,
            checked_at: connected_at,
            misplaced: Vec::new(),
            held: 0,
            wait: None,
            wait_cross_shard: None,
            stream_tries: StreamTries::default(),
            needs_strong_reads: false,
            cancels: 0,
            sequence: 0,
            last_take: None,
            memory_poll: None,
        }
    }

    /// Returns the index of its queue for a shard, and creates the queue if needed.
    #[inline]
    pub fn queue_at(&mut self, shard: ShardIndex) -> usize {
        self.find_queue(shard).unwrap_or_else(|| self.add_queue(shard))
    }

    pub fn queue(&self, shard: ShardIndex) -> Option<&RequestQueue> {
        self.find_queue(shard).map(|at| &self.queues[at])
    }

    pub fn queue_mut(&mut self, shard: ShardIndex) -> Option<&mut RequestQueue> {
        self.find_queue(shard).map(|at| &mut self.queues[at])
    }

    #[inline]
    fn find_queue(&self, shard: ShardIndex) -> Option<usize> {
        let at = self.places.get(shard.at())?.checked_sub(1)? as usize;
        debug_assert_eq!(self.queues[at].shard(), shard, "a queue keeps its place");
        Some(at)
    }

    #[cold]
    #[inline(never)]
    fn add_queue(&mut self, shard: ShardIndex) -> usize {
        let at = self.queues.len();
        self.places.resize(self.places.len().max(shard.at() + 1), 0);
        self.places[shard.at()] = at as u32 + 1;
        self.queues.push(RequestQueue::new(shard, self.generation, self.connected_at));
        self.queues[at].require_strong_read(self.needs_strong_reads);
        at
    }
}
