//! Determines what blocks a change of which databases are spread. No I/O.
//!
//! A number that switches between spread and whole refers to a different database, so clients would no longer see its keys. The change
//! waits until all shard leaders report that it has none. Only then is it worth a `write_pause`, which establishes that.

use crate::protocol::internal::control::{Hindrance, ReplicaReport};
use crate::protocol::internal::frame::Role;
use crate::topology::gates::WRITE_PAUSES_FROM;
use crate::topology::{Catalog, Database, ShardRecord};

/// The databases that are visible to clients under `before`, but not under `after`.
pub fn hidden(before: &Catalog, after: &Catalog) -> Vec<Database> {
    before.spread.databases().filter(|database| !after.spread.shows(*database)).collect()
}

/// What blocks a change that hides these databases, according to the replicas' reports.
pub fn hindrances(catalog: &Catalog, hidden: &[Database], replicas: &[ReplicaReport]) -> Vec<Hindrance> {
    let reason = |shard: &ShardRecord| {
        let first = hidden.first()?;
        if catalog.level < WRITE_PAUSES_FROM {
            return Some(format!("`spread` changes {first}, which needs `pontoon upgrade --finish` first"));
        }
        let leaders = replicas.iter().filter(|replica| replica.shard == shard.id && replica.role == Role::Leader);
        let Some(leader) = leaders.max_by_key(|replica| replica.term).filter(|leader| leader.readable) else {
            return Some(format!("`spread` changes {first}, and no leader has reported whether it has keys here"));
        };
        if let Some(held) = leader.databases.iter().find(|held| hidden.contains(&held.database)) {
            let (database, keys) = (held.database, held.keys);
            return Some(format!(
                "`spread` changes {database}, which has {keys} keys here that would become unreachable: flush it \
                 first, or use another number"
            ));
        }
        if let Some(silent) = shard.all_replicas().find(|it| replicas.iter().all(|report| report.replica != it.id)) {
            return Some(format!("`spread` changes {first}, and node `{}` has not reported its replica", silent.node));
        }
        // No replica counts the keys of a frozen slot.
        let moves = !catalog.moves_wanted(shard.id).is_empty();
        moves.then(|| format!("`spread` changes {first}, whose keys cannot be counted while slots move"))
    };
    let hindrance =
        |shard: &ShardRecord| Some(Hindrance { shard: shard.name.clone(), node: None, reason: reason(shard)? });
    catalog.data_shards().iter().filter_map(hindrance).collect()
}
