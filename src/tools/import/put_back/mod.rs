//! Writes the keys of a replayed backup into a serving cluster, as a merge. It keeps no state: a rerun finds the keys that exist.
//!
//! Invariant: no key is deleted. `RESTORE` with a past expiry would do that, so expired keys are skipped (docs/internals/recovery.md, L9).

mod room;

use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, bail};
use serde::Serialize;

use self::room::Room;
pub use self::room::Shortfall;
use super::job::ImportJob;
use super::meter::ImportPhase;
use super::source::SourceKey;
use super::writer::ClusterWriter;
use crate::keyspace::Frozen;
use crate::keyspace::rdb::DumpedValue;
use crate::net::resp_client::RespConnection;
use crate::protocol::reports::memory::DataSizes;
use crate::tools::workspace::WorkError;
use crate::topology::compact::CompactSort;
use crate::topology::{SLOT_COUNT, Slot, Spread, TargetDatabase};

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

/// What `restore --to` is asked to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutBackMode {
    DryRun,
    /// Writes nothing unless all keys fit.
    Checked,
    Forced,
}

struct PutBack<'a> {
    job: &'a ImportJob,
    /// `None` while it only counts.
    writer: Option<ClusterWriter<'a>>,
    /// Present while it measures the keys.
    room: Option<&'a mut Room>,
    connection: Option<RespConnection>,
    batch: Vec<BackupKey>,
    batch_bytes: usize,
    counts: PutBackCounts,
    /// How far the proxy's clock is ahead of the local one.
    clock_ahead_ms: i64,
}

struct BackupKey {
    key: SourceKey,
    has_flags: bool,
    target: TargetDatabase,
    /// Its slot in the target.
    slot: Slot,
    sizes: DataSizes,
}

/// Returns the counts and, for a dry run, the nodes that lack room.
pub fn run(
    job: &ImportJob,
    state: &Frozen,
    spread: Spread,
    mode: PutBackMode,
) -> Result<(PutBackCounts, Vec<Shortfall>)> {
    if state.defined_index_count() > 0 {
        tracing::warn!("{}", crate::protocol::search::INDEXES_NOT_COPIED);
    }
    let mut room = if mode == PutBackMode::Forced { None } else { Room::ask(job)? };
    if mode == PutBackMode::DryRun || room.is_some() {
        let counts = PutBack::new(job, None, room.as_mut()).pass(state, spread)?;
        let shortfalls = room.map_or_else(Vec::new, |room| room.shortfalls());
        if mode == PutBackMode::DryRun {
            return Ok((counts, shortfalls));
        }
        if let Some(shortfall) = shortfalls.first() {
            bail!("nothing was written, because {}. {}", shortfall.text(), shortfall.cure());
        }
        job.meter.keys.store(0, Relaxed);
        job.meter.kept.store(0, Relaxed);
    }
    job.evictions.poll(job)?;
    let counts = PutBack::new(job, Some(ClusterWriter::until_full(job)), None).pass(state, spread)?;
    job.evictions.settle(job)?;
    Ok((counts, Vec::new()))
}

impl<'a> PutBack<'a> {
    fn new(job: &'a ImportJob, writer: Option<ClusterWriter<'a>>, room: Option<&'a mut Room>) -> Self {
        let clock_ahead_ms = clock_ahead_ms(job).unwrap_or(0);
        let counts = PutBackCounts::default();
        Self { job, writer, room, connection: None, batch: Vec::new(), batch_bytes: 0, counts, clock_ahead_ms }
    }

    fn pass(mut self, state: &Frozen, spread: Spread) -> Result<PutBackCounts> {
        let job = self.job;
        job.meter.enter(0, if self.writer.is_some() { ImportPhase::Copying } else { ImportPhase::Comparing });
        for slot in Slot::all() {
            let wants = |database, name: &[u8]| job.wants(database, name);
            state.dump_slot((slot, spread), wants, |database, name, value| self.add(spread, database, name, value))?;
            state.check_reads().map_err(WorkError::from)?;
            job.meter.update(0, |part| (part.done, part.total) = (slot.index() as u64, SLOT_COUNT as u64));
        }
        self.flush()?;
        if let Some(writer) = &mut self.writer {
            writer.drain()?;
        }
        Ok(PutBackCounts { keys: job.meter.keys.load(Relaxed), kept: job.meter.kept.load(Relaxed), ..self.counts })
    }

