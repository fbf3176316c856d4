//! Copies a source that has an end into the cluster, and keeps how far it is.
//!
//! Keys may be written twice, so a run goes on from the last checkpoint. Commands may not: after one of them a run goes on only where the
//! last has ended in order. Else it empties its databases and begins anew.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::job::{ImportJob, StopAsked};
use super::meter::ImportPhase;
use super::source::{KeySink, KeySource, SourceKey};
use super::writer::{ClusterWriter, encode};
use crate::net::Moment;
use crate::protocol::command::{CommandId, Route, resolve};
use crate::protocol::request::{Args, Span, parse_array, second_argument};

const CHECKPOINT_FILE: &str = "copy.json";
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Checkpoint {
    identity: Option<String>,
    /// So many things of the source have arrived.
    items: u64,
    mark: Option<String>,
    /// Whether a command may have been sent.
    has_commands: bool,
    /// Whether nothing was sent behind this checkpoint.
    is_final: bool,
}

struct Copier<'a> {
    job: &'a ImportJob,
    writer: ClusterWriter<'a>,
    checkpoint: Checkpoint,
    saved_at: Moment,
    /// What the source has handed over in this run.
    items: u64,
    spans: Vec<Span>,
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
        if before.identity == identity && (!before.has_commands || before.is_final && identity.is_some()) {
            checkpoint =
                Checkpoint { items: if identity.is_some() { before.items } else { 0 }, is_final: false, ..before };
        } else {
            tracing::warn!(
                "the import begins anew: its source has changed, or it is not known which commands have arrived"
            );
            job.state().save(CHECKPOINT_FILE, &Checkpoint { is_final: false, has_commands: true, ..before })?;
            writer.flush(None)?;
        }
    }
    job.state().save(CHECKPOINT_FILE, &checkpoint)?;
    job.meter.enter(0, ImportPhase::Copying);
    let mark = checkpoint.mark.clone();
    let mut copier = Copier { job, writer, checkpoint, saved_at: job.clock.now(), items: 0, spans: Vec::new() };
    source.read(mark.as_deref(), &mut copier)?;
    copier.save()
}

impl Copier<'_> {
    /// Counts the next thing of the source; whether it is still to be written.
    fn is_next(&mut self) -> Result<bool> {
        if self.job.check().is_err() {
            self.checkpoint.is_final = true;
            self.save()?;
            bail!(StopAsked);
        }
        if self.job.clock.now().since(self.saved_at) >= CHECKPOINT_INTERVAL {
            self.save()?;
        }
        self.items += 1;
        Ok(self.items > self.checkpoint.items)
    }

    fn save(&mut self) -> Result<()> {
        self.writer.drain()?;
        self.take_failed()?;
        (self.checkpoint.items, self.saved_at) = (self.checkpoint.items.max(self.items), self.job.clock.now());
        self.job.state().save(CHECKPOINT_FILE, &self.checkpoint)
    }

    fn take_failed(&mut self) -> Result<()> {
        for failed in self.writer.take_failed() {
            ensure!(
                failed.is_refused,
                "a command may or may not have arrived ({}). Said again, the import begins anew",
                failed.error
            );
            let reason = format!("a command on it failed: {}", failed.error);
            self.job.leave_out(failed.database, second_argument(&failed.request), &reason)?;
        }
        Ok(())
    }
}

impl KeySink for Copier<'_> {
    fn key(&mut self, key: SourceKey) -> Result<()> {
        if self.is_next()? { self.writer.key(&key) } else { Ok(()) }
    }

    fn command(&mut self, database: u32, words: &[&[u8]]) -> Result<()> {
        ensure!(!self.job.args.merge, "--merge takes keys, and this source has commands: they need empty databases");
        if !self.is_next()? || words.is_empty() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.checkpoint.has_commands, true) {
            self.job.state().save(CHECKPOINT_FILE, &self.checkpoint)?;
        }
        let request = encode(words);
        parse_array(&request, &mut self.spans)?;
        let (job, args, name) = (self.job, Args::new(&request, &self.spans), words[0].to_ascii_uppercase());
        let spec = match resolve(args) {
            Ok(spec) if spec.id == CommandId::FlushAll => return self.writer.flush(None),
            Ok(spec) if spec.id == CommandId::FlushDb => return self.writer.flush(Some(database)),
            Ok(_) if name == b"FUNCTION" => return self.writer.function(words),
            Ok(spec) if spec.route != Route::Connection && request.len() <= REQUEST_BYTES_MAX => spec,
            _ if !job.wants_database(database) => return Ok(()),
            _ => {
                let reason = format!("the command {} cannot be executed here", name.escape_ascii());
                return job.leave_out(database, words.get(1).copied(), &reason);
            }
        };
        let (wanted, unwanted): (Vec<usize>, Vec<usize>) =
            spec.key_positions(args).partition(|at| job.wants(database, args.get(*at)));
        if let Some(other) = other_database(spec.id, words).filter(|other| job.wants_database(*other)) {
            job.claim(other)?;
            if !job.wants_database(database) {
                return job.leave_out(other, None, "a command brings a key from a database that --db leaves out");
            }
        }
        if unwanted.is_empty() && job.wants_database(database) {
            self.writer.command(0, database, request)?;
        } else if matches!(spec.route, Route::Split(_)) {
            for at in wanted {
                let part = [&words[..1], &words[at..at + spec.key_step()]].concat();
                self.writer.command(0, database, encode(&part))?;
            }
        } else {
            let reason = "a command has it together with a key that --match leaves out";
            wanted.into_iter().try_for_each(|at| job.leave_out(database, Some(words[at]), reason))?;
        }
        self.take_failed()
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

/// A proxy closes the connection of who sends much more.
const REQUEST_BYTES_MAX: usize = 80 << 20;

/// The database that `MOVE` or `COPY` writes to, if it names one that there is.
pub fn other_database(command: CommandId, words: &[&[u8]]) -> Option<u32> {
    let number = match command {
        CommandId::Move => words.get(2)?,
        CommandId::Copy => &words.get(3..)?.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"DB"))?[1],
        _ => return None,
    };
    std::str::from_utf8(number)
        .ok()?
        .parse()
        .ok()
        .filter(|number| *number < u32::from(crate::topology::DATABASE_NUMBERS))
}
