//! Writes the keys of a replayed backup into a serving cluster, as a merge. It keeps no state: a rerun finds the keys that exist.
//!
//! Invariant: no key is deleted. `RESTORE` with a past expiry would do that, so expired keys are skipped (docs/internals/recovery.md, L9).

use std::sync::atomic::Ordering::Relaxed;

use anyhow::Result;
use serde::Serialize;

use super::job::ImportJob;
use super::meter::ImportPhase;
use super::source::SourceKey;
use super::writer::ClusterWriter;
use crate::keyspace::Frozen;
use crate::keyspace::rdb::DumpedValue;
use crate::net::resp_client::RespConnection;
use crate::topology::{SLOT_COUNT, Slot, Spread};
use crate::workspace::WorkError;

/// The limits of the keys that are looked up together.
const BATCH_KEYS: usize = 512;
const BATCH_BYTES: usize = 4 << 20;
const QUEUES: &str = "queues and groups can be restored only into a new cluster";
const FLAGS: &str = "the memcached flags of strings, whose values are restored";

#[derive(Clone, Copy, Default, Serialize)]
pub struct PutBackCounts {
    /// The keys that were written, or that a dry run would write.
    pub keys: u64,
    /// Those of them that existed.
    pub replaced: u64,
    pub kept: u64,
    pub expired: u64,
}

struct PutBack<'a> {
    job: &'a ImportJob,
    /// `None` for a dry run.
    writer: Option<ClusterWriter<'a>>,
    connection: Option<RespConnection>,
    /// Each key, and whether it had flags.
    batch: Vec<(SourceKey, bool)>,
    batch_bytes: usize,
    counts: PutBackCounts,
    /// How far the proxy's clock is ahead of the local one.
    clock_ahead_ms: i64,
}

pub fn run(job: &ImportJob, state: &Frozen, spread: Spread, is_dry_run: bool) -> Result<PutBackCounts> {
    let (writer, counts) = ((!is_dry_run).then(|| ClusterWriter::new(job)), PutBackCounts::default());
    let mut run = PutBack {
        job,
        writer,
        connection: None,
        batch: Vec::new(),
        batch_bytes: 0,
        counts,
        clock_ahead_ms: clock_ahead_ms(job).unwrap_or(0),
    };
    job.meter.enter(0, if is_dry_run { ImportPhase::Comparing } else { ImportPhase::Copying });
    for slot in Slot::all() {
        state.dump_slot((slot, spread), |db, name| job.wants(db, name), |db, name, value| run.add(db, name, value))?;
        state.check_reads().map_err(WorkError::from)?;
        job.meter.update(0, |part| (part.done, part.total) = (slot.index() as u64, SLOT_COUNT as u64));
    }
    run.flush()?;
    if let Some(writer) = &mut run.writer {
        writer.drain()?;
    }
    Ok(PutBackCounts { keys: job.meter.keys.load(Relaxed), kept: job.meter.kept.load(Relaxed), ..run.counts })
}

impl PutBack<'_> {
    fn add(&mut self, database: u32, name: &[u8], value: DumpedValue) -> Result<()> {
        match value {
            DumpedValue::Expired => self.counts.expired += 1,
            DumpedValue::Queue => self.job.leave_out(database, Some(name), QUEUES)?,
            DumpedValue::Live { payload, expire_at_ms, has_flags } => {
                self.batch_bytes += name.len() + payload.len();
                let key = SourceKey { database, name: name.to_vec(), expire_at_ms, payload, flags: None };
                self.batch.push((key, has_flags));
            }
        }
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let (job, mut batch) = (self.job, std::mem::take(&mut self.batch));
        self.batch_bytes = 0;
        job.check()?;
        batch.sort_by_key(|(key, _)| key.database);
        for keys in batch.chunk_by(|one, other| one.0.database == other.0.database) {
            let found = job.persist(&job.target, &mut self.connection, |connection| look_up(connection, keys))?;
            for ((key, has_flags), exists) in keys.iter().zip(found) {
                self.write(key, *has_flags, exists)?;
            }
        }
        Ok(())
    }

    fn write(&mut self, key: &SourceKey, has_flags: bool, exists: bool) -> Result<()> {
        let job = self.job;
        if key.expire_at_ms.is_some_and(|at| at <= job.clock.wall().get().saturating_add_signed(self.clock_ahead_ms)) {
            self.counts.expired += 1;
            return Ok(());
        } else if exists && job.args.keeps_existing() {
            job.meter.kept.fetch_add(1, Relaxed);
            return Ok(());
        }
        self.counts.replaced += u64::from(exists);
        match &mut self.writer {
            Some(writer) => writer.key(key)?,
            None => drop(job.meter.keys.fetch_add(1, Relaxed)),
        }
        if has_flags { job.leave_out(key.database, Some(&key.name), FLAGS) } else { Ok(()) }
    }
}

/// `None` if the user may not ask for the time.
fn clock_ahead_ms(job: &ImportJob) -> Option<i64> {
    let mut parts = job.ask(0, &["TIME"]).ok()?.into_list().ok()?.into_iter();
    let mut next = || parts.next()?.into_text().ok()?.parse::<i64>().ok();
    Some(next()? * 1000 + next()? / 1000 - job.clock.wall().get().cast_signed())
}

/// Whether each of these keys of one database exists.
fn look_up(connection: &mut RespConnection, keys: &[(SourceKey, bool)]) -> Result<Vec<bool>> {
    connection.select(keys[0].0.database)?;
    // The proxy's default may be weaker. A user who may not change that can still restore keys.
    connection.push(&["CLIENT", "READS", "STRONG"]);
    for (key, _) in keys {
        connection.push(&[&b"EXISTS"[..], &key.name]);
    }
    connection.reply()?;
    keys.iter().map(|_| Ok(connection.success()?.into_integer()? > 0)).collect()
}
