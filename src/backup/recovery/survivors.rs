//! Finds and reads the replica of a lost shard that has the newest log. It changes nothing on the nodes.

use futures_util::future::join_all;

use super::Salvage;
use crate::admin_client::operator::Target;
use crate::backup::copier::{Copier, NotTaken};
use crate::backup::link::{BackupLink, ReadCluster, UNEXPECTED};
use crate::backup::{Archive, BackupError, objects};
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, EntryId};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::topology::{LogIndex, NodeName, ShardId};
use crate::workspace::Workspace;

/// What the nodes of a lost shard have left of it.
pub struct Survivors {
    shard: ShardId,
    /// The node with the newest log, and the end of that log.
    best: Option<(Target, EntryId)>,
    /// Why some nodes, which may have a newer one, could not be read.
    pub unread: Vec<String>,
}

impl Survivors {
    pub(super) async fn find(cluster: &ReadCluster, shard: ShardId) -> Self {
        let catalog = cluster.catalog();
        let records = catalog.shard(shard).into_iter().flat_map(|record| record.all_replicas());
        let targets = Vec::from_iter(records.filter_map(|it| Target::of_node(&catalog, &cluster.file, &it.node)));
        let ends = join_all(targets.iter().map(|target| log_end(cluster, target, shard))).await;
        let unread = ends.iter().filter_map(|end| end.clone().err()).collect();
        let readable = targets.into_iter().zip(ends).filter_map(|(target, end)| Some((target, end.ok()??)));
        Self { shard, best: readable.max_by_key(|(_, last)| (last.term, last.index)), unread }
    }

    pub fn best(&self) -> Option<&NodeName> {
        self.best.as_ref().map(|(target, _)| &target.node)
    }

    pub(super) async fn copy(
        &self,
        cluster: &ReadCluster,
        scratch: &Archive,
        salvage: &mut Salvage,
        workspace: &mut Workspace,
    ) -> Result<(), BackupError> {
        let (Some((target, last)), shard) = (&self.best, self.shard) else { return Ok(()) };
        let failed = |reason| BackupError::Unavailable(format!("{} cannot be read: {reason}", cluster.name(shard)));
        let copier =
            Copier { cluster: cluster.clone(), archive: scratch.clone(), first_segment: 0, bytes_per_second: u64::MAX };
        let (state, _) = copier.take_from(target, shard, LogIndex(0)).await.map_err(|error| match error {
            NotTaken::Replica(reason) => failed(reason),
            NotTaken::Store(error) => error,
        })?;
        let link = BackupLink::open(&cluster.operator, target).await.map_err(failed)?;
        let tail = read_tail(link, shard, state.index, *last).await.map_err(failed)?;
        let parts = (0..state.parts).map(|part| {
            let name = objects::part_name(0, shard, part, state.taken);
            let bytes = scratch.read(&name)?;
            scratch.store().remove(&name).map(|()| bytes)
        });
        let keyspace = workspace.load(parts)?.map_err(|error| failed(error.to_string()))?;
        salvage.add_survivor(shard, keyspace, &tail, workspace)
    }
}

/// The last entry of a node's replica, or `None` if the node has no data of the shard.
async fn log_end(cluster: &ReadCluster, target: &Target, shard: ShardId) -> Result<Option<EntryId>, String> {
    let status = cluster.operator.ask(target, &ControlRequest::Status).await.map_err(|error| error.to_string())?;
    let ControlReply::Status(report) = status else { return Err(UNEXPECTED.to_owned()) };
    if !report.replicas.iter().any(|replica| replica.shard == shard && replica.applied.get() > 0) {
        return Ok(None);
    }
    let mut link = BackupLink::open(&cluster.operator, target).await?;
    match link.ask(BackupRequest::Tail { shard, index: LogIndex(u64::MAX), skip: 0 }).await? {
        BackupAnswer::Logged { last, .. } => Ok(Some(last)),
        _ => Err(UNEXPECTED.to_owned()),
    }
}

/// Reads the entries after `after`. Fails unless the log still ends at `end`.
async fn read_tail(
    mut link: BackupLink,
    shard: ShardId,
    after: LogIndex,
    end: EntryId,
) -> Result<Vec<Vec<u8>>, String> {
    let (mut entries, mut entry) = (Vec::new(), Vec::new());
    loop {
        let index = LogIndex(after.0 + 1 + entries.len() as u64);
        let answer = link.ask(BackupRequest::Tail { shard, index, skip: entry.len() as u64 }).await?;
        let BackupAnswer::Logged { last, has_more, bytes } = answer else { return Err(UNEXPECTED.to_owned()) };
        if last != end {
            return Err("its log has changed, so it may have a leader again: check `pontoon status`".to_owned());
        } else if index > end.index {
            return Ok(entries);
        }
        entry.extend_from_slice(bytes);
        if !has_more {
            entries.push(std::mem::take(&mut entry));
        }
    }
}
