//! Divides a node's memory limit among its tiered replicas: who drops records, who takes a checkpoint, and when writers have to wait.
//!
//! The stores' block cache gets a quarter of the limit, and records the rest. Above that, a *round* asks every replica to drop the same
//! fraction of its clean records. So the replicas that fetch most end up with most of the memory, as they would under one LRU list.
//!
//! When a threshold for checkpoints is exceeded, the replicas with more than the average take one. When checkpoints or
//! compaction are too far behind, leaders refuse writes as `Busy`, and followers pause apply. Those with more than the
//! average wait first. On a nearly full disk, deletions never wait for a checkpoint.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::HotValues;
use super::fetch_permits::{FetchPermits, GrantOrder};
use crate::keyspace::{Keyspace, ReadTable};
use crate::net::{Moment, lock};
use crate::node::TICK;
use crate::node::memory::NodeMemory;
use crate::topology::ShardId;

/// The default of [`EngineOptions::slack_bytes`](crate::node::options::EngineOptions::slack_bytes).
pub const SLACK_BYTES: u64 = 64 << 20;
/// These bound the replay after a crash.
const DIRTY_ADDRESSES_MAX: u64 = 500_000;
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A round frees this fraction of the records' memory beyond the excess, so that rounds are rare.
const MARGIN_ONE_IN: u64 = 64;
/// The access times of cold keys take this fraction of the limit, on top of it.
const COLD_READS_ONE_IN: u64 = 32;
/// The time between rounds, in which idle replicas get a turn.
const ROUND: Duration = TICK.saturating_mul(2);
/// The time between rounds while the excess is above a sixteenth.
const URGENT_ROUND: Duration = Duration::from_millis(2);

/// The totals of a node. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    memory: NodeMemory,
    slack_bytes: u64,
    node: Arc<Mutex<OfNode>>,
    grant_order: GrantOrder,
}

#[derive(Debug, Default)]
struct OfNode {
    load: Load,
    round: u64,
    round_began: Moment,
    /// The fraction of its clean records that each replica drops in this round.
    fraction: f64,
    cold_reads: Option<ReadTable>,
}

/// What a replica, or all of them, ask of the node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    resident_bytes: u64,
    clean_bytes: u64,
    queue_bytes: u64,
    /// The data of replicas that have not finished their first checkpoint.
    unconverted_bytes: u64,
    /// How much of that they already had when `disk` was set.
    inherited_bytes: u64,
    /// The number of replicas that can take a checkpoint. The fields below count only those.
    fit: u64,
    dirty_bytes: u64,
    /// The dirty bytes of [`HotValues`].
    hot_bytes: u64,
    writing_bytes: u64,
    dirty_addresses: u64,
    log_bytes: u64,
}

impl Load {
    pub fn of(keyspace: &Keyspace, hot_values: &mut HotValues, log_bytes: u64, is_fit: bool) -> Self {
        let replies = keyspace.reply_cache_usage().data_bytes();
        if keyspace.view().is_none() {
            let bytes = keyspace.usage().bytes;
            return Self { resident_bytes: bytes + replies, unconverted_bytes: bytes, ..Self::default() };
        }
        let usage = keyspace.disk().cache_usage();
        let (resident_bytes, queue_bytes) = (usage.resident_bytes + replies, usage.queue_bytes);
        let load = Self { resident_bytes, clean_bytes: usage.clean_bytes(), queue_bytes, ..Self::default() };
        let (dirty_bytes, writing_bytes, dirty_addresses) =
            (usage.dirty_bytes, usage.writing_bytes, usage.dirty_addresses);
        let hot_bytes = hot_values.bytes(keyspace, dirty_bytes);
        if is_fit {
            Self { fit: 1, dirty_bytes, hot_bytes, writing_bytes, dirty_addresses, log_bytes, ..load }
        } else {
            load
        }
    }

    const fn replace(&mut self, before: &Self, after: &Self) {
        self.resident_bytes = self.resident_bytes - before.resident_bytes + after.resident_bytes;
        self.clean_bytes = self.clean_bytes - before.clean_bytes + after.clean_bytes;
        self.queue_bytes = self.queue_bytes - before.queue_bytes + after.queue_bytes;
        self.unconverted_bytes = self.unconverted_bytes - before.unconverted_bytes + after.unconverted_bytes;
        self.inherited_bytes = self.inherited_bytes - before.inherited_bytes + after.inherited_bytes;
        self.hot_bytes = self.hot_bytes - before.hot_bytes + after.hot_bytes;
        self.fit = self.fit - before.fit + after.fit;
        self.dirty_bytes = self.dirty_bytes - before.dirty_bytes + after.dirty_bytes;
        self.writing_bytes = self.writing_bytes - before.writing_bytes + after.writing_bytes;
        self.dirty_addresses = self.dirty_addresses - before.dirty_addresses + after.dirty_addresses;
        self.log_bytes = self.log_bytes - before.log_bytes + after.log_bytes;
    }
}

