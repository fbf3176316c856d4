//! Holds back an edit that would end search while an index exists. `disk` cannot be undone.

use crate::protocol::internal::control::{Hindrance, ReplicaReport};
use crate::protocol::internal::frame::Role;
use crate::protocol::script::registry_slot;
use crate::topology::{Catalog, Database};

fn obstacle(catalog: &Catalog) -> Option<&'static str> {
    if catalog.memory.config.has_disk() {
        Some("`disk`")
    } else {
        (!catalog.spread.shows(Database::FIRST)).then_some("a `spread` without 0")
    }
}

/// The new setting that search does not work with, if any.
pub fn ending_setting(before: &Catalog, after: &Catalog) -> Option<&'static str> {
    obstacle(after).filter(|_| obstacle(before).is_none())
}

pub fn hindrance(catalog: &Catalog, setting: &str, replicas: &[ReplicaReport]) -> Option<Hindrance> {
    let shard = catalog.owner(registry_slot());
    let is_reported = replicas.iter().any(|it| it.shard == shard.id && it.role == Role::Leader && it.readable);
    // No shard defines them while their slot is frozen, but all still keep them.
    let is_moving = !catalog.moves_wanted(shard.id).is_empty();
    let mut reports = replicas.iter().filter(|it| it.role == Role::Leader).filter_map(|it| it.activity.indexes);
    let reason = if reports.any(|it| it.defined > 0 || is_moving && it.kept > 0) {
        "the cluster has search indexes: drop those that `FT._LIST` shows with `FT.DROPINDEX` first"
    } else if is_reported {
        return None;
    } else {
        "no leader has reported whether there are search indexes"
    };
    Some(Hindrance {
        shard: shard.name.clone(),
        node: None,
        reason: format!("search does not work with {setting}, and {reason}"),
    })
}
