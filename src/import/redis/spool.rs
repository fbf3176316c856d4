//! What a master has sent, on disk: a snapshot, and the stream of commands behind it. A receiver writes it at once, since a master cuts a
//! slow replica off. A follower reads it at the cluster's pace.
//!
//! Each snapshot begins a *generation*. The stream lies in segments that are named by the offset of their first byte, and go when they are
//! applied. They are not synced: what a power loss takes is asked for again.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::collections::VecDeque;
use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::super::job::ImportJob;
use super::super::lock;
use super::server::{RedisMaster, SLOTS_MOVED};
use crate::net::Moment;

const SEGMENT_BYTES: u64 = 64 << 20;
const HEAD_FILE: &str = "head.json";
/// How exactly the age of the stream's bytes is known.
const ARRIVAL_STEP: Duration = Duration::from_millis(20);
const LATE: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The generation that was worked on is not the present one any more.
#[derive(Debug, thiserror::Error)]
#[error("a new snapshot comes")]
pub struct Superseded;

/// See the module.
pub struct MasterSpool<'a> {
    pub job: &'a ImportJob,
    pub master: &'a RedisMaster,
    /// The master's number.
    pub part: usize,
    shared: Mutex<Shared>,
    changed: Condvar,
}

/// A snapshot that is whole.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SpoolHead {
    /// From 1 on.
    pub generation: u64,
    /// The master's name for the history that the stream is of.
    pub history: String,
    /// The offset of the snapshot.
    pub start: u64,
    slots: Vec<RangeInclusive<u16>>,
}

#[derive(Default)]
struct Shared {
    head: SpoolHead,
    /// Whether the stream goes on from this snapshot. If not, a new one is needed.
    is_valid: bool,
    /// Where the segments begin.
    segments: Vec<u64>,
    /// The last segment, once it is open.
    file: Option<File>,
    end: u64,
    /// Up to where the cluster has all; none: not even the snapshot.
    applied: Option<u64>,
    /// Up to here the stream may be older than its arrival says.
    backlog_end: u64,
    /// When the bytes from an offset on came.
    arrivals: VecDeque<(u64, Moment)>,
}

impl<'a> MasterSpool<'a> {
    /// Goes on with what earlier runs have received.
    pub fn open(job: &'a ImportJob, master: &'a RedisMaster, part: usize) -> Result<Self> {
        let spool = Self { job, master, part, shared: Mutex::default(), changed: Condvar::new() };
        let Some(head) = Self::stored_head(job, part)? else { return Ok(spool) };
        ensure!(head.slots == master.slots, SLOTS_MOVED);
        let (beginning, mut found) = (spool.name(&format!("{}.stream-", head.generation)), Vec::new());
        for entry in fs::read_dir(&job.state().path)? {
            let entry = entry?;
            if let Some(Ok(start)) = entry.file_name().to_string_lossy().strip_prefix(&beginning).map(str::parse::<u64>)
            {
                found.push((start, entry.metadata()?.len()));
            }
        }
        // A snapshot that never became the head may have left one.
        found.retain(|(start, _)| *start >= head.start);
        found.sort_unstable();
        let mut shared = Shared { end: found.first().map_or(0, |(start, _)| *start), head, ..Shared::default() };
        for (start, length) in found {
            if start == shared.end {
                shared.segments.push(start);
                shared.end += length;
            } else {
                fs::remove_file(spool.segment(shared.head.generation, start))?;
            }
        }
        shared.backlog_end = shared.end;
        shared.is_valid = !shared.segments.is_empty();
        shared.arrivals.push_back((0, job.clock.now()));
        *lock(&spool.shared) = shared;
        Ok(spool)
    }

    /// The last snapshot that earlier runs have received of a master.
    pub fn stored_head(job: &ImportJob, part: usize) -> Result<Option<SpoolHead>> {
        job.state().load(&file_name(part, HEAD_FILE))
    }

    /// The name of one of its files in the import's directory.
    pub fn name(&self, end: &str) -> String {
        file_name(self.part, end)
    }