/// What the node's memory allows a replica.
#[derive(Clone, Copy, Debug)]
pub struct Verdict {
    pub wants_checkpoint: bool,
    /// Whether so much is not on disk yet that writers have to wait.
    pub is_behind: bool,
    /// Whether so much is pinned that requests fetch one key at a time.
    pub is_short: bool,
    /// How much it may read at a time, unless that is one value.
    pub fetch_bytes: u64,
    pub are_queues_full: bool,
    /// The most that the values of one request may total, and the size from which a value may not grow.
    pub working_set_bytes: u64,
}

impl Default for Verdict {
    fn default() -> Self {
        Self {
            wants_checkpoint: false,
            is_behind: false,
            is_short: false,
            fetch_bytes: u64::MAX,
            are_queues_full: false,
            working_set_bytes: u64::MAX,
        }
    }
}

impl Budget {
    /// The thresholds that derive from the limit are at least about `slack_bytes`, so that a tiny limit does not cripple the node.
    pub fn new(memory: NodeMemory, slack_bytes: u64) -> Self {
        Self { memory, slack_bytes, node: Arc::default(), grant_order: GrantOrder::default() }
    }

    pub(super) fn fetch_permits(&self, shard: ShardId) -> FetchPermits {
        FetchPermits::new(self.memory.permits().clone(), self.grant_order.clone(), shard.0)
    }

    /// The memory that the data of all tiered replicas takes.
    pub fn resident_bytes(&self) -> u64 {
        lock(&self.node).load.resident_bytes
    }

    /// The size of the stores' block cache under a memory limit.
    pub const fn cache_bytes(limit_bytes: u64) -> u64 {
        limit_bytes / 4
    }

    pub fn working_set_bytes(limit_bytes: u64, slack_bytes: u64) -> u64 {
        (limit_bytes / 4).max(slack_bytes)
    }

    fn judge(&self, own: &Load, node: &Load, limit: u64) -> Verdict {
        let (slack, records) = (self.slack_bytes, limit - Self::cache_bytes(limit));
        // The replicas with the most go first. Each that begins lowers the total.
        let is_over = |own: u64, all: u64, most: u64| all > most && own * node.fit >= all;
        // Hot values stay dirty in up to two thirds of the memory. The thresholds apply to the other records, and to the rest of it.
        let spared = node.hot_bytes.min(limit / 3 * 2);
        let own_spared = (u128::from(own.hot_bytes) * u128::from(spared) / u128::from(node.hot_bytes.max(1))) as u64;
        let (dirty_bytes, room) = (node.dirty_bytes - spared, limit - spared);
        let own_dirty_bytes = own.dirty_bytes - own_spared;
        let unwritten_bytes = dirty_bytes + node.writing_bytes;
        let unwritten_bytes_max = (room / 2).max(slack / 2);
        let margin_bytes = (limit / 8).max(slack / 2);
        // The data may have been far above the limit when both were set. Making writers wait would not shrink it.
        let is_conversion_behind =
            node.unconverted_bytes - node.inherited_bytes > (limit / 8).max(slack) && node.resident_bytes > limit;
        // A follower with a backlog takes at once whatever a checkpoint frees. The margin keeps it from starving the other replicas.
        let is_behind = is_over(own_dirty_bytes + own.writing_bytes, unwritten_bytes, unwritten_bytes_max)
            || unwritten_bytes > unwritten_bytes_max + margin_bytes
            || is_conversion_behind;
        // While memory is ample, a large value that keeps changing need not be written again and again.
        let is_tight = unwritten_bytes > unwritten_bytes_max
            || is_conversion_behind
            || node.resident_bytes > records - records / 4;
        Verdict {
            wants_checkpoint: is_tight && is_over(own_dirty_bytes, dirty_bytes, room / 4)
                || is_over(own.dirty_addresses, node.dirty_addresses, DIRTY_ADDRESSES_MAX)
                || is_over(own.log_bytes, node.log_bytes, (limit / 4).max(slack).min(LOG_BYTES_MAX)),
            is_behind,
            is_short: node.resident_bytes - node.unconverted_bytes > records + margin_bytes,
            fetch_bytes: margin_bytes / node.fit.max(1),
            are_queues_full: node.queue_bytes > (limit / 2).max(slack),
            working_set_bytes: Self::working_set_bytes(limit, slack),
        }
    }
}

