//! Copies a finite source into the cluster, with checkpoints.
//!
//! Writing a key is idempotent, so a rerun resumes from the last checkpoint. If the source has changed, the import empties its databases
//! and starts over.

use std::time::Duration;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use super::job::{ImportJob, StopRequested};
use super::meter::ImportPhase;
use super::shrink;
use super::source::{KeySink, KeySource, SourceKey};
use super::writer::ClusterWriter;
use crate::net::Moment;

const CHECKPOINT_FILE: &str = "copy.json";
/// Holds the source's identity, and is kept after the import completes.
const IDENTITY_FILE: &str = "identity.json";
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    identity: Option<String>,
    /// The number of source items that have been written to the cluster.
    items: u64,
    mark: Option<String>,
    /// Whether nothing was sent after this checkpoint.
    is_final: bool,
}

struct Copier<'a> {
    job: &'a ImportJob,
    writer: ClusterWriter<'a>,
    checkpoint: Checkpoint,
    saved_at: Moment,
    /// The number of items that the source has delivered in this run.
    items: u64,
}

/// Copies all of a source.
pub fn run(job: &ImportJob, source: &mut dyn KeySource) -> Result<()> {
    let (identity, mut writer) = (source.identity(), ClusterWriter::new(job));
    let mut checkpoint = Checkpoint { identity: identity.clone(), ..Checkpoint::default() };
    if let Some(before) = job.state().load::<Checkpoint>(CHECKPOINT_FILE)? {
        if !before.is_final && !job.claimed().is_empty() {
            job.meter.enter(0, ImportPhase::Settling);
            job.settle()?;
        }
        if before.identity == identity {
            checkpoint =
                Checkpoint { items: if identity.is_some() { before.items } else { 0 }, is_final: false, ..before };
        } else {
            if !job.args.allow_shrink && !job.args.merge {
                shrink::check_source(job, source)?;
            }
            tracing::warn!("the import starts over: its source has changed");
            job.state().save(CHECKPOINT_FILE, &Checkpoint { is_final: false, items: 0, mark: None, ..before })?;
            writer.flush(None)?;
        }
    }
    job.state().save(CHECKPOINT_FILE, &checkpoint)?;
    job.state().save(IDENTITY_FILE, &identity)?;
    job.meter.enter(0, ImportPhase::Copying);
    let mark = checkpoint.mark.clone();
    let mut copier = Copier { job, writer, checkpoint, saved_at: job.clock.now(), items: 0 };
    source.read(mark.as_deref(), &mut copier)?;
    copier.save()
}

/// For a completed import: whether this is still the same source. Another file may have replaced it.
pub fn is_unchanged(job: &ImportJob, source: &dyn KeySource) -> Result<bool> {
    let identity = source.identity();
    Ok(identity.is_none() || job.state().load(IDENTITY_FILE)? == Some(identity))
}

impl Copier<'_> {
    /// Counts the source's next item, and returns whether it still has to be written.
    fn is_next(&mut self) -> Result<bool> {
        if self.job.check().is_err() {
            self.checkpoint.is_final = true;
            self.save()?;
            bail!(StopRequested);
        }
        if self.job.clock.now().since(self.saved_at) >= CHECKPOINT_INTERVAL {
            self.save()?;
            self.job.check_holds()?;
            self.job.evictions.poll(self.job)?;
        }
        self.items += 1;
        Ok(self.items > self.checkpoint.items)
    }

    fn save(&mut self) -> Result<()> {
        self.writer.drain()?;
        (self.checkpoint.items, self.saved_at) = (self.checkpoint.items.max(self.items), self.job.clock.now());
        self.job.state().save(CHECKPOINT_FILE, &self.checkpoint)
    }
}

impl KeySink for Copier<'_> {
    fn key(&mut self, key: SourceKey) -> Result<()> {
        if self.is_next()? { self.writer.key(&key) } else { Ok(()) }
    }

    fn library(&mut self, code: &[u8]) -> Result<()> {
        if self.is_next()? { self.writer.library(code) } else { Ok(()) }
    }

    fn left_out(&mut self, database: u32, name: Option<&[u8]>, reason: &str) -> Result<()> {
        self.job.leave_out(database, name, reason)
    }

    fn progress(&mut self, done: u64, total: u64) {
        self.job.meter.update(0, |part| (part.done, part.total) = (done, total));
    }

    fn mark(&mut self, mark: &str) {
        self.checkpoint.mark = Some(mark.to_owned());
    }
}
