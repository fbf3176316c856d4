//! Reports from this node's shard leaders to the catalog: slots owned under new epochs, the membership after a replica has left, and
//! that a removed shard can be retired.
//!
//! A report is repeated, at most once per `PERIOD`, until the catalog reflects it. So the sender keeps no record of what it sent, and a
//! lost, duplicated or delayed report is harmless.

use super::migration::failpoints::{Point, reached};
use super::replica::Replica;
use crate::topology::{Catalog, CatalogCommand, ReplicaId};

/// The reports of `replica` that `catalog` does not reflect yet.
pub fn due(replica: &Replica, catalog: &Catalog) -> Vec<CatalogCommand> {
    if !replica.group().leads_surely() || replica.failure().is_some() {
        return Vec::new();
    }
    let owned = replica.unreported_slots(catalog);
    let owners = (!owned.is_empty()).then_some(CatalogCommand::RecordOwners { shard: replica.shard(), owned });
    let retired = replica.may_retire(catalog).then_some(CatalogCommand::RetireShard { shard: replica.shard() });
    if retired.is_some() {
        reached(Point::RetireReported);
    }
    members(replica, catalog).into_iter().chain(owners).chain(retired).collect()
}

/// Reports the group's membership once a departing replica has left.
fn members(replica: &Replica, catalog: &Catalog) -> Option<CatalogCommand> {
    let record = catalog.shard(replica.shard())?;
    let (members, point) = (replica.group().members(), replica.group().applied());
    let left = record.leaving.iter().any(|leaving| !members.contains(leaving.id));
    // This report may destroy the departed replica. So no restarted member may still need it, and no leader may be able to add it.
    if !left || !replica.group().members_are_settled() || super::members::may_be_brought_in(replica.group(), record) {
        return None;
    }
    let mut ids: Vec<ReplicaId> = members.all().collect();
    ids.sort_unstable();
    ids.dedup();
    Some(CatalogCommand::RecordMembers {
        shard: replica.shard(),
        index: point.index,
        revision: catalog.revision,
        members: ids,
    })
}
