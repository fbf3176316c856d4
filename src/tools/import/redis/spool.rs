//! An on-disk buffer for a master's snapshot and the replication stream after it. The receiver writes to it immediately, because a master
//! disconnects a slow replica. The follower reads from it at the cluster's pace.
//!
//! Each snapshot starts a *generation*. The stream is stored in segments, which are named by their first offset and deleted once applied.
//! They are not synced: whatever a power failure loses is requested again.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::collections::VecDeque;
use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::super::job::ImportJob;
use super::server::{RedisMaster, SLOTS_MOVED};
use crate::net::{Moment, lock};

const SEGMENT_BYTES: u64 = 64 << 20;
const HEAD_FILE: &str = "head.json";
/// The granularity of the recorded arrival times.
const ARRIVAL_STEP: Duration = Duration::from_millis(20);
const LATE: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The generation being processed has been replaced.
#[derive(Debug, thiserror::Error)]
#[error("a new snapshot replaces this one")]
pub struct Superseded;

/// The spool of one master, shared by its receiver and its follower.
pub struct MasterSpool<'a> {
    pub job: &'a ImportJob,
    pub master: &'a RedisMaster,
    /// The master's number.
    pub part: usize,
    /// Set while the receiver stays disconnected from a master that refuses writes for lack of replicas.
    pub is_suspended: AtomicBool,
    shared: Mutex<Shared>,
    changed: Condvar,
}

/// The metadata of a completely received snapshot.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SpoolHead {
    /// Starts at 1.
    pub generation: u64,
    /// The replication ID of the stream.
    pub history: String,
    /// The offset of the snapshot.
    pub start: u64,
    slots: Vec<RangeInclusive<u16>>,
}

#[derive(Default)]
struct Shared {
    head: SpoolHead,
    /// Whether the stream continues from this snapshot. If not, a new snapshot is needed.
    is_valid: bool,
    /// The start offsets of the segments.
    segments: Vec<u64>,
    /// The last segment, once it is open.
    file: Option<File>,
    end: u64,
    /// The offset up to which the cluster has everything, or `None` until the snapshot is applied.
    applied: Option<u64>,
    /// Up to this offset, the stream may be older than its arrival time suggests.
    backlog_end: u64,
    /// The arrival time of the bytes from each offset on.
    arrivals: VecDeque<(u64, Moment)>,
}

impl<'a> MasterSpool<'a> {
    /// Opens the spool, resuming from what earlier runs received.
    pub fn open(job: &'a ImportJob, master: &'a RedisMaster, part: usize) -> Result<Self> {
        let spool = Self {
            job,
            master,
            part,
            is_suspended: AtomicBool::new(false),
            shared: Mutex::default(),
            changed: Condvar::new(),
        };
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
        // Ignore segments left by a snapshot that never became the head.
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

    /// The last snapshot that earlier runs received from a master.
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

    /// Whether a snapshot has ever been received.
    pub fn has_begun(&self) -> bool {
        lock(&self.shared).head.generation > 0
    }

    /// The replication ID and offset to resume from, or `None` if a snapshot is needed.
    pub fn position(&self) -> Option<(String, u64)> {
        let shared = lock(&self.shared);
        shared.is_valid.then(|| (shared.head.history.clone(), shared.end))
    }

    /// Discards this generation, also for later runs. Returns the number of the next one.
    pub fn void(&self) -> Result<u64> {
        let mut shared = lock(&self.shared);
        (shared.is_valid, shared.applied, shared.file) = (false, None, None);
        self.changed.notify_all();
        self.job.state().remove(&[&self.name(&format!("{}.", shared.head.generation))])?;
        Ok(shared.head.generation + 1)
    }

    /// Starts a generation whose snapshot is complete and on disk.
    pub fn begin(&self, generation: u64, history: String, start: u64) -> Result<()> {
        let head = SpoolHead { generation, history, start, slots: self.master.slots.clone() };
        let file = Some(File::create(self.segment(generation, start))?);
        self.job.state().save(&self.name(HEAD_FILE), &head)?;
        *lock(&self.shared) =
            Shared { head, is_valid: true, segments: vec![start], file, end: start, ..Shared::default() };
        self.changed.notify_all();
        Ok(())
    }

    /// Records that the stream continues under a new replication ID, as after a failover.
    pub fn rename_history(&self, history: &str) -> Result<()> {
        let mut shared = lock(&self.shared);
        if shared.head.history == history {
            return Ok(());
        }
        history.clone_into(&mut shared.head.history);
        self.job.state().save(&self.name(HEAD_FILE), &shared.head)
    }

    /// Appends to the stream and returns its end offset. Empty `bytes` only update the meter. `is_backlog` means that they may have waited
    /// in the master's backlog.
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

    /// Waits for a snapshot from which the stream continues.
    pub fn await_head(&self) -> Result<SpoolHead> {
        let mut shared = lock(&self.shared);
        while !shared.is_valid {
            self.job.check()?;
            shared = self.wait(shared);
        }
        Ok(shared.head.clone())
    }

    /// Fails with [`Superseded`] if this generation is no longer current.
    pub fn check(&self, generation: u64) -> Result<()> {
        self.current(generation).map(drop)
    }

    /// Appends up to `bytes_max` bytes from `offset` to `out`. If there are none, waits briefly instead.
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

    /// Waits until the stream reaches an offset. Returns `false` if the stream has a different replication ID.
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

    /// Records that the cluster has everything up to this offset.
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

    /// Whether the next bytes to apply are so old that a relative expiry in them would end too late.
    pub fn is_late(&self) -> bool {
        let shared = lock(&self.shared);
        shared.applied < Some(shared.backlog_end) || self.show_lag(&shared) >= LATE
    }

    /// Whether the cluster has everything up to this offset of this replication history.
    pub fn has_applied(&self, history: &str, offset: u64) -> bool {
        let shared = lock(&self.shared);
        shared.head.history == history && shared.applied.is_some_and(|applied| applied >= offset)
    }

    /// Whether the stream can reach this position as things stand. A master replaces its replication ID when its first replica connects,
    /// and after a restart or a failover.
    pub fn may_reach(&self, history: &str, offset: u64) -> bool {
        let is_suspended = self.is_suspended.load(Relaxed);
        self.position().is_none_or(|(followed, end)| followed == history && (end >= offset || !is_suspended))
    }

    /// Deletes the snapshot and the segments before `offset`, which no run will read again.
    pub fn forget(&self, generation: u64, offset: u64) -> Result<()> {
        let mut shared = self.current(generation)?;
        let count = shared.segments.iter().skip(1).take_while(|next| **next <= offset).count();
        let gone: Vec<PathBuf> = shared.segments.drain(..count).map(|start| self.segment(generation, start)).collect();
        drop(shared);
        // A file that cannot be removed now is removed with its generation.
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
