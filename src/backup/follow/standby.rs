//! The standby: keeps the newest cut of a backup in memory, from which a cluster can be created at once.
//!
//! Invariant: once it has a cut, it always has one, whatever happens to the backup.

use std::time::Duration;

use super::{FollowedCut, Follower, FollowerMetrics, Opening, Progress};
use crate::backup::BackupError;

pub struct Standby<'a> {
    follower: Follower<'a>,
    metrics: &'a FollowerMetrics,
    is_open: bool,
    /// Whether the replay has failed for good.
    has_failed: bool,
    newest: Option<FollowedCut>,
}

impl<'a> Standby<'a> {
    pub const fn new(follower: Follower<'a>, metrics: &'a FollowerMetrics) -> Self {
        Self { follower, metrics, is_open: false, has_failed: false, newest: None }
    }

    pub const fn newest(&self) -> Option<&FollowedCut> {
        self.newest.as_ref()
    }

    /// How long to wait before the next [`Self::catch_up`].
    pub fn pause(&self) -> Duration {
        self.follower.pause()
    }

    /// Reads all that the backup has now, as far as it can be read.
    ///
    /// # Errors
    /// The replay has failed before its first cut.
    pub fn catch_up(&mut self) -> Result<(), BackupError> {
        if self.has_failed {
            return Ok(());
        }
        match self.follow() {
            Err(error) if self.newest.is_some() => {
                tracing::error!(
                    "the standby has stopped following, and can only take over with the data that it has: {error}"
                );
                self.has_failed = true;
                Ok(())
            }
            followed => followed,
        }
    }

    fn follow(&mut self) -> Result<(), BackupError> {
        self.follower.refresh();
        loop {
            if !self.is_open {
                self.is_open = self.follower.reopen(Opening::Newest)?;
                if !self.is_open {
                    return Ok(());
                }
                self.metrics.reopens.inc_by(self.newest.is_some().into());
            }
            let progress = self.follower.advance_patiently()?;
            if matches!(progress, Progress::Cut(_)) && self.follower.is_behind() {
                continue;
            }
            self.keep_cut()?;
            let Progress::Broken(reason) = progress else { return Ok(()) };
            tracing::warn!("the standby keeps its data until it has loaded a later full copy: {reason}");
            self.is_open = false;
        }
    }

    fn keep_cut(&mut self) -> Result<(), BackupError> {
        let kept = self.newest.as_ref().map(|newest| newest.mark);
        // After damage, an older full copy may end before the cut that is kept.
        let is_newer =
            |mark: &super::CutMark| kept.is_none_or(|kept| kept != *mark && kept.resolved_ms <= mark.resolved_ms);
        if let Some(mark) = self.follower.mark().filter(is_newer) {
            self.newest = Some(self.follower.take_cut(false)?);
            self.metrics.note_delivered(mark.resolved_ms);
        }
        Ok(())
    }
}
