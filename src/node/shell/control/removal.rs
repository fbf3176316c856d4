//! Destroys the replicas that the cluster has removed, and only those (docs/internals/consistency.md: named removal, R16): the catalog
//! lists that exact (shard, replica) as neither wanted nor leaving. A removed node exits when it has nothing left.
//!
//! That catalog's copy is on disk before anything is deleted (`Node::keep_catalog`). `data_dir::removal` describes the remaining order.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot::error::RecvError;
use tokio::time::sleep;

use crate::net::spawn_local;
use crate::node::shell::data_dir::NodeDataError;
use crate::node::shell::runtime::{Node, SharedNode, background};
use crate::storage::StorageError;
use crate::topology::{Catalog, ShardId};

/// The retry interval when the disk is full.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The shards whose local replicas are being destroyed.
#[derive(Clone, Debug, Default)]
pub struct Removals {
    under_way: Rc<RefCell<BTreeSet<ShardId>>>,
}

impl Removals {
    /// Whether a shard's old replica is still being destroyed. No new replica of it may be created until that ends.
    pub fn is_under_way(&self, shard: ShardId) -> bool {
        self.under_way.borrow().contains(&shard)
    }

    pub fn is_empty(&self) -> bool {
        self.under_way.borrow().is_empty()
    }

    /// Starts destroying the replicas that this catalog does not list.
    pub fn destroy_unlisted(&self, node: &mut Node, catalog: &Catalog) {
        let listed = |shard, id| catalog.shard(shard).is_some_and(|record| record.all_replicas().any(|r| r.id == id));
        for (shard, id) in Vec::from_iter(node.supervisor().replica_ids().filter(|(shard, id)| !listed(*shard, *id))) {
            if self.under_way.borrow_mut().insert(shard) {
                tracing::info!(%shard, replica = %id, "the replica is no longer a member of its shard: deleting its data");
                node.supervisor_mut().remove_replica(shard, id);
            }
        }
    }

    /// Destroys the remains of removed replicas that a crash or an older release left behind.
    pub fn destroy_leftovers(&self, node: &Node, shards: &[ShardId]) {
        for shard in shards.iter().copied().filter(|shard| node.supervisor().replica_id(*shard).is_none()) {
            tracing::info!(%shard, "deleting the leftover data of a removed replica");
            self.under_way.borrow_mut().insert(shard);
            node.supervisor().engines().post(shard, move |it| it.engine.forget_log(shard));
        }
    }

    /// Deletes a shard's remaining files once the log has forgotten it. Snapshots may be large, so this runs in the background.
    pub fn finish(&self, node: &Node, shared: &SharedNode, shard: ShardId) {
        let (snapshots, shared, removals) = (node.data().snapshots(), Rc::clone(shared), self.clone());
        spawn_local(async move {
            loop {
                let states = snapshots.clone();
                let removed = background::spawn("removal", move || states.remove_all(shard)).await;
                if removals.end(&mut shared.borrow_mut(), shard, removed) {
                    return;
                }
                sleep(RETRY_PAUSE).await;
            }
        });
    }

    /// Returns `false` if the disk is full and the removal must be retried.
    fn end(&self, node: &mut Node, shard: ShardId, removed: Result<Result<(), StorageError>, RecvError>) -> bool {
        let removed = match removed {
            Ok(removed) => removed.map_err(NodeDataError::from),
            Err(error) => {
                node.fail(format!("the thread that deletes replica data exited: {error}"));
                return true;
            }
        };
        match removed.and_then(|()| node.data_mut().end_removal(shard)) {
            Ok(()) => {
                self.under_way.borrow_mut().remove(&shard);
                // Another replica of the shard may now be created, or the node may exit.
                node.request_reconciliation();
            }
            Err(NodeDataError::Storage(error)) if error.may_pass() => {
                tracing::warn!(%shard, "cannot delete the leftover data of a replica yet: {error}");
                return false;
            }
            Err(error) => node.fail(format!("{error}{}", error.advice())),
        }
        true
    }
}
