//! The [permits](crate::node::memory::permits) of a replica's large fetches (docs/internals/containers.md).
//!
//! A large value cannot be dropped again until it has been used, and stored if that has changed it. Its permit lasts that long, so that
//! the replicas of a node cannot each load one at the same time, whether for a client, for apply or during a replay.
//!
//! Invariant (M23): the replica that has the node's oldest such permit never waits for another while that wait keeps it from returning
//! the first. So some request or entry always finishes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::pins::Pins;
use crate::keyspace::{Address, Keyspace};
use crate::net::{Moment, lock};
use crate::node::memory::permits::{Claim, Lane, Permit, Permits};

/// A smaller value needs no permit. A fetch of unknown size reads no more than this.
pub const LARGE_BYTES_MIN: u64 = 128 << 10;
/// A value is in memory as it is stored, as it is decoded, and as a checkpoint encodes it.
const COPIES: u64 = 3;
/// A permit ends after this long even if no checkpoint succeeds, as on a full disk.
const HELD_MAX: Duration = Duration::from_secs(30);

/// The order in which the permits of a node's fetches were granted. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct GrantOrder(Arc<Mutex<Numbers>>);

#[derive(Debug, Default)]
struct Numbers {
    last: u64,
    held: BTreeSet<u64>,
}

#[derive(Debug)]
struct Held {
    address: Address,
    number: u64,
    since: Moment,
    stage: Stage,
    order: GrantOrder,
    _permit: Permit,
}

impl Drop for Held {
    fn drop(&mut self) {
        lock(&self.order.0).held.remove(&self.number);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Fetching,
    /// It is pinned or dirty.
    Loaded,
    /// The running checkpoint has its change.
    Storing,
}

/// Who asks for a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It is fetched ahead of its use.
    Ahead,
    Request,
    /// Apply cannot stop for a checkpoint in the middle of a pack (D11).
    Apply {
        is_within_entry: bool,
    },
}

#[derive(Debug, Default)]
pub struct FetchPermits {
    permits: Permits,
    order: GrantOrder,
    owner: u64,
    /// The oldest first.
    held: Vec<Held>,
    wants_checkpoint: bool,
}

impl FetchPermits {
    pub const fn new(permits: Permits, order: GrantOrder, owner: u64) -> Self {
        Self { permits, order, owner, held: Vec::new(), wants_checkpoint: false }
    }

    /// The same node's permits, for the replica's next keyspace.
    pub fn renewed(&mut self) -> Self {
        self.held.clear();
        Self::new(self.permits.clone(), self.order.clone(), self.owner)
    }

    pub const fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether another fetch waits for a permit that only a checkpoint can free.
    pub const fn wants_checkpoint(&self) -> bool {
        self.wants_checkpoint
    }

    /// Whether a fetch of a large value may start. If so, it must.
    pub fn admits(
        &mut self,
        address: Address,
        urgency: Urgency,
        keyspace: &Keyspace,
        pins: &Pins,
        now: Moment,
    ) -> bool {
        let bytes = COPIES * keyspace.disk().known_bytes_at(address);
        let permit = if urgency == Urgency::Ahead {
            self.permits.take_if_free(Lane::Fetches, bytes)
        } else if self.blocks_oldest(urgency, keyspace, pins) {
            Some(self.permits.force(Lane::Fetches, bytes))
        } else {
            self.permits.claim(Claim { lane: Lane::Fetches, owner: self.owner, bytes }, now)
        };
        let Some(_permit) = permit else { return false };
        let mut numbers = lock(&self.order.0);
        numbers.last += 1;
        let number = numbers.last;
        numbers.held.insert(number);
        self.held.push(Held {
            address,
            number,
            since: now,
            stage: Stage::Fetching,
            order: self.order.clone(),
            _permit,
        });
        true
    }

    /// Whether this replica has the node's oldest permit, and cannot return it before this fetch.
    fn blocks_oldest(&self, urgency: Urgency, keyspace: &Keyspace, pins: &Pins) -> bool {
        let Some(oldest) = self.held.first() else { return false };
        if lock(&self.order.0).held.first() != Some(&oldest.number)
            || self.held.iter().any(|it| it.stage == Stage::Fetching)
        {
            return false;
        }
        let is_pinned = keyspace.disk().is_pinned(oldest.address);
        match urgency {
            Urgency::Apply { is_within_entry } => is_pinned || is_within_entry,
            // The pins of a request that has continued end without any fetch.
            _ => is_pinned && !pins.contains(oldest.address),
        }
    }

    pub fn fetched(&mut self, address: Address) {
        for held in self.held.iter_mut().filter(|held| held.address == address) {
            held.stage = Stage::Loaded;
        }
    }

    pub fn checkpoint_begins(&mut self, keyspace: &Keyspace) {
        self.wants_checkpoint = false;
        for held in &mut self.held {
            if held.stage == Stage::Loaded && keyspace.disk().dirty_bytes_at(held.address) > 0 {
                held.stage = Stage::Storing;
            }
        }
    }

    /// A value that keeps changing is never clean. It returns its permit all the same, and the gauge counts it from then on.
    pub fn checkpoint_ended(&mut self) {
        self.held.retain(|held| held.stage != Stage::Storing);
    }

    /// Returns the permits of the values that could be dropped now.
    pub fn review(&mut self, keyspace: &Keyspace, now: Moment) {
        let is_dirty = |held: &Held| keyspace.disk().dirty_bytes_at(held.address) > 0;
        self.held.retain(|held| {
            let is_needed = held.stage == Stage::Fetching || keyspace.disk().is_pinned(held.address) || is_dirty(held);
            is_needed && now.since(held.since) < HELD_MAX
        });
        self.wants_checkpoint = self.held.iter().any(is_dirty) && self.permits.is_contended(Lane::Fetches, now);
    }
}
