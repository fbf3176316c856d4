//! Notices that files which a restart would need were deleted or replaced while the node runs.
//!
//! Open files stay writable after that, so the node would otherwise keep acknowledging writes that no disk has.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::task::JoinHandle;

use super::NodeData;
use super::stores::StoreDir;
use crate::net::spawn_blocking;
use crate::node::engine::ReplicaSummary;
use crate::storage::{Disk, LiveSegments, snapshot};
use crate::topology::ShardId;

/// Tells a loss from the node's own renames and removals, which a single check can meet halfway.
#[derive(Debug, Default)]
pub struct FileWatch {
    /// The check in progress. It has its own thread, because a network file system may take long to answer.
    running: Option<JoinHandle<Option<PathBuf>>>,
    /// What the last check missed.
    suspected: Option<PathBuf>,
    is_confirmed: bool,
}

impl FileWatch {
    /// Starts a check, unless one is running.
    pub fn begin<'a>(&mut self, data: &NodeData, replicas: impl Iterator<Item = &'a ReplicaSummary>) {
        self.running.get_or_insert_with(|| {
            let files = NeededFiles::of(data, replicas);
            spawn_blocking(move || files.missing())
        });
    }

    /// If a check has ended: the file that now counts as missing.
    pub fn take_result(&mut self) -> Option<Option<PathBuf>> {
        let missed = self.running.take_if(|check| check.is_finished())?.now_or_never()?.ok()?;
        Some(self.confirm(missed))
    }

    /// Takes the result of a check. Returns the file that counts as missing: one that two checks in a row have missed.
    fn confirm(&mut self, missed: Option<PathBuf>) -> Option<PathBuf> {
        self.is_confirmed = missed.is_some() && (self.is_confirmed || self.suspected == missed);
        self.suspected = missed;
        self.suspected.clone().filter(|_| self.is_confirmed)
    }
}

/// The files that a restart would need.
struct NeededFiles {
    disk: Disk,
    identity: PathBuf,
    segments: LiveSegments,
    snapshot_dir: PathBuf,
    stores: Arc<StoreDir>,
    /// The shards that have a snapshot, and whether each has a store too.
    shards: Vec<(ShardId, bool)>,
}

impl NeededFiles {
    fn of<'a>(data: &NodeData, replicas: impl Iterator<Item = &'a ReplicaSummary>) -> Self {
        Self {
            disk: data.dir.disk().clone(),
            identity: data.dir.identity_path(),
            segments: data.segments.clone(),
            snapshot_dir: data.dir.snapshot_dir(),
            stores: Arc::clone(&data.stores),
            shards: replicas.filter(|it| it.has_snapshot).map(|it| (it.status.shard, it.tier.is_some())).collect(),
        }
    }

    /// One that is missing or replaced. Errors of other kinds do not count.
    fn missing(&self) -> Option<PathBuf> {
        let identity = || Some(self.identity.clone()).filter(|path| self.disk.lacks(path));
        self.segments.missing().or_else(identity).or_else(|| self.missing_state())
    }

    fn missing_state(&self) -> Option<PathBuf> {
        let present = match snapshot::groups(&self.disk, &self.snapshot_dir) {
            Ok(present) => present,
            Err(error) if error.is_gone() => Default::default(),
            Err(_) => return None,
        };
        self.shards.iter().find_map(|&(shard, has_store)| {
            if !present.contains(&shard.0) {
                return Some(self.snapshot_dir.join(snapshot::name_pattern(shard.0)));
            }
            has_store.then(|| self.stores.missing(shard)).flatten()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_counts_as_missing_from_the_second_check_until_nothing_is_missed() {
        let checks = [Some("a"), None, Some("a"), Some("b"), Some("b"), Some("c"), None, Some("c")];
        let expected = [None, None, None, None, Some("b"), Some("c"), None, None];
        let mut watch = FileWatch::default();
        let found = checks.map(|missed| watch.confirm(missed.map(PathBuf::from)));
        assert_eq!(found, expected.map(|path| path.map(PathBuf::from)));
    }
}
