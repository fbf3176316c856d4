//! What the supervisor knows of an engine without asking it. A summary is up to 100 ms old, so no order may depend on it alone (C8).

use super::Engine;
use crate::net::Moment;
use crate::node::actions::{EngineAction, Extent};
use crate::node::replica::Replica;
use crate::node::tier::TierStats;
use crate::protocol::internal::frame::ReplicaStatus;
use crate::protocol::reports::verification::Verdict;
use crate::topology::{LogTime, NodeName, ReplicaId};

#[derive(Debug, Default)]
pub struct Summary {
    pub replicas: Vec<ReplicaSummary>,
    /// The progress of the followers of the engine's leaders.
    pub acknowledged: Vec<(ReplicaId, Extent)>,
    /// The nodes that send its replicas heartbeats, or answer theirs.
    pub heartbeat_peers: Vec<NodeName>,
    pub slots_move: bool,
    /// Whether one of its leaders has new slots or a drained shard to report to the catalog.
    pub has_reports: bool,
    /// Whether it is shutting down, and leads no group that has a possible successor.
    pub may_stop: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct ReplicaSummary {
    pub status: ReplicaStatus,
    pub keys: u64,
    pub bytes: u64,
    /// Whether it has stopped, or was found to differ from the other replicas.
    pub differs: bool,
    /// Whether a poison entry or a seal keeps it from applying its log.
    pub is_poisoned: bool,
    pub has_cold_indexes: bool,
    /// Whether it is from a copied directory, and has not caught up.
    pub is_unconfirmed_copy: bool,
    /// `None` unless the shard is tiered.
    pub tier: Option<TierStats>,
    /// Whether it has any state, which always starts from a snapshot on disk.
    pub has_snapshot: bool,
    /// An upper bound on the size of its next snapshot.
    pub snapshot_bytes: u64,
    /// The disk space that such a snapshot would reclaim.
    pub reclaimable_bytes: u64,
    /// The requests that it has executed and the time that it has spent applying entries, in microseconds at one per request. It shows
    /// how an engine's CPU time divides among its replicas.
    pub work_us: u64,
}

impl Engine {
    pub fn summary(&self, now: Moment, wall: LogTime) -> Summary {
        let mut summary = Summary { slots_move: self.moves.slots_move(), may_stop: self.stops, ..Summary::default() };
        summary.replicas.reserve(self.replicas.len());
        let mut is_peer = vec![false; self.peers.homes().nodes().len()];
        let mut note_peer =
            |id| self.peers.homes().position(id).into_iter().for_each(|position| is_peer[position] = true);
        for replica in self.replicas() {
            summary.replicas.push(summarize(replica, now, wall));
            summary.may_stop &= !replica.tier().is_checkpointing();
            let group = replica.group();
            if group.leads_surely() {
                summary.acknowledged.extend(super::old_copy::acknowledged(replica));
                summary.has_reports |= self.catalog.as_ref().is_some_and(|catalog| {
                    !replica.unreported_slots(catalog).is_empty() || replica.may_retire(catalog)
                });
                summary.may_stop = summary.may_stop && replica.successors().next().is_none();
                group.members().all().for_each(&mut note_peer);
            } else {
                group.leader().into_iter().for_each(&mut note_peer);
            }
        }
        let peers = self
            .peers
            .homes()
            .nodes()
            .iter()
            .zip(is_peer)
            .filter(|(node, is_peer)| *is_peer && **node != *self.peers.own());
        summary.heartbeat_peers = peers.map(|(node, _)| node.clone()).collect();
        summary
    }

    /// Sends the supervisor a new summary at the end of this turn.
    pub fn report_now(&mut self) {
        self.actions.push(EngineAction::StatusChanged);
    }
}

fn summarize(replica: &Replica, now: Moment, wall: LogTime) -> ReplicaSummary {
    let (disk_bytes, counts) = (replica.snapshots().disk_bytes(), replica.counts());
    let snapshot_bytes = disk_bytes.min(replica.machine().price_bytes());
    let usage = replica.machine().usage();
    ReplicaSummary {
        status: replica.status(now, wall),
        keys: usage.keys,
        bytes: replica.machine().counted_bytes(),
        differs: replica.log().health().differs() || counts.last_verdict == Some(Verdict::Different),
        is_poisoned: replica.poison_report().is_some_and(|report| report.reason(replica.shard()).is_some()),
        has_cold_indexes: replica.has_cold_indexes(),
        is_unconfirmed_copy: replica.group().is_unconfirmed_copy(),
        tier: replica.tier_stats(),
        has_snapshot: replica.machine().is_readable(),
        snapshot_bytes,
        reclaimable_bytes: disk_bytes - snapshot_bytes,
        work_us: counts.reads + counts.writes + counts.apply_time.as_micros() as u64,
    }
}
