//! A worker's metrics. One thread writes them and any thread can read them, with no locks on the request path. Scalar metrics are declared
//! in `rows`. This file has those that are labelled by shard, node or reason.

pub mod rows;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use self::rows::WorkerStats;
use crate::net::lock;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::reports::measures::BUCKETS_US;
use crate::topology::{NodeName, ShardName};

/// The command classes that label metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CommandClass {
    Read,
    Write,
    /// Parts of commands over several shards.
    Multi,
    /// Answered by the proxy itself.
    Connection,
    Blocking,
}

impl CommandClass {
    /// All, in the order of their numbers.
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::Multi, Self::Connection, Self::Blocking];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Multi => "multi",
            Self::Connection => "connection",
            Self::Blocking => "blocking",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// With a reply.
    Ok,
    /// With an error reply of the shard.
    Error,
    /// Past its deadline, and definitely not applied.
    TimedOut,
    /// A write that may or may not take effect.
    Unknown,
}

impl Outcome {
    /// All, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Ok, Self::Error, Self::TimedOut, Self::Unknown];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Error => "error",
            Self::TimedOut => "timed_out",
            Self::Unknown => "unknown",
        }
    }
}

/// A single-writer counter or gauge.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds, without a locked instruction.
    #[inline]
    pub fn add(&self, more: u64) {
        self.0.store(self.get().wrapping_add(more), Ordering::Relaxed);
    }

    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A count for each of [`BUCKETS_US`], and one for what took longer.
pub type BucketCounts = [u64; BUCKETS_US.len() + 1];

/// Latencies in fixed buckets; the last bucket has no bound.
#[derive(Debug, Default)]
pub struct Latencies {
    buckets: [Counter; BUCKETS_US.len() + 1],
    sum_us: Counter,
}

impl Latencies {
    pub fn record(&self, span: Duration) {
        let us = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        let bucket = BUCKETS_US.iter().position(|b| us <= *b).unwrap_or(BUCKETS_US.len());
        self.buckets[bucket].add(1);
        self.sum_us.add(us);
    }

    /// Whether any nonzero latency has been recorded.
    pub fn is_used(&self) -> bool {
        self.sum_us.get() > 0
    }

    /// The count of each bucket, and the sum.
    pub fn read(&self) -> (BucketCounts, u64) {
        (std::array::from_fn(|i| self.buckets[i].get()), self.sum_us.get())
    }
}

#[derive(Debug)]
pub struct ShardStats {
    pub name: ShardName,
    /// Requests that failed because of the cluster rather than the client.
    pub failed: Counter,
    /// Whether it has left the cluster. It then counts only in totals.
    pub is_removed: Counter,
    latencies: [[Latencies; Outcome::ALL.len()]; CommandClass::ALL.len()],
}

impl ShardStats {
    pub fn new(name: ShardName) -> Self {
        Self { name, failed: Counter::default(), is_removed: Counter::default(), latencies: Default::default() }
    }

    pub const fn latencies(&self, class: CommandClass, outcome: Outcome) -> &Latencies {
        &self.latencies[class as usize][outcome as usize]
    }
}

#[derive(Debug)]
pub struct NodeStats {
    pub name: NodeName,
    /// Connections that were lost or could not be made.
    pub failures: Counter,
    /// Whether requests can be sent to it.
    pub up: Counter,
    /// The last round trip of a heartbeat.
    pub round_trip_us: Counter,
    /// Requests that it has not answered.
    pub in_flight: Counter,
    /// Whether it has left the cluster. It then counts only in totals.
    pub is_removed: Counter,
}

/// Reads that a node answered for a shard.
#[derive(Debug)]
pub struct ReadStats {
    pub shard: ShardName,
    /// The node of the replica.
    pub node: NodeName,
    pub reads: Counter,
}

#[derive(Debug)]
pub struct UserStats {
    pub name: String,
    /// Accepted requests.
    pub requests: Counter,
    /// The time that nodes have reported for its requests.
    pub node_us: Counter,
}

/// Refusal counts, indexed by reason. Reason numbers start at 1.
type Refusals = [Counter; RefusalReason::ALL.len() + 1];

impl WorkerStats {
    pub const fn retries(&self, reason: RefusalReason) -> &Counter {
        &self.retries[reason as usize]
    }

    pub fn add_shard(&self, name: ShardName) -> Arc<ShardStats> {
        add(&self.shards, ShardStats::new(name))
    }

    pub fn add_node(&self, name: NodeName) -> Arc<NodeStats> {
        let (failures, up, round_trip_us, in_flight, is_removed) = Default::default();
        add(&self.nodes, NodeStats { name, failures, up, round_trip_us, in_flight, is_removed })
    }

    /// A replica's read counter, which is created on first use.
    pub fn add_reads(&self, shard: ShardName, node: NodeName) -> Arc<ReadStats> {
        let known = self.reads().into_iter().find(|reads| reads.shard == shard && reads.node == node);
        known.unwrap_or_else(|| add(&self.reads, ReadStats { shard, node, reads: Counter::default() }))
    }

    /// A user's counters, which are created on first use.
    pub fn user(&self, name: &str) -> Arc<UserStats> {
        let known = lock(&self.users).iter().find(|it| it.name == name).cloned();
        known.unwrap_or_else(|| {
            add(
                &self.users,
                UserStats { name: name.to_owned(), requests: Counter::default(), node_us: Counter::default() },
            )
        })
    }

    pub fn users(&self) -> Vec<Arc<UserStats>> {
        read(&self.users)
    }

    pub fn shards(&self) -> Vec<Arc<ShardStats>> {
        read(&self.shards)
    }

    pub fn nodes(&self) -> Vec<Arc<NodeStats>> {
        read(&self.nodes)
    }

    pub fn reads(&self) -> Vec<Arc<ReadStats>> {
        read(&self.reads)
    }

    /// The read counters whose shard and node are still in the cluster.
    pub fn current_reads(&self) -> Vec<Arc<ReadStats>> {
        let shards = BTreeSet::from_iter(self.current_shards().map(|shard| shard.name.clone()));
        let nodes = BTreeSet::from_iter(self.current_nodes().map(|node| node.name.clone()));
        let mut reads = self.reads();
        reads.retain(|stats| shards.contains(&stats.shard) && nodes.contains(&stats.node));
        reads
    }

    pub fn current_shards(&self) -> impl Iterator<Item = Arc<ShardStats>> {
        self.shards().into_iter().filter(|shard| shard.is_removed.get() == 0)
    }

    pub fn current_nodes(&self) -> impl Iterator<Item = Arc<NodeStats>> {
        self.nodes().into_iter().filter(|node| node.is_removed.get() == 0)
    }
}

fn add<T>(list: &Mutex<Vec<Arc<T>>>, item: T) -> Arc<T> {
    let item = Arc::new(item);
    lock(list).push(item.clone());
    item
}

fn read<T>(list: &Mutex<Vec<Arc<T>>>) -> Vec<Arc<T>> {
    lock(list).clone()
}
