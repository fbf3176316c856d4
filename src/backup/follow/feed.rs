//! The change feed: prints the difference between each two cuts as JSON lines (docs/guides/change-feed.md).
//!
//! Invariant: it keeps no state, and the lines after a position are the same in every run.

use std::io::{self, Write};

use super::{Break, CutPosition, FollowedCut, Follower, FollowerMetrics, Opening, POLL_PAUSE, Progress};
use crate::backup::BackupError;
use crate::keyspace::{LineFormat, ReadError};
use crate::workspace::WorkError;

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
        match start.position {
            Some(position) => follower.open_at(position)?,
            None => open_newest(&mut follower)?,
        }
        let last = follower.take_cut(true)?;
        let mut feed = Self { follower, format, metrics, out, last };
        if start.prints_all {
            feed.print(None)?;
        }
        Ok(feed)
    }

    /// Prints the next batch. Returns `false` if there is none yet.
    pub fn step(&mut self) -> Result<bool, FeedError> {
        loop {
            match self.follower.advance()? {
                Progress::Cut(_) => break,
                Progress::Waiting => return Ok(false),
                Progress::Broken(Break::Gap) if self.follower.reopen(Opening::AfterGap)? => {
                    _ = self.metrics.reopens.inc()
                }
                Progress::Broken(Break::Gap) => return Ok(false),
                Progress::Broken(reason) => return Err(FeedError::Broken(reason)),
            }
        }
        let before = std::mem::replace(&mut self.last, self.follower.take_cut(true)?);
        self.print(Some(&before))?;
        Ok(true)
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

/// Replays up to the newest cut that the backup has when it is opened.
fn open_newest(follower: &mut Follower<'_>) -> Result<(), FeedError> {
    while !follower.reopen(Opening::Newest)? {
        if follower.damaged.is_some() {
            return Err(BackupError::Refused(
                "all recent full copies are damaged: see `pontoon backup --check`".into(),
            )
            .into());
        }
        std::thread::sleep(POLL_PAUSE);
    }
    while follower.is_behind() || follower.mark().is_none() {
        match follower.advance()? {
            Progress::Cut(_) => {}
            Progress::Waiting => std::thread::sleep(POLL_PAUSE),
            Progress::Broken(Break::Damaged(damage)) => return Err(damage.into()),
            Progress::Broken(_) => return open_newest(follower),
        }
    }
    Ok(())
}
