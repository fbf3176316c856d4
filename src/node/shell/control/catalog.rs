//! Reconciles a node with the catalog: the node bootstraps or joins its assigned replicas, and connects to its peers.

use std::rc::Rc;
use std::time::Duration;

use super::backup;
use super::removal::Removals;
use crate::net::{spawn_blocking, spawn_local};
use crate::node::replica::Replica;
use crate::node::shell::data_dir::NodeDataError;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::tier::ReplicaFiles;
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::topology::{Catalog, CatalogOutcome, Incarnation, LogIndex, NodeName, ReplicaId, ShardId};

const RETRY: Duration = Duration::from_millis(100);
/// The retry interval and the attempt limit for the campaigns of a new shard's first leader.
const STAND_AGAIN: Duration = Duration::from_millis(25);
const STANDS_MAX: u32 = 20;
/// The retry interval when the disk is full.
const NO_ROOM_RETRY: Duration = Duration::from_secs(1);
/// The retry interval after a refused registration.
const REFUSED_RETRY: Duration = Duration::from_secs(1);

/// Acts on every revision of the catalog.
pub async fn follow(shared: SharedNode, removals: Removals, disk_lost: bool) {
    let signals = shared.borrow().signals();
    let changed = &signals.reconcile;
    let mut told = None;
    loop {
        shared.borrow().engines().note_activity();
        let Some(catalog) = shared.borrow().supervisor().catalog().cloned() else {
            changed.notified().await;
            continue;
        };
        let again = match act(&shared, &catalog, &removals, disk_lost).await {
            Ok(()) => None,
            Err(Hindrance::NoRoom) => {
                tracing::warn!(revision = %catalog.revision, "no replica can be added or removed here while the disk is full or files are missing");
                Some(NO_ROOM_RETRY)
            }
            Err(Hindrance::Unheard(error)) => {
                tracing::debug!("not registered yet: {error}");
                Some(RETRY)
            }
            Err(Hindrance::Refused(reason)) => {
                if told.as_ref() != Some(&reason) {
                    tracing::error!("the cluster refuses this node, retrying: {reason}");
                }
                told = Some(reason);
                Some(REFUSED_RETRY)
            }
        };
        match again {
            Some(pause) => drop(tokio::time::timeout(pause, changed.notified()).await),
            None => changed.notified().await,
        }
    }
}

/// Destroys the replicas of a removed node, and stops the node once none is left.
fn end_removed(node: &mut Node, removals: &Removals, catalog: &Catalog, removed: &NodeDataError) {
    removals.destroy_unlisted(node, catalog);
    match removed {
        _ if !removals.is_empty() => {}
        // A service manager restarts only a process that has failed.
        NodeDataError::AddedAgain { .. } => node.fail(removed.to_string()),
        _ => node.leave(&removed.to_string()),
    }
}

/// Why a node has not fully applied the catalog yet.
enum Hindrance {
    /// The catalog's leader was not reached.
    Unheard(String),
    /// The catalog's leader refused the registration.
    Refused(String),
    NoRoom,
}

/// Applies the current revision.
async fn act(shared: &SharedNode, catalog: &Catalog, removals: &Removals, disk_lost: bool) -> Result<(), Hindrance> {
    let (name, mine, retired) = {
        let node = shared.borrow();
        (node.name().clone(), node.data().incarnation(), node.data().check_not_retired(catalog))
    };
    let is_kept = shared.borrow_mut().keep_catalog(catalog);
    match retired {
        Ok(()) => {}
        Err(NodeDataError::Removed { .. } | NodeDataError::AddedAgain { .. }) if !is_kept => {
            return Err(Hindrance::NoRoom);
        }
        Err(removed @ (NodeDataError::Removed { .. } | NodeDataError::AddedAgain { .. })) => {
            end_removed(&mut shared.borrow_mut(), removals, catalog, &removed);
            return Ok(());
        }
        Err(error) => {
            shared.borrow_mut().fail(error.to_string());
            return Ok(());
        }
    }
    match catalog.nodes.get(&name).map(|record| record.incarnation) {
        None => Ok(()),
        Some(Some(known)) if known == mine => {
            shared.borrow_mut().check_address(catalog);
            // Removing and adding replicas both require the catalog's copy to be on disk.
            if is_kept {
                removals.destroy_unlisted(&mut shared.borrow_mut(), catalog);
            }
            let (first_of, all_came) =
                if is_kept { create_replicas(shared, catalog, removals).await } else { (Vec::new(), false) };
            let node = &mut *shared.borrow_mut();
            for (shard, id) in first_of {
                spawn_local(stand(Rc::clone(shared), shard, id));
            }
            node.reconcile_links(shared);
            node.wake();
            if all_came { Ok(()) } else { Err(Hindrance::NoRoom) }
        }
        Some(_) if !is_kept => Err(Hindrance::NoRoom),
        Some(Some(known)) => {
            tracing::debug!(%known, %mine, "requesting to replace the lost data directory with this empty one");
            register(shared, name, mine, disk_lost).await
        }
        Some(None) => register(shared, name, mine, disk_lost).await,
    }
}

