//! The map of slots: who owns which, where they go, and whose requests wait.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::topology::{Catalog, RedisConfig, SLOT_COUNT, ShardId, ShardName};

/// All slots, in order; none where there is no cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SlotMap(Vec<SlotSpan>);

/// Slots in a row that are alike.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SlotSpan {
    /// The first.
    pub first: u16,
    /// The last, included.
    pub last: u16,
    /// Their owner.
    pub shard: MappedShard,
    /// Who is to own them, if that is another.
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
    /// Its name.
    pub name: ShardName,
    /// A number that stays, to choose a colour by.
    #[serde(skip)]
    pub number: usize,
}

impl SlotSpan {
    /// Whether they differ only in where they are.
    pub fn is_like(&self, other: &Self) -> bool {
        (&self.shard, &self.to, self.waits) == (&other.shard, &other.to, other.waits)
    }
}

impl SlotMap {
    /// Of a catalog in which these shards have no leader.
    pub fn of(catalog: &Catalog, waiting: &BTreeSet<ShardId>) -> Self {
        let mapped = |shard: &crate::topology::ShardRecord| {
            (shard.id, MappedShard { name: shard.name.clone(), number: shard.id.0.saturating_sub(1) as usize })
        };
        let shards: BTreeMap<ShardId, MappedShard> = catalog.shards.iter().map(mapped).collect();
        let mut map = Self::default();
        crate::topology::plan::runs(catalog, |owner, target, (first, last)| {
            let (shard, to) = (shards[&owner].clone(), (target != owner).then(|| shards[&target].clone()));
            map.push(SlotSpan { first, last, shard, to, waits: waiting.contains(&owner) });
        });
        map
    }

    /// Of groups of Redis servers; `waits` is asked with a shard's place in the file.
    pub fn of_redis(config: &RedisConfig, waits: impl Fn(usize) -> bool) -> Self {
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

    /// The map when all that moves has arrived.
    pub fn arrived(&self) -> Self {
        let mut map = Self::default();
        for span in &self.0 {
            let shard = span.to.as_ref().unwrap_or(&span.shard).clone();
            map.push(SlotSpan { first: span.first, last: span.last, shard, to: None, waits: false });
        }
        map
    }

    /// The runs.
    pub fn spans(&self) -> &[SlotSpan] {
        &self.0
    }

    /// The map in so many cells of one width. Each shows the worst that is in it, however little of it there is.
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
