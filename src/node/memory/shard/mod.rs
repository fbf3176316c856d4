//! What a shard's leader may admit, in view of its own node's limit and the offers of all members. Code that proposes entries asks for a
//! [`Verdict`].

pub mod demand;
pub mod prepared_growth;
mod quota;
pub mod raised_grant;
pub mod reply_wait;

use self::demand::Demand;
use self::quota::Allowances;
use super::data::{Headroom, NodeMemory, Tenant};
use super::pressure::reclaiming::{KEPT_BYTES_MIN, Reclaiming};
use crate::keyspace::Keyspace;
use crate::planted::{self, Bug};
use crate::protocol::internal::offer::{Offer, Pressure};
use crate::protocol::script::Shortage;
use crate::topology::{Catalog, DatabaseSet, ShardId};

/// Smaller predictions are reclaimed only while a member is critical.
const PREDICTION_BYTES_MIN: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Admit,
    Wait(Delay),
    Reject(Shortage),
}

/// What a write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    Eviction,
    /// A member has become short of memory, and may recover.
    Shortage,
    /// A critical member has a frozen copy, from which even a removal would copy what it changes (M27).
    FrozenCopy,
}

#[derive(Debug, Default)]
pub struct ShardMemory {
    node: NodeMemory,
    _tenant: Option<Tenant>,
    /// What all members of the shard offer.
    offer: Offer,
    reclaiming: Reclaiming,
    allowances: Allowances,
}

impl ShardMemory {
    pub fn new(node: NodeMemory) -> Self {
        Self { _tenant: Some(node.add_tenant()), node, ..Self::default() }
    }

    pub const fn node(&self) -> &NodeMemory {
        &self.node
    }

    pub const fn offer(&self) -> Offer {
        self.offer
    }

    pub const fn follow(&mut self, offer: Offer, reclaiming: Reclaiming) {
        (self.offer, self.reclaiming) = (offer, reclaiming);
    }

    pub fn follow_quotas(&mut self, catalog: &Catalog, shard: ShardId) {
        self.allowances.follow(catalog, shard);
    }

    /// The databases to which no write may add data, because of their quotas.
    #[inline]
    pub fn full_databases(&self, keyspace: Option<&Keyspace>) -> DatabaseSet {
        self.allowances.full_databases(keyspace)
    }

    /// Whether every write within its quota is admitted, so that nobody has to find out what it demands.
    #[inline]
    pub fn is_calm(&self) -> bool {
        !self.offer.is_short() && !self.offer.is_critical && !self.node.is_full() && !self.node.is_eviction_behind()
    }

    /// A shortage makes a write wait at first, and rejects it once it has lasted.
    pub fn verdict(&self, demand: Demand) -> Verdict {
        let offer = self.offer;
        let is_critical = offer.is_critical && !planted::is(Bug::CriticalIgnored);
        let shortage = if is_critical && offer.stays_critical() { Shortage::CriticalMemory } else { Shortage::Memory };
        let is_full = demand.exceeds_quota || self.node.is_full() || offer.pressure == Pressure::Full;
        if demand.adds && demand.is_rejectable && is_full {
            return Verdict::Reject(shortage);
        }
        if offer.has_frozen_copy && !planted::is(Bug::RemovalsCopyFrozenData) {
            return Verdict::Wait(Delay::FrozenCopy);
        }
        // A critical member's shards admit only what is known to be safe (M20).
        if is_critical && demand.may_take_memory {
            if !offer.stays_critical() {
                return Verdict::Wait(Delay::Shortage);
            }
            if demand.is_rejectable && !demand.obeys_grant {
                return Verdict::Reject(shortage);
            }
        }
        match offer.pressure {
            _ if !demand.adds && !demand.has_scripts => Verdict::Admit,
            Pressure::Short => Verdict::Wait(Delay::Shortage),
            Pressure::None | Pressure::Full if self.node.is_eviction_behind() => Verdict::Wait(Delay::Eviction),
            Pressure::None | Pressure::Full => Verdict::Admit,
        }
    }

    /// Whether the leader may log its own removals, such as evictions and expiries.
    #[inline]
    pub fn admits_removals(&self) -> bool {
        !self.offer.has_frozen_copy || self.verdict(Demand::REMOVAL) == Verdict::Admit
    }

    /// What the shard may still take. `None` if nothing limits that.
    pub fn headroom(&self) -> Option<Headroom> {
        if self.offer.stays_critical() { Some(Headroom::CRITICAL) } else { self.node.headroom() }
    }

    /// Whether that is nothing.
    pub fn has_no_headroom(&self) -> bool {
        self.node.is_full() || self.offer.stays_critical()
    }

    /// Whether this node reclaims memory, or any member is short.
    pub fn is_scarce(&self) -> bool {
        self.reclaiming.is_active() || self.offer.is_short() || self.node.is_short()
    }

    /// What the logged script sources may total. They take the memory of all members.
    pub fn source_bytes_max(&self) -> usize {
        if self.offer.is_short() { KEPT_BYTES_MIN } else { self.reclaiming.kept_bytes_max() }
    }

    /// What an attempt may keep of its predictions. Without any, a script takes a round trip for each step, and may time out.
    pub fn prediction_bytes_max(&self) -> usize {
        let least_bytes = if self.offer.is_critical { 0 } else { PREDICTION_BYTES_MIN };
        self.reclaiming.kept_bytes_max().max(least_bytes)
    }
}