impl OfNode {
    fn begin_round_if_due(&mut self, records: u64, now: Moment) {
        let excess = self.load.resident_bytes.saturating_sub(records);
        let pause = if excess > records / 16 { URGENT_ROUND } else { ROUND };
        if excess > 0 && self.load.clean_bytes > 0 && now.since(self.round_began) >= pause {
            self.fraction = ((excess + records / MARGIN_ONE_IN) as f64 / self.load.clean_bytes as f64).min(1.0);
            (self.round, self.round_began) = (self.round + 1, now);
        }
    }
}

/// One replica's part of the budget.
#[derive(Debug, Default)]
pub(super) struct Share {
    budget: Budget,
    /// What it has added to the node's totals.
    load: Load,
    verdict: Verdict,
    round: u64,
    owed_bytes: u64,
}

impl Share {
    pub fn of(budget: Budget) -> Self {
        Self { budget, ..Self::default() }
    }

    pub const fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// What it has yet to drop in this round.
    pub const fn owed_bytes(&self) -> u64 {
        self.owed_bytes
    }

    /// If nothing could be freed, the rest of the round is forgiven.
    pub const fn pay(&mut self, freed_bytes: u64) {
        self.owed_bytes = if freed_bytes == 0 { 0 } else { self.owed_bytes.saturating_sub(freed_bytes) };
    }

    /// The node's table, which is allocated when a policy first needs it.
    pub fn cold_reads(&self) -> ReadTable {
        let bytes = self.budget.memory.resident_limit_bytes().max(self.budget.slack_bytes) / COLD_READS_ONE_IN;
        lock(&self.budget.node).cold_reads.get_or_insert_with(|| ReadTable::new(bytes)).clone()
    }

    pub fn update(&mut self, mut load: Load, now: Moment) {
        let inherited = if self.load.unconverted_bytes == 0 { u64::MAX } else { self.load.inherited_bytes };
        load.inherited_bytes = load.unconverted_bytes.min(inherited);
        // A node whose catalog is older than its log knows of no limit yet.
        let limit = Some(self.budget.memory.resident_limit_bytes()).filter(|limit| *limit > 0).unwrap_or(u64::MAX / 4);
        let mut node = lock(&self.budget.node);
        node.load.replace(&std::mem::replace(&mut self.load, load), &load);
        // Clean records are only a cache, so a node that is short drops them whatever its limit allows.
        let records = limit - Budget::cache_bytes(limit);
        let spared_bytes = if self.budget.memory.is_short() { node.load.clean_bytes / 2 } else { 0 };
        let kept_bytes = if spared_bytes > 0 { records.min(node.load.resident_bytes - spared_bytes) } else { records };
        node.begin_round_if_due(kept_bytes, now);
        if std::mem::replace(&mut self.round, node.round) != node.round {
            self.owed_bytes = (load.clean_bytes as f64 * node.fraction).ceil() as u64;
        }
        self.verdict = self.budget.judge(&load, &node.load, limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_values_cause_no_checkpoint_while_they_fit_and_writers_never_wait_without_one() {
        let judge = |hot_bytes, others: u64| {
            let load =
                Load { fit: 1, resident_bytes: 900, dirty_bytes: hot_bytes + others, hot_bytes, ..Load::default() };
            let verdict = Budget::default().judge(&load, &load, 1200);
            assert!(verdict.wants_checkpoint || !verdict.is_behind);
            verdict.wants_checkpoint
        };
        let loads = [(0, 301), (400, 0), (800, 50), (400, 201), (1100, 0)];
        assert_eq!(loads.map(|(hot, others)| judge(hot, others)), [true, false, false, true, true]);
    }

    #[test]
    fn a_replica_that_writes_little_waits_only_after_those_that_write_much() {
        let who_waits = |busy_bytes: u64| {
            let busy = Load { fit: 1, dirty_bytes: busy_bytes / 2, writing_bytes: busy_bytes / 2, ..Load::default() };
            let quiet = Load { fit: 1, dirty_bytes: 10, ..Load::default() };
            let mut node = busy;
            node.replace(&Load::default(), &quiet);
            [busy, quiet].map(|own| Budget::default().judge(&own, &node, 800).is_behind)
        };
        assert_eq!([390, 392, 490, 492].map(who_waits), [[false, false], [true, false], [true, false], [true, true]]);
    }

    #[test]
    fn only_growth_makes_writers_wait_for_the_first_checkpoint() {
        let mut share = Share::default();
        let is_behind = |bytes| {
            share
                .update(Load { resident_bytes: bytes, unconverted_bytes: bytes, ..Load::default() }, Moment::default());
            share.budget.judge(&share.load, &share.load, 800).is_behind
        };
        assert_eq!([5000, 5100, 5101].map(is_behind), [false, false, true]);
    }
}
