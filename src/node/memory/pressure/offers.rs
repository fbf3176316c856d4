//! Turns the node's real memory into its [`Offer`], and keeps those of its peers (docs/internals/containers.md).
//! `engine::memory` has the rules that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::keyspace::Ceiling;
use crate::net::Moment;
use crate::node::memory::NodeMemory;
use crate::node::memory::data::lowered_limit::{CacheMemory, LoweredLimit};
use crate::node::memory::process::MemoryReading;
use crate::node::memory::reclaiming::Reclaiming;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::internal::offer::{Offer, Pressure};
use crate::protocol::reports::memory::{MemoryPlan, WorkingMemory};
use crate::protocol::work_limit::WorkLimit;
use crate::topology::NodeName;

/// Writes wait this long for a shortage to end, and then fail. It is below their shortest deadline, so that the error names the cause.
const FULL_AFTER: Duration = Duration::from_millis(1500);
/// A frozen copy explains a shortage once it has lasted this long. A leader whose snapshot is declined makes a brief one every second.
const COPY_COUNTS_AFTER: Duration = Duration::from_millis(750);
/// A node repeats its offer while it is short. Its peers stop believing it when it falls silent, or it would block their writes for good.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const BELIEVED_FOR: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Offers {
    reading: MemoryReading,
    own: Offer,
    reclaiming: Reclaiming,
    lowered_limit: LoweredLimit,
    short_since: Option<Moment>,
    copy_since: Option<Moment>,
    sent_at: Moment,
    /// The last offer of each peer. It outlives the link, because that node will apply all writes when it returns.
    of_peers: Arc<BTreeMap<NodeName, Offer>>,
    /// When each peer that is short has last said so.
    short_peers: BTreeMap<NodeName, Moment>,
}

impl Offers {
    pub const fn own(&self) -> Offer {
        self.own
    }

    pub const fn reading(&self) -> MemoryReading {
        self.reading
    }

    pub const fn reclaiming(&self) -> Reclaiming {
        self.reclaiming
    }

    /// `None` without a container.
    pub fn report(&self) -> Option<WorkingMemory> {
        let Offer { work, pressure, .. } = self.own;
        let is_critical = self.own.stays_critical();
        work.is_set().then_some(WorkingMemory {
            limit_bytes: work.0,
            is_short: pressure == Pressure::Full,
            is_critical,
            is_machine_full: pressure == Pressure::Full && self.reading.crowded_bytes > 0,
            lowered_limit_bytes: self.lowered_limit.bytes(),
        })
    }

    pub fn of_peers(&self) -> Arc<BTreeMap<NodeName, Offer>> {
        Arc::clone(&self.of_peers)
    }

    pub fn measure(&mut self, reading: MemoryReading, memory: &NodeMemory) {
        self.reading = reading;
        // Running requests have a share of their own. What they have borrowed beyond it is not free for data.
        let running_bytes =
            memory.plan().map_or(0, |plan| memory.fork_pool().held_bytes().min(plan.reserved_work_bytes()));
        let used_bytes = reading.resident_bytes.saturating_sub(running_bytes) + reading.crowded_bytes;
        memory.ledger().record(used_bytes, reading.anchor);
    }

    /// Updates the offer of a node with so much data in memory. Returns whether its peers must be told.
    pub fn judge(&mut self, memory: &NodeMemory, data_bytes: u64, replicas: usize, now: Moment) -> bool {
        self.forget_silent_shortages(now);
        let reply_share = |bytes: u64| {
            (bytes / replicas.max(1) as u64).clamp(Offer::REPLY_BYTES_MIN, Ceiling::OFFERED_REPLY_BYTES_MAX)
        };
        let plan = memory.plan();
        let resident_bytes = memory.ledger().used_bytes();
        self.reclaiming.tick(plan, resident_bytes);
        let copies = memory.frozen_copies();
        copies.set_spills_wanted(self.reclaiming.is_exhausted());
        // Writes wait for a frozen copy however long it takes, if its end will end the shortage.
        let has_copy = copies.any();
        self.copy_since = has_copy.then(|| self.copy_since.unwrap_or(now));
        let is_caused_by_copy = self.has_lasting_copy(now)
            && self.own.pressure < Pressure::Full
            && plan.is_some_and(|it| data_bytes <= it.data_bytes_max());
        if is_caused_by_copy || copies.running_spills() > 0 {
            self.short_since = None;
        }
        self.follow_shortage(memory, data_bytes, now);
        let unplanned_reply_bytes = match memory.resident_limit_bytes() {
            0 => u64::MAX,
            limit => reply_share(MemoryPlan::unit_for_limit(limit)),
        };
        let offer = match plan {
            None => Offer { reply_bytes: unplanned_reply_bytes, ..Offer::UNLIMITED },
            Some(plan) => {
                let unit = plan.unit_bytes();
                let work = steadied(self.own.work.0, plan.work_limit(data_bytes, resident_bytes).0, unit / 2);
                let traffic =
                    steadied(self.own.in_flight_bytes, plan.traffic_bytes(resident_bytes), unit / 4).max(unit);
                let is_critical = resident_bytes > plan.critical_bytes();
                Offer {
                    work: WorkLimit(work.max(plan.reserved_work_bytes())),
                    reply_bytes: reply_share(traffic),
                    in_flight_bytes: traffic,
                    pressure: self.pressure(resident_bytes > plan.tight_bytes(), now),
                    is_critical,
                    has_frozen_copy: is_critical && has_copy,
                }
            }
        };
        copies.set_critical(offer.is_critical);
        let before = std::mem::replace(&mut self.own, offer);
        self.log_change(before);
        let is_due = offer != before || offer.pressure > Pressure::None && now.since(self.sent_at) >= REPEAT_INTERVAL;
        if is_due {
            self.sent_at = now;
        }
        is_due
    }