    pub fn snapshot(&self, generation: u64) -> PathBuf {
        self.job.state().path.join(self.name(&format!("{generation}.rdb")))
    }

    /// Whether a snapshot has ever come.
    pub fn has_begun(&self) -> bool {
        lock(&self.shared).head.generation > 0
    }

    /// The history and the offset from which the stream is to go on; none: a snapshot is needed.
    pub fn position(&self) -> Option<(String, u64)> {
        let shared = lock(&self.shared);
        shared.is_valid.then(|| (shared.head.history.clone(), shared.end))
    }

    /// Gives this generation up, also for later runs. Returns the number of the next.
    pub fn void(&self) -> Result<u64> {
        let mut shared = lock(&self.shared);
        (shared.is_valid, shared.applied, shared.file) = (false, None, None);
        self.changed.notify_all();
        self.job.state().remove(&[&self.name(&format!("{}.", shared.head.generation))])?;
        Ok(shared.head.generation + 1)
    }

    /// The snapshot of this generation is whole and on disk.
    pub fn begin(&self, generation: u64, history: String, start: u64) -> Result<()> {
        let head = SpoolHead { generation, history, start, slots: self.master.slots.clone() };
        let file = Some(File::create(self.segment(generation, start))?);
        self.job.state().save(&self.name(HEAD_FILE), &head)?;
        *lock(&self.shared) =
            Shared { head, is_valid: true, segments: vec![start], file, end: start, ..Shared::default() };
        self.changed.notify_all();
        Ok(())
    }

    /// The stream goes on under another name, as after a failover.
    pub fn rename_history(&self, history: &str) -> Result<()> {
        let mut shared = lock(&self.shared);
        if shared.head.history == history {
            return Ok(());
        }
        history.clone_into(&mut shared.head.history);
        self.job.state().save(&self.name(HEAD_FILE), &shared.head)
    }

    /// Adds to the stream; returns its end. No bytes only bring the meter up to date. `is_backlog`: they may have waited at the master.
    pub fn append(&self, bytes: &[u8], is_backlog: bool) -> Result<u64> {
        let (mut shared, now) = (lock(&self.shared), self.job.clock.now());
        ensure!(shared.is_valid, Superseded);
        if !bytes.is_empty() {
            let end = shared.end;
            if shared.segments.last().is_none_or(|start| end - start >= SEGMENT_BYTES) {
                shared.segments.push(end);
                shared.file = None;
            }
            let start = shared.segments.last().copied().unwrap_or(end);
            let path = || self.segment(shared.head.generation, start);
            let failed = || format!("{} cannot be written", self.job.state().path.display());
            if shared.file.is_none() {
                let file = File::options().create(true).write(true).truncate(false).open(path());
                shared.file = Some(file.with_context(failed)?);
            }
            shared.file.iter().try_for_each(|file| file.write_all_at(bytes, end - start)).with_context(failed)?;
            if shared.arrivals.back().is_none_or(|(_, at)| now.since(*at) >= ARRIVAL_STEP) {
                shared.arrivals.push_back((end, now));
            }
            shared.end += bytes.len() as u64;
            if is_backlog {
                shared.backlog_end = shared.end;
            }
            self.changed.notify_all();
        }
        self.show_lag(&shared);
        Ok(shared.end)
    }

    /// Waits for a snapshot that the stream goes on from.
    pub fn await_head(&self) -> Result<SpoolHead> {
        let mut shared = lock(&self.shared);
        while !shared.is_valid {
            self.job.check()?;
            shared = self.wait(shared);
        }
        Ok(shared.head.clone())
    }

    /// [`Superseded`], if so.
    pub fn check(&self, generation: u64) -> Result<()> {
        self.current(generation).map(drop)
    }