/// Registers this node's incarnation. The result appears in the next revision.
async fn register(
    shared: &SharedNode,
    name: NodeName,
    incarnation: Incarnation,
    disk_lost: bool,
) -> Result<(), Hindrance> {
    let (operator, targets) = (shared.borrow().operator(), shared.borrow().targets());
    let request = ControlRequest::Register { name, incarnation, disk_lost };
    match operator.ask_leader(&targets, &request).await {
        Ok(ControlReply::Decided(CatalogOutcome::Refused { reason, .. })) => Err(Hindrance::Refused(reason)),
        Ok(ControlReply::Decided(_)) => Ok(()),
        Ok(other) => Err(Hindrance::Unheard(format!("an answer to another question: {other:?}"))),
        Err(error) => Err(Hindrance::Unheard(error.to_string())),
    }
}

/// Creates the replicas assigned to this node. Returns those that should lead first, and whether there was disk space for all.
async fn create_replicas(
    shared: &SharedNode,
    catalog: &Catalog,
    removals: &Removals,
) -> (Vec<(ShardId, ReplicaId)>, bool) {
    let name = shared.borrow().name().clone();
    let (mut first_of, mut all_came) = (Vec::new(), true);
    for (shard, record) in catalog.replicas_on(&name) {
        if shared.borrow().supervisor().replica_id(shard.id).is_some() || removals.is_under_way(shard.id) {
            continue;
        }
        let born_here = shard.birth.iter().any(|b| b.id == record.id);
        let made = if born_here && shard.seeded.is_some() {
            backup::seed_replica(shared, catalog, shard, record.id).await
        } else if born_here && shard.id != ShardId::CATALOG {
            shared.borrow_mut().data_mut().give_birth(catalog, shard, record.id)
        } else {
            shared.borrow_mut().data_mut().newcomer(shard, record.id)
        };
        let node = &mut *shared.borrow_mut();
        match made {
            Ok(mut replica) => {
                if born_here && shard.birth_slots.is_empty() {
                    replica.hold_whole_log(node.now());
                }
                let has_nothing = replica.applied() == LogIndex(0);
                if has_nothing && shard.all_replicas().count() == 1 {
                    tracing::error!(
                        shard = %shard.name, slots = catalog.slot_count(shard.id),
                        "the shard is lost: its only replica was on the disk that this node lost; it will not be recreated empty"
                    );
                }
                tracing::info!(shard = %shard.name, replica = %record.id, "replica {}", if born_here { "formed" } else { "joins" });
                // The first node of the list leads first. The others campaign only after their election timeout.
                if shard.birth.first().is_some_and(|b| b.id == record.id) {
                    first_of.push((shard.id, record.id));
                }
                node.supervisor_mut().add_replica(replica);
            }
            Err(NodeDataError::OtherReplica { .. }) => removals.destroy_leftovers(node, &[shard.id]),
            Err(NodeDataError::Storage(error)) if error.may_pass() => all_came = false,
            Err(error) => {
                node.fail(format!("{error}{}", error.advice()));
                return (first_of, all_came);
            }
        }
    }
    // The snapshots of a recovery arrive before the catalog has their shards (L7).
    if all_came && catalog.recovery.is_none() && shared.borrow().supervisor().revision() == catalog.revision {
        forget_births(&shared.borrow());
    }
    (first_of, all_came)
}

/// Removes what a restore has sent, apart from the stores that replicas have taken over.
fn forget_births(node: &Node) {
    match node.data().forget_births() {
        Ok(shards) if shards.is_empty() => {}
        Ok(shards) => {
            let files = node.data().snapshots();
            spawn_blocking(move || shards.into_iter().for_each(|shard| files.remove_unused_stores(shard)));
        }
        Err(error) => tracing::warn!("cannot remove the snapshots sent by a restore: {error}"),
    }
}

/// Campaigns until there is a leader, because the other members may not exist yet.
async fn stand(shared: SharedNode, shard: ShardId, id: ReplicaId) {
    for _ in 0..STANDS_MAX {
        let stood = shared.borrow().call(shard, move |it| {
            // Another replica may have replaced it.
            let is_needed = |replica: &&mut Replica| replica.id() == id && replica.group().leader().is_none();
            it.engine.replica_mut(shard).filter(is_needed).map(|replica| replica.group_mut().campaign()).is_some()
        });
        if stood.await != Some(true) {
            return;
        }
        tokio::time::sleep(STAND_AGAIN).await;
    }
}
