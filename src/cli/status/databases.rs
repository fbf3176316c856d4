//! Per-database status for `status` and `plan`, derived from the reports of the shards' leaders. No I/O.

use std::collections::BTreeMap;

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::prose::{count_of, named, size};
use crate::topology::config::MemoryConfig;
use crate::topology::{Database, ShardName};

/// A whole (single-slot) database with this many keys gets a warning: migrating its slot causes a noticeable pause.
const WHOLE_KEYS_MAX: u64 = 10_000_000;
/// It also gets one if it uses 1/N of its leader's limit on data.
const WHOLE_MEMORY_PART: u64 = 4;

/// A database that has keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DatabaseStatus {
    pub number: u8,
    /// The shard that holds the whole database, or `None` if it is spread.
    pub shard: Option<ShardName>,
    pub keys: u64,
    /// The size of one copy. A node of 0.9.0 leaves it unknown for a spread database.
    pub bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The shard in which it is nearest to its allowance.
    #[serde(skip)]
    pub fullest: Option<AllowanceUse>,
    /// Whether the eviction policy may remove its keys.
    #[serde(skip)]
    pub is_evicted: bool,
    /// Whether an import has suspended expiry in it.
    expiry_held: bool,
    /// A warning for the operator.
    pub warning: Option<String>,
}

/// What a shard holds of a database that has a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowanceUse {
    pub shard: ShardName,
    pub bytes: u64,
    pub allowance_bytes: u64,
}

impl AllowanceUse {
    pub const fn percent(&self) -> u64 {
        self.bytes.saturating_mul(100) / self.allowance_bytes
    }
}

impl DatabaseStatus {
    /// All databases that have keys in a shard with a leader, ordered by number.
    pub fn all(gathered: &Gathered) -> Vec<Self> {
        let Some(catalog) = &gathered.catalog else { return Vec::new() };
        let mut all: BTreeMap<(u8, Database), Self> = BTreeMap::new();
        let config = catalog.memory.config;
        for shard in catalog.data_shards() {
            let Some((node, leader)) = gathered.leader(shard.id) else { continue };
            let limit_bytes = gathered.report(node).map_or(0, |it| it.data_limit_bytes());
            for held in &leader.databases {
                let number = held.database.number();
                let status = all.entry((number, held.database)).or_insert_with(|| Self {
                    number,
                    shard: held.database.is_whole().then(|| shard.name.clone()),
                    bytes: Some(0),
                    quota_bytes: config.quotas.of(number),
                    is_evicted: config.policy_of(number).evicts(),
                    ..Self::default()
                });
                status.keys += held.keys;
                status.bytes = status.bytes.zip(held.bytes).map(|(sum, bytes)| sum + bytes);
                let used = held.bytes.zip(catalog.allowance(shard.id, held.database));
                let used = used.map(|(bytes, allowance_bytes)| AllowanceUse {
                    shard: shard.name.clone(),
                    bytes,
                    allowance_bytes,
                });
                status.fullest = status.fullest.take().into_iter().chain(used).max_by_key(AllowanceUse::percent);
                status.expiry_held |= held.is_held;
                status.warning = status.trouble(catalog.spread.shows(held.database), limit_bytes);
            }
        }
        all.into_values().collect()
    }

    /// Warns if several databases have keys, and the policy evicts from all of them because nothing says otherwise.
    pub fn shared_eviction(all: &[Self], config: &MemoryConfig) -> Option<String> {
        let numbers = named(all.iter().map(|it| it.number)).filter(|_| all.len() > 1 && config.evicts_anywhere())?;
        Some(format!(
            "policy {} evicts keys from databases {numbers} alike: list those that may lose keys in [memory], as in \
             `evict = [{}]`",
            config.policy.name(),
            all[0].number
        ))
    }

    /// Whether they say more than the shard table does.
    pub const fn are_shown(all: &[Self]) -> bool {
        !matches!(all, [Self { number: 0, shard: None, quota_bytes: None, .. }])
    }

    /// One line per database, if they are shown.
    pub fn lines(all: &[Self]) -> Vec<String> {
        let line = |Self { number, shard, keys, bytes, quota_bytes, .. }: &Self| {
            let bytes = bytes.map(|bytes| format!(", {}", size(bytes))).unwrap_or_default();
            let quota = quota_bytes.map(|bytes| format!(" of a quota of {}", size(bytes))).unwrap_or_default();
            let place = shard.as_ref().map_or_else(|| "spread".to_owned(), |shard| format!("all in shard {shard}"));
            format!("database {number}: {keys} keys{bytes}{quota}, {place}")
        };
        if Self::are_shown(all) { all.iter().map(line).collect() } else { Vec::new() }
    }

    /// Explains why the shards hold more keys than the databases, if they do.
    pub fn internal_keys(all: &[Self], keys_of_shards: u64) -> Option<String> {
        let internal = keys_of_shards.saturating_sub(all.iter().map(|database| database.keys).sum());
        (internal > 0).then(|| {
            format!(
                "KEYS includes {}, such as the script cache, which DBSIZE leaves out",
                count_of(internal as usize, "internal key")
            )
        })
    }

    fn trouble(&self, is_shown: bool, limit_bytes: u64) -> Option<String> {
        let Self { number, keys, .. } = self;
        if !is_shown {
            return Some(format!(
                "database {number} has {keys} keys from before `spread` changed, which no client sees: change it back to see them; FLUSHALL removes them"
            ));
        }
        if self.expiry_held {
            return Some(format!(
                "database {number}: nothing expires until its import ends; `pontoon import --release --db {number} \
                 --to PROXY` abandons the import"
            ));
        }
        let (shard, bytes) = (self.shard.as_ref()?, self.bytes?);
        let is_large = *keys >= WHOLE_KEYS_MAX || limit_bytes > 0 && bytes >= limit_bytes / WHOLE_MEMORY_PART;
        is_large.then(|| {
            format!("database {number} has {keys} keys ({}) in one slot of shard {shard}: more shards do not help it, unless it is spread", size(bytes))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{DatabaseSet, EvictionPolicy};

    #[test]
    fn databases_that_share_a_policy_are_named_until_evict_says_which_may_lose_keys() {
        let all = [0, 2].map(|number| DatabaseStatus { number, ..DatabaseStatus::default() });
        let cache = MemoryConfig { policy: EvictionPolicy::AllkeysLru, ..MemoryConfig::default() };
        assert!(DatabaseStatus::shared_eviction(&all, &cache).unwrap().contains("databases 0, 2"));
        let listed = MemoryConfig { evict: Some(DatabaseSet::ALL), ..cache };
        for (all, config) in [(&all[..1], cache), (&all, listed), (&all, MemoryConfig::default())] {
            assert_eq!(DatabaseStatus::shared_eviction(all, &config), None);
        }
    }

    #[test]
    fn a_database_is_warned_of_when_it_outgrows_its_slot_or_nobody_sees_it() {
        let whole = |keys| DatabaseStatus {
            number: 1,
            shard: Some(ShardName::new("a")),
            keys,
            bytes: Some(1000),
            ..DatabaseStatus::default()
        };
        assert_eq!([0, 4004, 4000].map(|limit| whole(5).trouble(true, limit).is_some()), [false, false, true]);
        assert!(whole(WHOLE_KEYS_MAX).trouble(true, 0).unwrap().contains("in one slot of shard a"));
        assert_eq!(DatabaseStatus { shard: None, ..whole(WHOLE_KEYS_MAX) }.trouble(true, 1), None);
        assert!(whole(5).trouble(false, 0).unwrap().starts_with("database 1 has 5 keys from before"));
    }
}
