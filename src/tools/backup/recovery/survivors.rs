//! Finds and reads the newest state and the newest log among the replicas of a lost shard. It changes nothing on the nodes.

use futures_util::future::join_all;

use super::Salvage;
use crate::cluster::client::operator::Target;
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, EntryId};
use crate::protocol::internal::control::{ControlReply, ControlRequest, ReplicaReport};
use crate::tools::backup::copier::{Copier, NotTaken};
use crate::tools::backup::link::{BackupLink, ReadCluster, UNEXPECTED};
use crate::tools::backup::{Archive, BackupError, Skips, objects};
use crate::tools::workspace::Workspace;
use crate::topology::{LogIndex, NodeName, ShardId, Term};

/// What the nodes of a lost shard have left of it.
pub struct Survivors {
    pub(super) shard: ShardId,
    /// The replicas that have answered.
    pub(super) replicas: Vec<Survivor>,
    /// Why some nodes, which may have newer data, could not be read.
    pub unread: Vec<String>,
}

pub(super) struct Survivor {
    pub target: Target,
    pub report: ReplicaReport,
    /// The end of its log. `None` if it has no data of the shard.
    pub last: Option<EntryId>,
}

impl Survivor {
    async fn find(cluster: &ReadCluster, target: Target, shard: ShardId) -> Result<Option<Self>, String> {
        let status = cluster.operator.ask(&target, &ControlRequest::Status).await.map_err(|error| error.to_string())?;
        let ControlReply::Status(node) = status else { return Err(UNEXPECTED.to_owned()) };
        let Some(report) = node.replicas.into_iter().find(|replica| replica.shard == shard) else { return Ok(None) };
        if report.applied.get() == 0 {
            return Ok(Some(Self { target, report, last: None }));
        }
        let mut link = BackupLink::open(&cluster.operator, &target).await?;
        match link.ask(BackupRequest::Tail { shard, index: LogIndex(u64::MAX), skip: 0 }).await? {
            BackupAnswer::Logged { last, .. } => Ok(Some(Self { target, report, last: Some(last) })),
            _ => Err(UNEXPECTED.to_owned()),
        }
    }

    fn log_rank(&self) -> Option<(Term, LogIndex)> {
        self.last.map(|last| (last.term, last.index))
    }

    fn has_other_history(&self) -> bool {
        self.report.activity.poison.as_ref().is_some_and(|poison| poison.has_other_history)
    }

    fn has_state(&self) -> bool {
        self.last.is_some() && self.report.activity.poison.as_ref().is_none_or(|poison| poison.has_state)
    }
}

impl Survivors {
    pub(super) async fn find(cluster: &ReadCluster, shard: ShardId) -> Self {
        let catalog = cluster.catalog();
        let records = catalog.shard(shard).into_iter().flat_map(|record| record.all_replicas());
        let targets = records.filter_map(|it| Target::of_node(&catalog, &cluster.file, &it.node));
        let mut found = Self { shard, replicas: Vec::new(), unread: Vec::new() };
        for answer in join_all(targets.map(|target| Survivor::find(cluster, target, shard))).await {
            match answer {
                Ok(survivor) => found.replicas.extend(survivor),
                Err(reason) => found.unread.push(reason),
            }
        }
        // The state of one history must not be joined to the log of another.
        if found.replicas.iter().any(|it| it.last.is_some() && !it.has_other_history()) {
            found.replicas.iter_mut().filter(|it| it.has_other_history()).for_each(|it| it.last = None);
        }
        if found.newest_state().is_none() {
            let stateless = found.replicas.iter().filter(|it| it.last.is_some());
            let reason = |it: &Survivor| format!("node {} needs a restart to load the shard again", it.target.node);
            found.unread.extend(stateless.map(reason));
        }
        found
    }

    /// The replica that has applied the most. All that it has applied is committed, so the newest log continues it. A state
    /// beyond the end of that log is from before a revert.
    fn newest_state(&self) -> Option<&Survivor> {
        let end = self.newest_log()?.last?.index;
        let states = self.replicas.iter().filter(|it| it.has_state() && it.report.applied <= end);
        states.max_by_key(|it| (it.report.applied, it.log_rank()))
    }

    fn newest_log(&self) -> Option<&Survivor> {
        self.replicas.iter().max_by_key(|it| (it.log_rank(), it.has_state(), it.report.applied))
    }

    /// The node whose state is copied.
    pub fn best(&self) -> Option<&NodeName> {
        self.newest_state().map(|it| &it.target.node)
    }

    pub(super) async fn copy(
        &self,
        cluster: &ReadCluster,
        scratch: &Archive,
        salvage: &mut Salvage,
        workspace: &mut Workspace,
        skips: &mut Skips,
    ) -> Result<(), BackupError> {
        let shard = self.shard;
        let Some(Survivor { target, .. }) = self.newest_state() else { return Ok(()) };
        let Some(Survivor { target: logger, last: Some(last), .. }) = self.newest_log() else { return Ok(()) };
        let failed = |reason| BackupError::Unavailable(format!("{} cannot be read: {reason}", cluster.name(shard)));
        let copier = Copier {
            cluster: cluster.clone(),
            archive: scratch.clone(),
            backup: None,
            first_segment: 0,
            bytes_per_second: u64::MAX,
            parts_stored: Default::default(),
        };
        let (state, _) = copier.take_from(target, shard, LogIndex(0)).await.map_err(|error| match error {
            NotTaken::Replica(reason) => failed(reason),
            NotTaken::Store(error) => error,
        })?;
        let link = BackupLink::open(&cluster.operator, logger).await.map_err(failed)?;
        let tail = read_tail(link, shard, state.index, *last).await.map_err(failed)?;
        let parts = (0..state.parts).map(|part| {
            let name = objects::part_name(0, shard, part, state.taken);
            let bytes = scratch.read(&name)?;
            scratch.store().remove(&name).map(|()| bytes)
        });
        let keyspace = workspace.load(parts)?.map_err(|error| failed(error.to_string()))?;
        salvage.add_survivor(shard, (keyspace, state.index), &tail, workspace, skips)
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
