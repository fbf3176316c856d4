//! A follower's view of the manifest. A path proves nothing: the store may have been emptied, or filled by another cluster.
//!
//! Invariant: the manifest never goes back within a backup, and is always of a cluster that the rule allows.

use std::sync::Arc;

use crate::planted::{self, Bug};
use crate::tools::backup::{Archive, BackupError, Manifest};
use crate::topology::ClusterId;

/// Whose backup a follower accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterRule {
    /// That of the cluster whose data it loads first.
    First,
    Only(ClusterId),
    Any,
}

/// Why the manifest may not be the last one of the followed backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error(transparent)]
    Unreadable(BackupError),
    #[error("there is no backup")]
    Gone,
    /// This may be brief: the manifest's two copies are not replaced at once, and either may have been read before.
    #[error("the store has an older state of the backup")]
    Older,
    #[error("the store has the backup of another cluster, {found}, instead of that of cluster {followed}")]
    OtherCluster { found: ClusterId, followed: ClusterId },
}

pub struct ManifestView<'a> {
    archive: &'a Archive,
    rule: ClusterRule,
    newest: Arc<Manifest>,
    doubt: Option<Doubt>,
}

impl ClusterRule {
    fn check(self, found: ClusterId) -> Result<(), Doubt> {
        match self {
            Self::Only(followed) if followed != found => Err(Doubt::OtherCluster { found, followed }),
            _ => Ok(()),
        }
    }
}

impl<'a> ManifestView<'a> {
    pub fn open(archive: &'a Archive, rule: ClusterRule) -> Result<Self, BackupError> {
        let Some(manifest) = Manifest::find(archive)? else {
            return Err(BackupError::Refused(
                "there is no backup: start `pontoon backup URL --follow --every 1s` first".into(),
            ));
        };
        if let Err(other) = rule.check(manifest.cluster) {
            return Err(BackupError::Refused(format!("{other}: correct the location, or --cluster")));
        }
        Ok(Self { archive, rule, newest: Arc::new(manifest), doubt: None })
    }

    pub const fn newest(&self) -> &Arc<Manifest> {
        &self.newest
    }

    /// What was wrong with the last read, if anything.
    pub const fn doubt(&self) -> Option<&Doubt> {
        self.doubt.as_ref()
    }

    pub const fn sees_other_cluster(&self) -> bool {
        matches!(self.doubt, Some(Doubt::OtherCluster { .. }))
    }

    /// Call this once the follower has data of the newest manifest.
    pub fn bind_to_cluster(&mut self) {
        if self.rule == ClusterRule::First && !planted::is(Bug::FollowsAnyCluster) {
            self.rule = ClusterRule::Only(self.newest.cluster);
        }
    }

    pub fn refresh(&mut self) {
        self.doubt = match self.read() {
            Ok(manifest) => {
                self.newest = Arc::new(manifest);
                None
            }
            Err(doubt) => Some(doubt),
        };
    }

    fn read(&self) -> Result<Manifest, Doubt> {
        let found = Manifest::find(self.archive).map_err(Doubt::Unreadable)?.ok_or(Doubt::Gone)?;
        self.rule.check(found.cluster)?;
        let until_ms = |manifest: &Manifest| manifest.spans.last().map(|span| span.until_ms);
        let is_older = found.backup == self.newest.backup
            && found.next_segment < self.newest.next_segment
            && until_ms(&found) <= until_ms(&self.newest);
        if is_older { Err(Doubt::Older) } else { Ok(found) }
    }
}
