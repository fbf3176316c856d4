//! Reconciles a node with the catalog: the node fetches the catalog, bootstraps or joins its assigned replicas, and connects to its
//! peers.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::backup;
use super::removal::Removals;
use crate::admin_client::operator::Target;
use crate::net::{spawn_blocking, spawn_local};
use crate::node::replica::Replica;
use crate::node::shell::data_dir::NodeDataError;
use crate::node::shell::runtime::dial::{self, Reached};
use crate::node::shell::runtime::{Node, SharedNode, handshake};
use crate::node::tier::ReplicaFiles;
use crate::protocol::internal::control::{ControlReply, ControlRequest, PeerRole};
use crate::protocol::internal::frame::{Assembler, Heartbeat, Kind, split_frame, split_numbered};
use crate::topology::{Catalog, CatalogOutcome, Incarnation, LogIndex, NodeName, ReplicaId, ShardId};

/// The interval between heartbeats to a member of the catalog.
const HEARTBEAT: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(100);
/// The retry interval and the attempt limit for the campaigns of a new shard's first leader.
const STAND_AGAIN: Duration = Duration::from_millis(25);
const STANDS_MAX: u32 = 20;
/// The retry interval when the disk is full.
const NO_ROOM_RETRY: Duration = Duration::from_secs(1);
/// The retry interval after a refused registration.
const REFUSED_RETRY: Duration = Duration::from_secs(1);
/// Switch to another node after this many heartbeats that are unanswered, or that go to a node outside the catalog's group.
const SILENT_HEARTBEATS_MAX: u32 = 2;
/// Switch to another node after this many heartbeats without a new revision, because a member may be partitioned too.
const NOTHING_NEW_HEARTBEATS_MAX: u32 = 12;
/// The maximum size of a catalog.
const CATALOG_BYTES_MAX: usize = 64 << 20;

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
                tracing::warn!(revision = %catalog.revision, "no replica can be added or removed here until disk space is freed");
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
    if removals.is_empty() {
        node.leave(&removed.to_string());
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
        Err(NodeDataError::Removed { .. }) if !is_kept => return Err(Hindrance::NoRoom),
        Err(removed @ NodeDataError::Removed { .. }) => {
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
            Err(NodeDataError::Storage(error)) if error.is_out_of_space() => all_came = false,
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

/// Fetches the catalog from one of its members, unless this node is itself a member that knows a leader. The first catalog comes from
/// a node listed in the local `shards.toml`.
pub async fn hear(shared: SharedNode) {
    let mut turn = 0;
    loop {
        let targets = {
            let node = shared.borrow();
            // A replica removed from the group receives nothing more, perhaps not even its removal, and then loses its leader. A failed
            // replica applies nothing.
            let hears = |r: &Replica| r.group().votes() && r.group().leader().is_some();
            let follows = |r: &Replica| r.failure().is_none() && r.machine().is_readable() && hears(r);
            let is_member = node.supervisor().catalog_replica().is_some_and(follows);
            if is_member { Vec::new() } else { members_first(node.supervisor().catalog(), node.targets()) }
        };
        let others: Vec<_> = targets.into_iter().filter(|t| t.node != *shared.borrow().name()).collect();
        if !others.is_empty() {
            let target = &others[turn % others.len()];
            if let Err(error) = hear_from(&shared, target).await {
                tracing::debug!(node = %target.node, "cannot fetch the catalog: {error}");
            }
            turn += 1;
            // No idle sleep here, because nothing else would wake this node.
            tokio::time::sleep(RETRY).await;
            continue;
        }
        let idle_sleep = shared.borrow().idle_sleep();
        idle_sleep.pause(RETRY).await;
    }
}

/// The nodes of the catalog's group, and then all others: the members may have changed while this node was away.
fn members_first(catalog: Option<&Arc<Catalog>>, all: Vec<Target>) -> Vec<Target> {
    let keeps = |target: &Target| catalog.is_some_and(|c| c.catalog_shard().any_replica_on(&target.node).is_some());
    let (mut targets, others): (Vec<_>, Vec<_>) = all.into_iter().partition(keeps);
    targets.extend(others);
    targets
}

/// Polls one node until it falls silent, or has had no newer revision for a while. Another node may have one.
async fn hear_from(shared: &SharedNode, target: &Target) -> std::io::Result<()> {
    // Connect as an operator, so that a node that lost its disk or was replaced is admitted and can learn of it.
    let Reached { stream, rest: mut unread, .. } = dial::connect(shared, target, PeerRole::Operator).await?;
    let mut assembler = Assembler::new(CATALOG_BYTES_MAX);
    let mut out = Vec::new();
    let revision = || shared.borrow().supervisor().revision();
    let (mut silent, mut nothing_new, mut known) = (0, 0, revision());
    while silent < SILENT_HEARTBEATS_MAX && nothing_new < NOTHING_NEW_HEARTBEATS_MAX {
        out.clear();
        Heartbeat { sequence: 1, revision: revision(), known: 0 }.put(&mut out);
        handshake::write_all(&stream, &out).await?;
        silent += 1;
        nothing_new = if revision() > known { 0 } else { nothing_new + 1 };
        known = revision();
        let pause = tokio::time::sleep(HEARTBEAT);
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                ready = stream.readable() => ready?,
            }
            match stream.try_read_buf(&mut unread) {
                Ok(0) => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => continue,
                other => other?,
            };
            let is_member = |catalog: &Catalog| catalog.catalog_shard().any_replica_on(&target.node).is_some();
            if shared.borrow().supervisor().catalog().is_some_and(|catalog| is_member(catalog)) {
                silent = 0;
            }
            let mut consumed = 0;
            while let Some(frame) = split_frame(&unread[consumed..]).map_err(std::io::Error::other)? {
                consumed += frame.consumed;
                let message = assembler.push(frame).map_err(std::io::Error::other)?;
                if let Some(m) = message.filter(|m| m.kind == Kind::Catalog) {
                    let (_, json) = split_numbered(m.payload).map_err(std::io::Error::other)?;
                    shared.borrow_mut().handle_catalog(json);
                }
            }
            unread.drain(..consumed);
        }
    }
    Ok(())
}