    fn add(&mut self, spread: Spread, database: u32, name: &[u8], value: DumpedValue) -> Result<()> {
        let Some(target) = self.job.map.target(database) else {
            return self.job.leave_out_unmapped(database, Some(name));
        };
        let slot = spread.selection(target.number() as u8).database.slot(name);
        match value {
            DumpedValue::Expired => self.counts.expired += 1,
            DumpedValue::Queue => self.job.leave_out(database, Some(name), QUEUES)?,
            DumpedValue::Live { payload, expire_at_ms, has_flags, price, footprint } => {
                self.batch_bytes += name.len() + payload.len();
                let key = SourceKey { database, name: name.to_vec(), expire_at_ms, payload, flags: None };
                let sizes = DataSizes { price_bytes: price, footprint_bytes: footprint };
                self.batch.push(BackupKey { key, has_flags, target, slot, sizes });
            }
        }
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let (job, mut batch) = (self.job, std::mem::take(&mut self.batch));
        self.batch_bytes = 0;
        job.check()?;
        batch.compact_sort_by_key(|it| it.key.database);
        let needs_sizes = self.room.is_some() && !job.args.keeps_existing();
        for keys in batch.chunk_by(|one, other| one.key.database == other.key.database) {
            let found = job.persist(&job.target, &mut self.connection, |it| look_up(it, keys, needs_sizes))?;
            for (key, present_bytes) in keys.iter().zip(found) {
                self.write(key, present_bytes)?;
            }
        }
        Ok(())
    }

    /// `present_bytes` is `None` unless the key exists in the cluster.
    fn write(&mut self, backup_key: &BackupKey, present_bytes: Option<u64>) -> Result<()> {
        let BackupKey { ref key, has_flags, target, slot, sizes } = *backup_key;
        let exists = present_bytes.is_some();
        let job = self.job;
        if key.expire_at_ms.is_some_and(|at| at <= job.clock.wall().get().saturating_add_signed(self.clock_ahead_ms)) {
            self.counts.expired += 1;
            return Ok(());
        } else if exists && job.args.keeps_existing() {
            job.meter.kept.fetch_add(1, Relaxed);
            return Ok(());
        }
        self.counts.replaced += u64::from(exists);
        if let Some(room) = &mut self.room {
            room.add(target, slot, sizes, present_bytes.unwrap_or(0));
        }
        match &mut self.writer {
            Some(writer) => writer.key(key)?,
            None => drop(job.meter.keys.fetch_add(1, Relaxed)),
        }
        if has_flags { job.leave_out(key.database, Some(&key.name), FLAGS) } else { Ok(()) }
    }
}

/// `None` if the user may not ask for the time.
fn clock_ahead_ms(job: &ImportJob) -> Option<i64> {
    let mut parts = job.ask_anywhere(&["TIME"]).ok()?.into_list().ok()?.into_iter();
    let mut next = || parts.next()?.into_text().ok()?.parse::<i64>().ok();
    Some(next()? * 1000 + next()? / 1000 - job.clock.wall().get().cast_signed())
}

/// The size of each of these keys of one database that exists. It is zero without `needs_sizes`, or if the user may not ask for it.
fn look_up(connection: &mut RespConnection, keys: &[BackupKey], needs_sizes: bool) -> Result<Vec<Option<u64>>> {
    connection.select(keys[0].target.number())?;
    // The proxy's default may be weaker. A user who may not change that can still restore keys.
    connection.push(&["CLIENT", "READS", "STRONG"]);
    for BackupKey { key, .. } in keys {
        connection.push(&[&b"EXISTS"[..], &key.name]);
        if needs_sizes {
            connection.push(&[&b"MEMORY"[..], b"USAGE", &key.name]);
        }
    }
    connection.reply()?;
    let mut found = Vec::new();
    for _ in keys {
        let exists = connection.success()?.into_integer()? > 0;
        let bytes = if needs_sizes { connection.reply()?.into_integer().unwrap_or(0) } else { 0 };
        found.push(exists.then_some(bytes.cast_unsigned()));
    }
    Ok(found)
}
