//! What nodes measure for each slot, and what the catalog's leader concludes from it (docs/internals/balance.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::measures::key_text;
use crate::topology::catalog::autopilot::Decision;
use crate::topology::slot::hash_tag;
use crate::topology::{Database, ShardId, ShardName, Slot};

/// One node's measurements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotLoadReport {
    /// For how long it has been counting.
    pub up_ms: u64,
    /// The work that each slot has caused in that time, unless it is none.
    pub work: Vec<(Slot, u64)>,
    /// The keys of the latest work. Each stands for the same amount.
    pub busy_keys: Vec<KeySample>,
    /// The shards that it leads.
    pub led: Vec<ShardId>,
    /// The size of their slots that are not empty.
    pub bytes: Vec<(Slot, u64)>,
    /// Keys of the slots that have over half of such a shard's data.
    pub large_keys: Vec<KeySample>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySample {
    pub slot: Slot,
    database: Database,
    key: String,
    tag: Option<String>,
}

impl KeySample {
    pub fn new(database: Database, key: &[u8]) -> Self {
        let tag = Some(hash_tag(key)).filter(|tag| tag.len() < key.len());
        Self { slot: database.slot(key), database, key: key_text(key), tag: tag.map(key_text) }
    }

    /// Names what most of a slot's samples have in common: their key, or else their whole database, or else their hash tag.
    pub fn common_cause(samples: &[Self], slot: Slot) -> Option<String> {
        let samples = Vec::from_iter(samples.iter().filter(|sample| sample.slot == slot));
        let most = |name: fn(&Self) -> Option<String>| {
            let mut counts: BTreeMap<String, usize> = BTreeMap::new();
            for name in samples.iter().filter_map(|sample| name(sample)) {
                *counts.entry(name).or_default() += 1;
            }
            counts.into_iter().find(|(_, count)| 2 * count > samples.len()).map(|(name, _)| name)
        };
        most(|it| Some(it.key_name()))
            .or_else(|| most(|it| it.database.is_whole().then(|| it.database.to_string())))
            .or_else(|| most(|it| it.tag.as_ref().map(|tag| format!("hash tag {{{tag}}}"))))
    }

    fn key_name(&self) -> String {
        let Self { key, database, .. } = self;
        if database.is_first() { format!("key {key}") } else { format!("key {key} in {database}") }
    }
}

/// The state after the latest measurement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotReport {
    /// The minutes whose load is known, up to ten.
    pub measurements: usize,
    /// The open shards with a weight above 0.
    pub shards: Vec<ShardShare>,
    /// Why the cluster does not act, although it may.
    pub waiting: Option<String>,
    /// What it would decide if it did not wait, or with `slots = "measured"`.
    pub planned: Vec<Decision>,
}

/// What a shard has, in percent of its share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardShare {
    pub shard: ShardName,
    pub size_percent: u64,
    /// The mean of the measurements.
    pub load_percent: u64,
    /// Whether it has too much of either, or too little, by enough to act on.
    pub is_uneven: bool,
    pub oversized: Option<OversizedSlot>,
}

/// A slot with over half of the data or work of a shard that is uneven, or lacks CPU time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OversizedSlot {
    pub slot: Slot,
    pub measure: Measure,
    /// Its part of the shard.
    pub percent: u64,
    /// Its key, hash tag or database, if one stands out.
    pub cause: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Measure {
    Size,
    Load,
}

impl SlotReport {
    pub fn uneven(&self) -> impl Iterator<Item = &ShardShare> {
        self.shards.iter().filter(|share| share.is_uneven)
    }
}

impl ShardShare {
    /// Like `s1 has 102% of its share of the data, and 190% of the load`.
    pub fn text(&self) -> String {
        let Self { shard, size_percent, load_percent, .. } = self;
        format!("{shard} has {size_percent}% of its share of the data, and {load_percent}% of the load")
    }
}

impl OversizedSlot {
    /// Like `hash tag {a} (slot 7) has 80% of its load`.
    pub fn text(&self) -> String {
        let Self { slot, measure, percent, cause } = self;
        let what = cause.as_ref().map_or_else(|| format!("slot {slot}"), |cause| format!("{cause} (slot {slot})"));
        format!("{what} has {percent}% of its {}", if *measure == Measure::Size { "data" } else { "load" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Spread;

    #[test]
    fn the_narrowest_common_cause_is_named() {
        let cause = |number: u8, keys: &[&str]| {
            let database = Spread::DEFAULT.selection(number).database;
            let samples = Vec::from_iter(keys.iter().map(|key| KeySample::new(database, key.as_bytes())));
            KeySample::common_cause(&samples, samples[0].slot)
        };
        assert_eq!(cause(0, &["{t}a", "{t}a", "{t}b", "other"]).unwrap(), "key {t}a");
        assert_eq!(cause(0, &["{t\n}a", "{t\n}b", "{t\n}c"]).unwrap(), r"hash tag {t\n}");
        assert_eq!(cause(3, &["{t}a", "{t}b", "c"]).unwrap(), "database 3");
        assert_eq!(cause(3, &["a"]).unwrap(), "key a in database 3");
        assert_eq!(cause(0, &["t", "{t}b"]), None);
    }
}
