//! Notices that nodes were reverted to disk snapshots (docs/internals/reverts.md). What a proxy and its clients remember then describes
//! a history that is gone: terms, read indexes, the catalog and cached values. Only an exit discards all of it.
//!
//! Invariants:
//! - A node that has restarted with less than it had applied gets only heartbeats, until a replica without that loss vouches for it.
//! - The proxy ends only when the shard as a whole has lost entries, and never for a minority that is merely behind.

use std::collections::BTreeMap;

use super::link::{Link, Links, Stage};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{NodeStatus, ReplicaStatus, Role};
use crate::protocol::internal::node_start::{NodeStart, RecoveredLog};
use crate::proxy::process::NodeIndex;
use crate::topology::{Catalog, LogIndex, ReplicaId, ShardId};

/// What the proxy remembers of one node across connections.
#[derive(Debug, Default)]
pub struct NodeHistory {
    nonce: Option<u64>,
    /// The highest index that each replica has reported as applied while it was readable.
    applied: BTreeMap<ShardId, (ReplicaId, LogIndex)>,
    /// The replicas that the node's current process has started with less than that.
    losses: BTreeMap<ShardId, Loss>,
}

#[derive(Clone, Copy, Debug)]
struct Loss {
    recovered: RecoveredLog,
    had_applied: LogIndex,
}

pub enum Verdict {
    Open,
    /// The node is part of the history that the proxy knows, and can be used again.
    Rejoined,
    /// This shard continues without entries that it had applied.
    Reverted(ShardId),
}

impl NodeHistory {
    pub fn note<'a>(&mut self, replicas: impl Iterator<Item = &'a ReplicaStatus>) {
        for status in replicas.filter(|status| status.readable) {
            // A replica's successor has a higher ID.
            let known = self.applied.entry(status.shard).or_default();
            *known = (status.replica, status.applied).max(*known);
        }
    }

    /// Compares a handshake with what the node had reported. Returns whether its link must be set aside.
    pub fn greet(&mut self, start: Option<&NodeStart>) -> bool {
        let nonce = start.map(|start| start.nonce);
        if std::mem::replace(&mut self.nonce, nonce) != nonce {
            let logs = BTreeMap::from_iter(start.iter().flat_map(|start| &start.logs).map(|log| (log.id, *log)));
            let loss = |(&shard, &(id, had_applied))| {
                let recovered = *logs.get(&id)?;
                (recovered.last < had_applied).then_some((shard, Loss { recovered, had_applied }))
            };
            self.losses = self.applied.iter().filter_map(loss).collect();
        }
        !self.losses.is_empty() && !planted::is(Bug::RevertedNodeUsed)
    }
}

impl Link {
    /// Keeps the status of a node that is set aside. Only [`review`] reads it.
    pub(super) fn receive_status_aside(&mut self, status: &NodeStatus, now: Moment) {
        self.health.answered(status.sequence, now);
        self.health.heard(now);
        self.revision = status.revision;
        self.last_status.take(status);
    }
}

pub fn review(node: NodeIndex, links: &mut Links, catalog: &Catalog) -> Verdict {
    let link = &links[node];
    let mut settled = Vec::new();
    for (&shard, loss) in &link.history.losses {
        let status = link.last_status.replica(shard).filter(|status| status.leader.is_some());
        let is_lost = status.is_some_and(|status| proves_loss(status, loss) || is_lost_by_majority(shard, loss, links));
        if is_lost && !planted::is(Bug::ProxyOutlivesRevert) {
            return Verdict::Reverted(shard);
        }
        let is_listed = catalog.shard(shard).is_some_and(|it| it.all_replicas().any(|it| it.id == loss.recovered.id));
        let is_removed = !is_listed && link.revision >= catalog.revision;
        if is_removed || status.is_some_and(|status| links.iter().any(|other| vouches(other, status, loss))) {
            settled.push(shard);
        }
    }
    let losses = &mut links[node].history.losses;
    settled.iter().for_each(|shard| _ = losses.remove(shard));
    if losses.is_empty() { Verdict::Rejoined } else { Verdict::Open }
}

/// A fresh replica has all that its shard had committed at some time after its start. This finds a revert even if the proxy had not
/// heard from the other voters lately.
fn proves_loss(status: &ReplicaStatus, loss: &Loss) -> bool {
    status.readable && status.fresh && status.applied < loss.had_applied
}

/// Only connected nodes count, because a loss from long ago may have been repaired out of this proxy's sight.
fn is_lost_by_majority(shard: ShardId, loss: &Loss, links: &Links) -> bool {
    let connected = links.iter().filter(|link| link.stage == Stage::SetAside);
    let losses = connected.filter_map(|link| link.history.losses.get(&shard));
    let voters = losses.filter(|loss| loss.recovered.voters > 0).count();
    loss.recovered.voters > 0 && voters * 2 > loss.recovered.voters
}

/// Whether the replica behind `link` has kept what `doubted` has lost, and is up to date under the same leader.
fn vouches(link: &Link, doubted: &ReplicaStatus, loss: &Loss) -> bool {
    let Some(witness) = link.last_status.replica(doubted.shard) else { return false };
    !link.history.losses.contains_key(&doubted.shard)
        && (witness.role == Role::Leader || witness.fresh)
        && (witness.term, witness.leader) == (doubted.term, doubted.leader)
        && witness.applied >= loss.had_applied
}