    fn has_lasting_copy(&self, now: Moment) -> bool {
        self.copy_since.is_some_and(|since| now.since(since) >= COPY_COUNTS_AFTER)
    }

    /// Lowers the limit of a cache that stays short, and restores it.
    fn follow_shortage(&mut self, memory: &NodeMemory, data_bytes: u64, now: Moment) {
        let limit_bytes = memory.resident_limit_bytes();
        let applies = memory.evicts() && !memory.has_disk() && limit_bytes > 0;
        let plan = if applies { memory.plan() } else { None };
        let used_bytes = memory.ledger().used_bytes();
        let is_transient = self.has_lasting_copy(now) || memory.awaits_snapshot();
        let before = self.lowered_limit.bytes();
        let cache = plan.map(|plan| CacheMemory { plan, limit_bytes, data_bytes, used_bytes, is_transient });
        self.lowered_limit.tick(cache, now);
        let after = self.lowered_limit.bytes();
        if after == before {
            return;
        }
        memory.lower_limit(after);
        match after {
            Some(bytes) if before.is_none_or(|before| bytes < before) => {
                tracing::warn!(limit_mib = bytes >> 20, "the cache stays short of memory: lowering its limit on data");
            }
            Some(_) => {}
            None => tracing::info!("the cache has its whole limit on data again"),
        }
    }

    fn pressure(&mut self, is_short: bool, now: Moment) -> Pressure {
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now));
        match self.short_since {
            None => Pressure::None,
            Some(since) if now.since(since) < FULL_AFTER => Pressure::Short,
            Some(_) => Pressure::Full,
        }
    }

    fn log_change(&self, before: Offer) {
        let resident_mib = self.reading.resident_bytes >> 20;
        if self.own.stays_critical() && !before.stays_critical() {
            tracing::warn!(resident_mib, "memory is critical: refusing every write that is not known to free memory");
        }
        match (before.pressure == Pressure::Full, self.own.pressure == Pressure::Full) {
            (false, true) => {
                let what = if self.reading.crowded_bytes > 0 { "machine" } else { "container" };
                tracing::warn!(resident_mib, "the {what} is nearly full: refusing writes that add data")
            }
            (true, false) => tracing::info!(resident_mib, "the container has free memory again: accepting all writes"),
            _ => {}
        }
    }

    fn forget_silent_shortages(&mut self, now: Moment) {
        self.short_peers.retain(|node, heard| {
            let is_believed = now.since(*heard) < BELIEVED_FOR;
            if !is_believed && let Some(offer) = Arc::make_mut(&mut self.of_peers).get_mut(node) {
                offer.pressure = Pressure::None;
                offer.is_critical = false;
                offer.has_frozen_copy = false;
            }
            is_believed
        });
    }

    /// Handles another node's offer. It may arrive before this node knows that they share a shard.
    pub fn receive(&mut self, mut payload: &[u8], now: Moment) {
        let Some(offer) = Offer::take(&mut payload) else { return };
        let Ok(node) = std::str::from_utf8(payload).map(NodeName::new) else { return };
        if offer.pressure > Pressure::None {
            self.short_peers.insert(node.clone(), now);
        }
        Arc::make_mut(&mut self.of_peers).insert(node, offer);
    }

    /// Appends the frame with the offer of this node, which is called `own`.
    pub fn put(&self, own: &NodeName, out: &mut Vec<u8>) {
        put_message(out, Kind::Offer, |out| {
            self.own.put(out);
            out.extend_from_slice(own.as_str().as_bytes());
        });
    }
}

/// Follows `actual` from below, in steps, because each change of an offer costs a log entry in every shard.
fn steadied(offered: u64, actual: u64, step: u64) -> u64 {
    if (actual.saturating_sub(2 * step)..=actual).contains(&offered) { offered } else { actual.saturating_sub(step) }
}