    /// Appends up to so many bytes from an offset on. If there are none, it waits a little for them.
    pub fn read(&self, generation: u64, offset: u64, bytes_max: usize, out: &mut Vec<u8>) -> Result<()> {
        let shared = self.current(generation)?;
        if shared.end <= offset {
            drop(self.wait(shared));
            return Ok(());
        }
        let Some(at) = shared.segments.iter().rposition(|start| *start <= offset) else {
            drop(shared);
            self.void()?;
            bail!(Superseded);
        };
        let (start, end) = (shared.segments[at], shared.segments.get(at + 1).copied().unwrap_or(shared.end));
        let (path, had) = (self.segment(generation, start), out.len());
        let file = File::open(&path);
        drop(shared);
        out.resize(had + bytes_max.min((end - offset) as usize), 0);
        let read = file.and_then(|file| file.read_exact_at(&mut out[had..], offset - start));
        read.with_context(|| format!("{} cannot be read", path.display()))
    }

    /// Waits until the stream of a history has come up to an offset. False: the stream is of another history.
    pub fn await_offset(&self, generation: u64, history: &str, offset: u64) -> Result<bool> {
        loop {
            let shared = self.current(generation)?;
            if shared.head.history != history || shared.end >= offset {
                return Ok(shared.head.history == history);
            }
            self.job.check()?;
            drop(self.wait(shared));
        }
    }

    /// The cluster has all up to here.
    pub fn set_applied(&self, generation: u64, offset: u64) -> Result<()> {
        let mut shared = self.current(generation)?;
        shared.applied = Some(offset);
        while shared
            .arrivals
            .get(1)
            .map_or(!shared.arrivals.is_empty() && shared.end <= offset, |(next, _)| *next <= offset)
        {
            shared.arrivals.pop_front();
        }
        self.show_lag(&shared);
        Ok(())
    }

    /// Whether the next bytes for the cluster are so old that a duration in them would end too late.
    pub fn is_late(&self) -> bool {
        let shared = lock(&self.shared);
        shared.applied < Some(shared.backlog_end) || self.show_lag(&shared) >= LATE
    }

    /// Whether the cluster has all of a history up to an offset.
    pub fn has_applied(&self, history: &str, offset: u64) -> bool {
        let shared = lock(&self.shared);
        shared.head.history == history && shared.applied.is_some_and(|applied| applied >= offset)
    }

    /// No run will read the snapshot again, or what is before an offset.
    pub fn forget(&self, generation: u64, offset: u64) -> Result<()> {
        let mut shared = self.current(generation)?;
        let count = shared.segments.iter().skip(1).take_while(|next| **next <= offset).count();
        let gone: Vec<PathBuf> = shared.segments.drain(..count).map(|start| self.segment(generation, start)).collect();
        drop(shared);
        // What stays by mistake goes with its generation.
        gone.into_iter().chain([self.snapshot(generation)]).for_each(|path| drop(fs::remove_file(path)));
        Ok(())
    }

    fn segment(&self, generation: u64, start: u64) -> PathBuf {
        self.job.state().path.join(self.name(&format!("{generation}.stream-{start}")))
    }

    fn current(&self, generation: u64) -> Result<MutexGuard<'_, Shared>> {
        let shared = lock(&self.shared);
        ensure!(shared.is_valid && shared.head.generation == generation, Superseded);
        Ok(shared)
    }

    fn wait<'b>(&self, shared: MutexGuard<'b, Shared>) -> MutexGuard<'b, Shared> {
        self.changed.wait_timeout(shared, WAIT_MAX).unwrap_or_else(std::sync::PoisonError::into_inner).0
    }

    fn show_lag(&self, shared: &Shared) -> Duration {
        let first = shared.segments.first().copied().unwrap_or(shared.end);
        let lag_bytes = shared.end.saturating_sub(shared.applied.unwrap_or(first));
        let oldest = shared.arrivals.front().filter(|_| lag_bytes > 0);
        let lag = oldest.map_or(Duration::ZERO, |(_, at)| self.job.clock.now().since(*at));
        self.job.meter.update(self.part, |part| (part.lag_bytes, part.lag) = (lag_bytes, lag));
        lag
    }
}

fn file_name(part: usize, end: &str) -> String {
    format!("source-{part}.{end}")
}
