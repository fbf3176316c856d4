//! The change feed: prints the difference between each two cuts as JSON lines (docs/guides/change-feed.md).
//!
//! Invariant: it keeps no state, and the lines after a position are the same in every run.

use std::io::{self, Write};
use std::time::Duration;

use super::{
    AfterBreak, Break, ClusterRule, CutPosition, FollowSettings, FollowedCut, Follower, FollowerMetrics, Progress,
};
use crate::keyspace::{LineFormat, ReadError};
use crate::tools::backup::BackupError;
use crate::tools::workspace::WorkError;

/// A feed ends at any other backup, of whichever cluster.
pub const FEED_SETTINGS: FollowSettings =
    FollowSettings { after_break: AfterBreak::BridgeGap, cluster: ClusterRule::Any };

#[derive(Clone, Copy, Debug)]
pub struct FeedStart {
    /// `None` stands for the newest cut.
    pub position: Option<CutPosition>,
    /// Whether the first batch has all keys at that cut.
    pub prints_all: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("{0}: start over with `--from now`, which prints all keys")]
    Broken(Break),
    #[error("the feed cannot be written: {0}")]
    Output(#[from] io::Error),
}

impl From<ReadError> for FeedError {
    fn from(error: ReadError) -> Self {
        Self::Backup(WorkError::from(error).into())
    }
}

pub struct Feed<'a, W> {
    follower: Follower<'a>,
    format: LineFormat,
    metrics: &'a FollowerMetrics,
    out: W,
    last: FollowedCut,
}

impl<'a, W: Write> Feed<'a, W> {
    /// Replays up to the start, and prints the first batch if that has all keys.
    pub fn open(
        mut follower: Follower<'a>,
        start: FeedStart,
        format: LineFormat,
        metrics: &'a FollowerMetrics,
        out: W,
    ) -> Result<Self, FeedError> {
        while let Some(position) = start.position
            && let Some(pause) = follower.start_at(position)?
        {
            std::thread::sleep(pause);
            follower.refresh();
        }
        let is_at_start = |follower: &Follower<'_>| match start.position {
            Some(position) => follower.mark().is_some_and(|mark| mark.position.segment >= position.segment),
            None => follower.mark().is_some() && !follower.is_behind(),
        };
        while !is_at_start(&follower) {
            match follower.poll()? {
                Progress::Cut(_) => {}
                Progress::Wait(pause) => std::thread::sleep(pause),
                Progress::Broken(Break::Damaged(damage)) => return Err(damage.into()),
                Progress::Broken(reason) => return Err(FeedError::Broken(reason)),
            }
        }
        let last = follower.take_cut(true)?;
        let mut feed = Self { follower, format, metrics, out, last };
        if start.prints_all {
            feed.print(None)?;
        }
        Ok(feed)
    }

    /// Prints the next batch. If there is none yet, returns how long to wait.
    pub fn step(&mut self) -> Result<Option<Duration>, FeedError> {
        match self.follower.poll()? {
            Progress::Cut(_) => {}
            Progress::Wait(pause) => return Ok(Some(pause)),
            Progress::Broken(reason) => return Err(FeedError::Broken(reason)),
        }
        let before = std::mem::replace(&mut self.last, self.follower.take_cut(true)?);
        self.print(Some(&before))?;
        Ok(None)
    }

    fn print(&mut self, before: Option<&FollowedCut>) -> Result<(), FeedError> {
        let (at, resolved_ms) = (self.last.mark.position.to_string(), self.last.mark.resolved_ms);
        self.last.since(before).lines::<FeedError>(&self.format, &at, |line| Ok(self.out.write_all(line)?))?;
        writeln!(self.out, r#"{{"at":"{at}","resolved":{resolved_ms}}}"#)?;
        self.out.flush()?;
        self.metrics.note_delivered(resolved_ms);
        Ok(())
    }
}
