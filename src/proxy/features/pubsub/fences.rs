//! Holds messages, keyspace events, blocking replies and all replies to caching clients back
//! until the proxy's tracking clients have their earlier invalidations.
//!
//! Those invalidations come from other nodes, and to other workers. So the worker that holds something begins a
//! *fence*: it asks each worker that has tracking clients, itself included. That worker sends a `Sync` to all nodes,
//! awaits their answers, writes to its clients and answers. A node queues a write's invalidations before any later
//! `Synced`.
//!
//! Invariants: a fence releases only what arrived before it began; items are released in arrival order; invalidations are never held.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::time::Duration;

use super::placeholders::Recipient;
use crate::net::Moment;
use crate::proxy::process::NodeIndex;

/// How long a fence waits for a node, plus two round trips.
const TIMEOUT: Duration = Duration::from_millis(100);
/// A fence ends early once this much is held.
const HELD_BYTES_MAX: usize = 8 << 20;

/// Something for clients that must not overtake an invalidation.
#[derive(Debug)]
pub enum Held {
    /// A batch from this node with messages or events. They were published at this time at the latest.
    Notices(NodeIndex, Moment, Box<[u8]>),
    /// The reply to the request with this ID.
    Reply(u64, Vec<u8>),
    /// A response that needs no fence of its own, but must follow the held messages. Otherwise `UNSUBSCRIBE` would overtake them.
    Response(Recipient, Vec<u8>),
}

impl Held {
    fn bytes(&self) -> usize {
        let contents = match self {
            Self::Notices(.., batch) => batch.len(),
            Self::Reply(_, reply) => reply.len(),
            Self::Response(_, response) => response.len(),
        };
        size_of::<Self>() + contents
    }
}

#[derive(Debug)]
struct Fence {
    began: Moment,
    /// The workers that have not answered.
    missing: BTreeSet<usize>,
}

/// What one worker holds, and the fence that it runs. Fences are numbered from 1.
#[derive(Debug, Default)]
pub struct Fences {
    /// Each item, with the number of the fence that releases it.
    held: VecDeque<(u64, Held)>,
    held_bytes: usize,
    begun: u64,
    running: Option<Fence>,
    /// The workers that have not answered an earlier fence in time. They are not asked again until they do.
    late: BTreeSet<usize>,
}

/// How long to wait for an answer on links with this round trip.
pub fn timeout(round_trip: Duration) -> Duration {
    TIMEOUT + round_trip * 2
}

impl Fences {
    pub fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Queues an item. Unless it is a response, it waits for the next fence that begins.
    pub fn hold(&mut self, item: Held) {
        let fence = match item {
            Held::Response(..) => 0,
            Held::Notices(..) | Held::Reply(..) => self.begun + 1,
        };
        self.held_bytes += item.bytes();
        self.held.push_back((fence, item));
    }

    const fn ended(&self) -> u64 {
        self.begun - self.running.is_some() as u64
    }

    /// Removes the next item that may be delivered.
    pub fn release(&mut self) -> Option<Held> {
        let ended = self.ended();
        let (_, item) = self.held.pop_front_if(|(fence, _)| *fence <= ended)?;
        self.held_bytes -= item.bytes();
        Some(item)
    }

    /// Begins a fence among these workers, if an item waits for one and none is running. Returns its number and the workers to ask.
    pub fn begin(&mut self, workers: impl Iterator<Item = usize>, now: Moment) -> Option<(u64, BTreeSet<usize>)> {
        if self.running.is_some() || self.held.front().is_none_or(|(fence, _)| *fence <= self.begun) {
            return None;
        }
        let missing = BTreeSet::from_iter(workers.filter(|worker| !self.late.contains(worker)));
        self.begun += 1;
        self.running = (!missing.is_empty()).then(|| Fence { began: now, missing: missing.clone() });
        Some((self.begun, missing))
    }

    pub fn note_answer(&mut self, worker: usize, number: u64) {
        self.late.remove(&worker);
        if number == self.begun {
            self.running.iter_mut().for_each(|fence| _ = fence.missing.remove(&worker));
            self.running.take_if(|fence| fence.missing.is_empty());
        }
    }

    /// Ends a fence that has taken too long, or behind which too much is held. Returns whether it did. A worker gets twice the time of a
    /// node, for which it may be waiting.
    pub fn give_up(&mut self, timeout: Duration, now: Moment) -> bool {
        let is_full = self.held_bytes >= HELD_BYTES_MAX;
        let is_late = |fence: &Fence| now.since(fence.began) >= timeout * 2;
        let Some(fence) = self.running.take_if(|fence| is_full || is_late(fence)) else {
            return false;
        };
        if is_late(&fence) {
            self.late.extend(fence.missing);
        }
        true
    }
}

/// A fence that waits for this worker.
#[derive(Clone, Copy, Debug)]
pub struct Question {
    pub worker: usize,
    pub fence: u64,
    /// The number of the `Sync` that was sent for it, and when.
    pub sync: u64,
    pub asked: Moment,
}

/// The fences that this worker has to answer.
#[derive(Debug, Default)]
pub struct Questions(VecDeque<Question>);

impl Questions {
    pub fn oldest(&self) -> Option<Question> {
        self.0.front().copied()
    }

    /// The `Sync` of this turn, which has not been written yet and so can serve further fences.
    pub fn sync_of_turn(&self, now: Moment) -> Option<u64> {
        self.0.back().filter(|question| question.asked == now).map(|question| question.sync)
    }

    pub fn add(&mut self, question: Question) {
        self.0.push_back(question);
    }

    /// Removes the oldest question if the nodes have answered its `Sync`.
    pub fn next_synced(&mut self, synced: u64) -> Option<Question> {
        self.0.pop_front_if(|question| question.sync <= synced)
    }
}
