//! File I/O for spools (`consensus/spool.rs`), which runs on blocking threads.
//!
//! A block is a sequence of entries, each `u64 term | u32 kind | u32 length | data`. Its file name has the shard, the replica and the
//! first index. Only the process that wrote a block reads it, so the format may change in any release.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use crate::consensus::{LogEntry, SpoolBlock, SpoolOutcome, SpoolTask};
use crate::storage::{SpoolDir, StorageError};
use crate::topology::{LogIndex, ReplicaId, ShardId, Term};

const ENTRY_HEAD_BYTES: usize = 16;

/// A task of one replica's spool.
#[derive(Debug)]
pub struct SpoolJob {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub task: SpoolTask,
    /// Bytes that a write must leave free on the disk.
    pub keep_free: u64,
}

/// The result of a job, for [`Engine::spool_job_done`](super::engine::Engine::spool_job_done).
#[derive(Debug)]
pub struct SpoolJobDone {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub outcome: SpoolOutcome,
    pub error: Option<StorageError>,
}

impl SpoolJob {
    /// Runs the job. Blocks on disk I/O.
    pub fn run(self, dir: &SpoolDir) -> SpoolJobDone {
        let Self { shard, replica, task, keep_free } = self;
        let name = |block: SpoolBlock| format!("{shard}-{replica}-{}", block.first);
        let (outcome, error) = match task {
            SpoolTask::Write(block, entries) => match dir.write(&name(block), &encode(&entries), keep_free) {
                Ok(()) => (SpoolOutcome::Written(block), None),
                Err(error) => (SpoolOutcome::NotWritten(block), Some(error)),
            },
            SpoolTask::Read(block) => match read(dir, &name(block), block) {
                Ok(entries) => (SpoolOutcome::Read(block, entries), None),
                Err(error) => (SpoolOutcome::NotRead(block), Some(error)),
            },
            SpoolTask::Remove(blocks) => {
                let removed = blocks.into_iter().map(|block| dir.remove(&name(block)).err());
                (SpoolOutcome::Removed, removed.fold(None, Option::or))
            }
        };
        SpoolJobDone { shard, replica, outcome, error }
    }
}

fn encode(entries: &[LogEntry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.iter().map(|entry| ENTRY_HEAD_BYTES + entry.data.len()).sum());
    for entry in entries {
        out.extend_from_slice(&entry.term.0.to_le_bytes());
        out.extend_from_slice(&u32::from(entry.kind).to_le_bytes());
        out.extend_from_slice(&(entry.data.len() as u32).to_le_bytes());
        out.extend_from_slice(&entry.data);
    }
    out
}

fn read(dir: &SpoolDir, name: &str, block: SpoolBlock) -> Result<Arc<[LogEntry]>, StorageError> {
    let mut content = dir.read(name)?;
    let entries: Option<Arc<[LogEntry]>> =
        (block.first.0..=block.last.0).map(|index| decode(&mut content, LogIndex(index))).collect();
    entries.filter(|_| content.is_empty()).ok_or_else(|| StorageError::Damaged {
        path: dir.path(name),
        offset: 0,
        what: format!("it does not hold the entries {} to {}", block.first, block.last),
    })
}

fn decode(content: &mut Bytes, index: LogIndex) -> Option<LogEntry> {
    let term = Term(content.try_get_u64_le().ok()?);
    let kind = u8::try_from(content.try_get_u32_le().ok()?).ok()?;
    let length = content.try_get_u32_le().ok()? as usize;
    (length <= content.len()).then(|| LogEntry { index, term, kind, data: content.split_to(length) })
}
