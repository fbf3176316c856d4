//! What is kept of a client: its requests by shard, and what it has seen.

use super::blocked::{Abandoned, Wait};
use super::cross_shard_waits::CrossShardWait;
use super::nodes::memory::MemoryPoll;
use super::queue::RequestQueue;
use super::read_order::Intake;
use crate::cluster_view::routing::ShardIndex;
use crate::topology::Slot;

/// A client as its shards see it.
#[derive(Debug)]
pub struct RaftClient {
    /// Its requests by shard, in the order of shards.
    pub queues: Vec<RequestQueue>,
    /// Whether more of its requests are being parsed.
    pub intake: Intake,
    /// The highest generation that one of its queues had.
    pub generation: u32,
    /// How many changes of the routing table there were when it came: what it saw, it saw later.
    pub born_at: u64,
    /// How many there were when its queues were last searched for misplaced requests.
    pub settled_at: u64,
    /// Slots that have moved while requests for them were unanswered, and the shard in whose queue those are; by slot.
    pub misplaced: Vec<(Slot, ShardIndex)>,
    /// Requests that must be answered before anything else is handed over.
    pub held: u32,
    /// What it waits for, while it is blocked.
    pub wait: Option<Box<Wait>>,
    /// The same, where its keys are of several shards.
    pub wait_cross_shard: Option<Box<CrossShardWait>>,
    /// Whether it may know of something at a shard that it has never asked.
    pub doubts_floors: bool,
    /// Requests on their way that end a wait; one may outlive the wait.
    pub cancels: u32,
    /// The sequence of its last blocking command.
    pub sequence: u64,
    /// Where the tasks that it waited for last end in its output, and what gives them back.
    pub last_take: Option<Box<(u64, Abandoned)>>,
    /// What nodes were asked for its next request.
    pub memory_question: Option<Box<MemoryPoll>>,
}

impl RaftClient {
    /// A client that just came.
    pub const fn new(born_at: u64) -> Self {
        Self {
            queues: Vec::new(),
            intake: Intake::Idle,
            generation: 0,
            born_at,
            settled_at: born_at,
            misplaced: Vec::new(),
            held: 0,
            wait: None,
            wait_cross_shard: None,
            doubts_floors: false,
            cancels: 0,
            sequence: 0,
            last_take: None,
            memory_question: None,
        }
    }

    /// The place of its queue for a shard, which is made if need be.
    pub fn queue_at(&mut self, shard: ShardIndex) -> usize {
        match self.queues.binary_search_by_key(&shard, |l| l.shard) {
            Ok(at) => at,
            Err(at) => {
                self.queues.insert(at, RequestQueue::new(shard, self.generation, self.born_at));
                self.queues[at].doubts_floor = self.doubts_floors;
                at
            }
        }
    }
}
