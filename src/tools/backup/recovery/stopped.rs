//! The recovery of a shard that a poison entry has stopped (docs/internals/poison.md).
//!
//! Unlike a lost shard, it still has a majority, and would resume as soon as one replica got past the entry. So every replica must answer
//! (X5), and is sealed before the shard is replaced (X6).

use std::collections::BTreeMap;

use super::Recovery;
use super::survivors::{Survivor, Survivors};
use crate::cluster::client::operator::Target;
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest};
use crate::protocol::internal::control::NodeReport;
use crate::protocol::internal::frame::Role;
use crate::protocol::reports::poison::{ApplyFailure, EntryPlace, PoisonEntry};
use crate::tools::backup::link::{BackupLink, UNEXPECTED};
use crate::tools::backup::{BackupError, Position, Skips};
use crate::topology::{ShardId, ShardRecord};

/// Whether a poison entry or a seal keeps one of a shard's replicas from applying its log.
pub fn is_stopped(shard: ShardId, reports: &[NodeReport]) -> bool {
    let replicas = reports.iter().flat_map(|report| &report.replicas).filter(|replica| replica.shard == shard);
    replicas.filter_map(|replica| replica.activity.poison.as_ref()).any(|poison| poison.reason(shard).is_some())
}

/// Checks that a stopped shard without a leader may be replaced.
pub(super) fn check(shard: &ShardRecord, reports: &[NodeReport]) -> Result<(), BackupError> {
    let has_answered = |id| reports.iter().flat_map(|report| &report.replicas).any(|replica| replica.replica == id);
    let silent = shard.all_replicas().find(|it| !has_answered(it.id) && !planted::is(Bug::SilentReplicaIgnored));
    let Some(replica) = silent else { return Ok(()) };
    Err(BackupError::Refused(format!(
        "shard {} has stopped at an entry, but its replica on {} does not answer, and may have applied the entry: start that \
         node, with --disk-lost if its disk is gone",
        shard.name, replica.node
    )))
}

impl Survivor {
    fn poison(&self) -> Option<&PoisonEntry> {
        self.report.activity.poison.as_ref()?.entry.as_ref()
    }

    /// Why this replica may have applied a part, if it may.
    fn doubt(&self, place: EntryPlace) -> Option<String> {
        let reason = match self.poison().filter(|entry| entry.place <= place) {
            _ if self.last.is_none_or(|last| last.index < place.index) => return None,
            None => "has the entry, and has not stopped at it",
            Some(entry) if entry.was_starting => "first stopped while it was starting",
            Some(entry) if entry.failure == ApplyFailure::Timeout => "may have finished it just before a restart",
            Some(_) => return None,
        };
        Some(format!("the replica on {} {reason}", self.target.node))
    }
}

impl Survivors {
    /// Whether every voter has answered, with the disk that it had. The newest log then has all committed entries.
    pub fn are_complete(&self) -> bool {
        let has_data = |id| self.replicas.iter().any(|it| it.report.replica == id && it.last.is_some());
        let mut voters = self.replicas.iter().flat_map(|it| &it.report.voters).peekable();
        self.unread.is_empty() && voters.peek().is_some() && voters.all(|id| has_data(*id))
    }

    /// Why the write of a skipped part may have been acknowledged. `None` if every replica has stopped before it.
    pub fn doubt(&self, place: EntryPlace) -> Option<String> {
        if !self.are_complete() {
            return Some("a replica has lost its disk, or was not read".to_owned());
        }
        self.replicas.iter().find_map(|replica| replica.doubt(place))
    }

    /// Refuses to skip a part before the one at which the replicas have stopped. They have applied it, so it can only be a mistake.
    pub(super) fn check_skips(&self, skips: &Skips) -> Result<(), BackupError> {
        let Some(first) = self.replicas.iter().filter_map(Survivor::poison).map(|entry| entry.place).min() else {
            return Ok(());
        };
        let is_early = |at| matches!(at, Position::Entry(place) if place < first);
        match skips.named().find(|target| target.shard == self.shard && is_early(target.at)) {
            Some(target) => Err(BackupError::Refused(format!(
                "entry {target} has been applied, and the shard has stopped at {}: check --skip against `pontoon status`",
                first.label(self.shard)
            ))),
            None => Ok(()),
        }
    }

    /// Whether no replica has logged, applied or led since `earlier`.
    fn are_unchanged(&self, earlier: &Self) -> bool {
        let position = |it: &Survivor| (it.report.replica, it.report.applied, it.last);
        self.unread.is_empty()
            && self.replicas.iter().all(|it| it.report.role != Role::Leader)
            && self.replicas.iter().map(position).eq(earlier.replicas.iter().map(position))
    }
}

impl Recovery {
    /// Seals all replicas of these shards, and checks that what was copied from them is still all that they have.
    pub async fn seal(&self, shards: &BTreeMap<ShardId, Survivors>) -> Result<(), BackupError> {
        // The operator may have waited at the prompt for long. A shard that has resumed meanwhile must not be stopped again.
        self.check_unchanged(shards).await?;
        for (&shard, survivors) in shards {
            for Survivor { target, .. } in &survivors.replicas {
                if let Err(reason) = self.seal_replica(target, shard).await {
                    let name = self.cluster.name(shard);
                    return Err(BackupError::Unavailable(format!(
                        "{name} was not sealed: {reason}; run the command again"
                    )));
                }
            }
        }
        self.check_unchanged(shards).await
    }

    async fn seal_replica(&self, target: &Target, shard: ShardId) -> Result<(), String> {
        let mut link = BackupLink::open(&self.cluster.operator, target).await?;
        match link.ask(BackupRequest::Seal { shard }).await? {
            BackupAnswer::Done => Ok(()),
            _ => Err(UNEXPECTED.to_owned()),
        }
    }

    async fn check_unchanged(&self, shards: &BTreeMap<ShardId, Survivors>) -> Result<(), BackupError> {
        for (shard, earlier) in shards {
            if !Survivors::find(&self.cluster, *shard).await.are_unchanged(earlier) {
                let name = self.cluster.name(*shard);
                return Err(BackupError::Unavailable(format!(
                    "{name} has changed since it was read: run the command again"
                )));
            }
        }
        Ok(())
    }
}
