//! The latest status of a node's replicas, as received on one proxy connection. The node sends only deltas
//! (`node/shell/runtime/status_deltas.rs`).
//!
//! Invariant: this equals the node's status at some version, apart from leaders' clocks; or the version is zero, which requests a full
//! status.

use std::collections::BTreeMap;

use crate::protocol::internal::frame::{NodeStatus, ReplicaStatus};
use crate::topology::ShardId;

/// The status of a node's replicas.
#[derive(Debug, Default)]
pub struct LastStatus {
    version: u64,
    replicas: BTreeMap<ShardId, ReplicaStatus>,
}

impl LastStatus {
    /// The current version, or zero if there is none.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Applies a full status or a delta. Returns `false` if the delta's base version is missing, so that a full status must be requested.
    pub fn take(&mut self, status: &NodeStatus) -> bool {
        if status.base == 0 {
            self.replicas.clear();
        } else if status.base > self.version {
            self.version = 0;
            return false;
        }
        for replica in &status.replicas {
            self.replicas.insert(replica.shard, *replica);
        }
        for progress in &status.progress {
            let Some(replica) = self.replicas.get_mut(&progress.shard) else {
                self.version = 0;
                return false;
            };
            (replica.applied, replica.committed, replica.log_time) =
                (progress.applied, progress.committed, progress.log_time);
        }
        self.version = status.version;
        true
    }

    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replicas.values()
    }

    pub fn replica(&self, shard: ShardId) -> Option<&ReplicaStatus> {
        self.replicas.get(&shard)
    }

    /// The replicas that `status` mentions.
    pub fn replicas_of(&self, status: &NodeStatus) -> impl Iterator<Item = &ReplicaStatus> {
        let shards = status
            .replicas
            .iter()
            .map(|replica| replica.shard)
            .chain(status.progress.iter().map(|replica| replica.shard));
        shards.filter_map(|shard| self.replicas.get(&shard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::frame::Progress;
    use crate::topology::{LogIndex, LogTime};

    #[test]
    fn what_builds_on_something_else_is_not_taken_and_all_is_asked_for() {
        let progress = |shard| Progress {
            shard: ShardId(shard),
            applied: LogIndex(1),
            committed: LogIndex(1),
            log_time: LogTime(1),
        };
        let mut last_status = LastStatus::default();
        assert!(last_status.take(&NodeStatus { version: 5, ..NodeStatus::default() }));
        assert!(last_status.take(&NodeStatus { base: 4, version: 6, ..NodeStatus::default() }), "some of it again");
        assert_eq!(last_status.version(), 6);
        assert!(!last_status.take(&NodeStatus { base: 7, version: 8, ..NodeStatus::default() }));
        assert_eq!(last_status.version(), 0);
        assert!(last_status.take(&NodeStatus { version: 9, ..NodeStatus::default() }));
        let of_nobody = NodeStatus { base: 9, version: 10, progress: vec![progress(3)], ..NodeStatus::default() };
        assert!(!last_status.take(&of_nobody));
        assert_eq!((last_status.version(), last_status.replicas().count()), (0, 0));
    }
}
