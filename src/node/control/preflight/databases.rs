//! What hinders a file that changes which databases are spread: pure.
//!
//! A number that changes sides means another database from then on, so clients would see none of the keys that it has. The file waits until
//! the leaders of all shards say that there are none. What is written in that very moment stays, and `status` names it.

use crate::protocol::internal::control::{Hindrance, ReplicaReport};
use crate::protocol::internal::frame::Role;
use crate::topology::{Catalog, Database, ShardRecord};

/// The databases that clients see by the one catalog, and not by the other.
pub fn hidden(before: &Catalog, after: &Catalog) -> Vec<Database> {
    before.spread.databases().filter(|database| !after.spread.shows(*database)).collect()
}

/// What hinders a file that hides these databases, by what replicas say.
pub fn hindrances(catalog: &Catalog, hidden: &[Database], replicas: &[ReplicaReport]) -> Vec<Hindrance> {
    let reason = |shard: &ShardRecord| {
        let first = hidden.first()?;
        let leaders = replicas.iter().filter(|replica| replica.shard == shard.id && replica.role == Role::Leader);
        let Some(leader) = leaders.max_by_key(|replica| replica.term) else {
            return Some(format!("`spread` changes {first}, and no leader says whether that has keys here"));
        };
        if let Some(held) = leader.databases.iter().find(|held| hidden.contains(&held.database)) {
            let (database, keys) = (held.database, held.keys);
            return Some(format!(
                "`spread` changes {database}, which has {keys} keys here that nobody would see again: flush it first, or use another number"
            ));
        }
        // The keys of a frozen slot are counted by nobody.
        let moves = !catalog.moves_wanted(shard.id).is_empty();
        moves.then(|| format!("`spread` changes {first}, whose keys cannot be counted while slots move"))
    };
    let hindrance =
        |shard: &ShardRecord| Some(Hindrance { shard: shard.name.clone(), node: None, reason: reason(shard)? });
    catalog.data_shards().iter().filter_map(hindrance).collect()
}
