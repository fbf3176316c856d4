//! Notices that files which a restart would need were deleted or replaced while the node runs.
//!
//! Open files stay writable after that, so the node would otherwise keep acknowledging writes that no disk has.

use std::path::PathBuf;

use super::NodeData;
use crate::node::engine::ReplicaSummary;
use crate::storage::snapshot;

/// Tells a loss from the node's own renames and removals, which a single check can meet halfway.
#[derive(Debug, Default)]
pub struct FileWatch {
    /// What the last check missed.
    suspected: Option<PathBuf>,
    is_confirmed: bool,
}

impl FileWatch {
    /// Takes the result of a check. Returns the file that counts as missing: one that two checks in a row have missed.
    pub fn confirm(&mut self, missed: Option<PathBuf>) -> Option<PathBuf> {
        self.is_confirmed = missed.is_some() && (self.is_confirmed || self.suspected == missed);
        self.suspected = missed;
        self.suspected.clone().filter(|_| self.is_confirmed)
    }
}

impl NodeData {
    /// A file that the node or one of these replicas needs, and that is missing or replaced. Errors of other kinds do not count.
    pub fn missing_file<'a>(&self, replicas: impl Iterator<Item = &'a ReplicaSummary>) -> Option<PathBuf> {
        let identity = || Some(self.dir.identity_path()).filter(|path| self.dir.disk().lacks(path));
        self.segments.missing().or_else(identity).or_else(|| self.missing_state(replicas))
    }

    fn missing_state<'a>(&self, replicas: impl Iterator<Item = &'a ReplicaSummary>) -> Option<PathBuf> {
        let dir = self.dir.snapshot_dir();
        let present = snapshot::groups(self.dir.disk(), &dir).ok()?;
        replicas.filter(|replica| replica.has_snapshot).find_map(|replica| {
            let shard = replica.status.shard;
            if !present.contains(&shard.0) {
                return Some(dir.join(snapshot::name_pattern(shard.0)));
            }
            replica.tier.and_then(|_| self.stores.missing(shard))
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
