//! Per-database status for `status` and `plan`, derived from the reports of the shards' leaders. No I/O.

use std::collections::BTreeMap;

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::prose::{count_of, size};
use crate::topology::{Database, ShardName};

/// A whole (single-slot) database with this many keys gets a warning: migrating its slot causes a noticeable pause.
const WHOLE_KEYS_MAX: u64 = 10_000_000;
/// It also gets one if it uses 1/N of its leader's limit on data.
const WHOLE_MEMORY_PART: u64 = 4;

/// A database that has keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DatabaseStatus {
    number: u8,
    /// The shard that holds the whole database, or `None` if it is spread.
    shard: Option<ShardName>,
    pub keys: u64,
    /// Known only for a whole database.
    bytes: Option<u64>,
    /// Whether an import has suspended expiry in it.
    expiry_held: bool,
    /// A warning for the operator.
    pub warning: Option<String>,
}

impl DatabaseStatus {
    /// All databases that have keys in a shard with a leader, ordered by number.
    pub fn all(gathered: &Gathered) -> Vec<Self> {
        let Some(catalog) = &gathered.catalog else { return Vec::new() };
        let mut all: BTreeMap<(u8, Database), Self> = BTreeMap::new();
        for shard in catalog.data_shards() {
            let Some((node, leader)) = gathered.leader(shard.id) else { continue };
            let limit_bytes = gathered.report(node).map_or(0, |it| it.data_limit_bytes());
            for held in &leader.databases {
                let (number, shard) = (held.database.number(), held.database.is_whole().then(|| shard.name.clone()));
                let status = Self { number, shard, keys: 0, bytes: held.bytes, expiry_held: false, warning: None };
                let status = all.entry((number, held.database)).or_insert(status);
                status.keys += held.keys;
                status.expiry_held |= held.is_held;
                status.warning = status.trouble(catalog.spread.shows(held.database), limit_bytes);
            }
        }
        all.into_values().collect()
    }

    /// One line per database, or nothing if only a spread database 0 is used, which the shard table already covers.
    pub fn lines(all: &[Self]) -> Vec<String> {
        let line = |Self { number, shard, keys, bytes, .. }: &Self| match shard {
            Some(shard) => {
                format!("database {number}: {keys} keys, {}, all in shard {shard}", size(bytes.unwrap_or(0)))
            }
            None => format!("database {number}: {keys} keys, spread"),
        };
        if matches!(all, [Self { number: 0, shard: None, .. }]) { Vec::new() } else { all.iter().map(line).collect() }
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

    #[test]
    fn a_database_is_warned_of_when_it_outgrows_its_slot_or_nobody_sees_it() {
        let whole = |keys| DatabaseStatus {
            number: 1,
            shard: Some(ShardName::new("a")),
            keys,
            bytes: Some(1000),
            expiry_held: false,
            warning: None,
        };
        assert_eq!([0, 4004, 4000].map(|limit| whole(5).trouble(true, limit).is_some()), [false, false, true]);
        assert!(whole(WHOLE_KEYS_MAX).trouble(true, 0).unwrap().contains("in one slot of shard a"));
        assert_eq!(DatabaseStatus { shard: None, ..whole(WHOLE_KEYS_MAX) }.trouble(true, 1), None);
        assert!(whole(5).trouble(false, 0).unwrap().starts_with("database 1 has 5 keys from before"));
    }
}
