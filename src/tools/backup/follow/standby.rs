//! The standby: keeps the newest cut of a backup in memory, from which a cluster can be created at once.
//!
//! Invariant: once it has a cut, it always has one, whatever happens to the backup.

use std::time::Duration;

use super::manifests::Doubt;
use super::{CutPosition, FollowedCut, Follower, FollowerMetrics, Progress};
use crate::protocol::prose::date;
use crate::tools::backup::BackupError;

/// How often a standby whose replay has failed reads the manifest.
const FAILED_PAUSE: Duration = Duration::from_secs(1);

/// Why the standby's cut may not be the last of its backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    /// The backup has, or may have, data that a later attempt could get.
    #[error("the end of the backup could not be read: {0}")]
    Unread(String),
    /// The store answers, and has nothing newer.
    #[error("the backup is gone: {0}")]
    Gone(String),
}

pub struct Standby<'a> {
    follower: Follower<'a>,
    metrics: &'a FollowerMetrics,
    /// Whether the replay has failed for good.
    has_failed: bool,
    newest: Option<FollowedCut>,
}

impl<'a> Standby<'a> {
    pub const fn new(follower: Follower<'a>, metrics: &'a FollowerMetrics) -> Self {
        Self { follower, metrics, has_failed: false, newest: None }
    }

    pub const fn newest(&self) -> Option<&FollowedCut> {
        self.newest.as_ref()
    }

    /// Reads all that the backup has now, as far as it can be read. Returns how long to wait before the next call.
    ///
    /// # Errors
    /// The replay has failed before its first cut.
    pub fn catch_up(&mut self) -> Result<Duration, BackupError> {
        // Otherwise the follower reads the manifest itself.
        if self.has_failed || self.follower.is_behind() {
            self.follower.refresh();
        }
        if self.has_failed {
            return Ok(FAILED_PAUSE);
        }
        match self.follow() {
            Err(error) if self.newest.is_some() => {
                tracing::error!(
                    "the standby has stopped following, and can only take over with the data that it has: {error}"
                );
                self.has_failed = true;
                Ok(FAILED_PAUSE)
            }
            followed => followed,
        }
    }

    /// `None` proves that the cut has all that the backup could restore when [`Self::catch_up`] was last called.
    pub fn shortfall(&self) -> Option<Shortfall> {
        let kept = self.newest.as_ref().expect("the standby has a cut").mark;
        let manifest = self.follower.manifest();
        let until_ms = manifest.spans.last().map_or(0, |span| span.until_ms);
        match self.follower.doubt() {
            Some(Doubt::Unreadable(error)) => Some(Shortfall::Unread(error.to_string())),
            _ if until_ms > kept.resolved_ms => Some(Shortfall::Unread(format!("it extends to {}", date(until_ms)))),
            Some(doubt) => Some(Shortfall::Gone(doubt.to_string())),
            None if manifest.backup != kept.position.backup => Some(Shortfall::Gone("another has replaced it".into())),
            None => None,
        }
    }

    /// Whether the cut is the last one of a backup that has stopped cleanly. Otherwise later objects may be on their way to the store.
    pub fn is_at_end_mark(&self) -> bool {
        CutPosition::end_of(self.follower.manifest()).is_some_and(|end| self.has_reached(end))
    }

    /// Whether the cut is at this position or after it.
    pub fn has_reached(&self, position: CutPosition) -> bool {
        self.newest.as_ref().is_some_and(|cut| {
            let at = cut.mark.position;
            at.backup == position.backup
                && at.segment >= position.segment
                && cut.manifest.writer_of(position.segment) == position.writer
        })
    }

    fn follow(&mut self) -> Result<Duration, BackupError> {
        loop {
            let progress = self.follower.poll()?;
            if matches!(progress, Progress::Cut(_)) && self.follower.is_behind() {
                continue;
            }
            self.keep_cut()?;
            match progress {
                Progress::Cut(_) => return Ok(Duration::ZERO),
                Progress::Wait(pause) => return Ok(pause),
                Progress::Broken(reason) => {
                    tracing::warn!("the standby keeps its data until it has loaded a later full copy: {reason}");
                }
            }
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
