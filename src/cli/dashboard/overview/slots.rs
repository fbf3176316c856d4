//! The slot map: each slot's owner, its migration target, and whether its requests are waiting for a leader.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, GroupsConfig, SLOT_COUNT, ShardId, ShardName};

/// All slots in order. Empty if there is no cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SlotMap(Vec<SlotSpan>);

/// Consecutive slots in the same state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SlotSpan {
    pub first: u16,
    /// The last slot, inclusive.
    pub last: u16,
    /// Their owner.
    pub shard: MappedShard,
    /// The migration target, if they are to move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<MappedShard>,
    /// Whether their owner has no leader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
}

/// A shard on the map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct MappedShard {
    pub name: ShardName,
    /// A stable number that selects the colour.
    #[serde(skip)]
    pub number: usize,
}

impl SlotSpan {
    /// Whether the two spans differ only in their slot range.
    pub fn is_like(&self, other: &Self) -> bool {
        (&self.shard, &self.to, self.waits) == (&other.shard, &other.to, other.waits)
    }
}

impl SlotMap {
    /// The map of a catalog. `waiting` holds the shards without a leader.
    pub fn of(catalog: &Catalog, waiting: &BTreeSet<ShardId>) -> Self {
        let mapped = |shard: &crate::topology::ShardRecord| {
            (shard.id, MappedShard { name: shard.name.clone(), number: shard.id.0.saturating_sub(1) as usize })
        };
        let shards: BTreeMap<ShardId, MappedShard> = catalog.shards.iter().map(mapped).collect_map();
        let mut map = Self::default();
        crate::topology::plan::runs(catalog, |owner, target, (first, last)| {
            let (shard, to) = (shards[&owner].clone(), (target != owner).then(|| shards[&target].clone()));
            map.push(SlotSpan { first, last, shard, to, waits: waiting.contains(&owner) });
        });
        map
    }

    /// The map of groups of Redis servers. `waits` is called with a shard's index in the file.
    pub fn of_redis(config: &GroupsConfig, waits: impl Fn(usize) -> bool) -> Self {
        let span = |run: crate::topology::config::SlotRun| {
            let shard = MappedShard { name: config.shards[run.shard].name.clone(), number: run.shard };
            SlotSpan { first: run.first, last: run.last, shard, to: None, waits: waits(run.shard) }
        };
        Self(config.slots().into_iter().map(span).collect())
    }

    fn push(&mut self, span: SlotSpan) {
        match self.0.last_mut() {
            Some(run) if run.is_like(&span) => run.last = span.last,
            _ => self.0.push(span),
        }
    }

    /// The map after all migrations have completed.
    pub fn arrived(&self) -> Self {
        let mut map = Self::default();
        for span in &self.0 {
            let shard = span.to.as_ref().unwrap_or(&span.shard).clone();
            map.push(SlotSpan { first: span.first, last: span.last, shard, to: None, waits: false });
        }
        map
    }

    /// The spans in slot order.
    pub fn spans(&self) -> &[SlotSpan] {
        &self.0
    }

    /// Scales the map to `count` cells of equal width. Each cell shows the worst state of any slot in it.
    pub fn cells(&self, count: usize) -> Vec<&SlotSpan> {
        let cell = |number: usize| {
            let (first, end) = (number * SLOT_COUNT / count, (number + 1) * SLOT_COUNT / count);
            let from = self.0.partition_point(|span| usize::from(span.last) < first);
            let within = self.0[from..].iter().take_while(|span| usize::from(span.first) < end);
            let width = |span: &SlotSpan| end.min(usize::from(span.last) + 1) - first.max(usize::from(span.first));
            within.max_by_key(|span| (span.waits, span.to.is_some(), width(span)))
        };
        (0..count).filter_map(cell).collect()
    }
}
