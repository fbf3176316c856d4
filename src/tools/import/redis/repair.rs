//! Follows a source that accepts no replicas, as hosted services do.
//!
//! A *pass* compares all keys, and rewrites or deletes each that differs. Between passes, the keys that `watch` names are copied. One
//! thread does all of that, so a key's later value is always written after its earlier one.
//!
//! The importer cannot stop such a source's writers. So a cutover needs the operator's word that they have stopped, and then a *clean*
//! pass: one that repairs nothing, and during which the source shows no sign of a write.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io::Write;
use std::sync::{Once, mpsc};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::super::compare::{self, ImportComparison};
use super::super::indexes::copy_indexes;
use super::super::job::{ImportJob, POLL_INTERVAL, StopRequested};
use super::super::meter::{ImportPhase, StreamLink};
use super::super::source::{KeySink, KeySource};
use super::super::writer::ClusterWriter;
use super::pool::check_sizes;
use super::scan::RedisScan;
use super::server::RedisMaster;
use super::switch::{check_account, check_selection};
use super::watch::{self, Announcements, ChangedKey};
use crate::net::Moment;
use crate::net::resp_client::server_info::ServerInfo;
use crate::protocol::prose::{count_of, duration};

/// An import that has this file follows by passes until it ends, even if its source comes to accept replicas.
pub const PASSES_FILE: &str = "passes.json";
/// The source gets a rest of this many times as long as a pass has taken, and at least [`REST_MIN`].
const REST_PER_PASS: u32 = 9;
const REST_MIN: Duration = Duration::from_secs(10);
/// A key is not read again for this many times as long as reading it has taken.
const REST_PER_READ: u32 = 10;
const BATCH_KEYS: usize = 256;
const CUTOVER_PASSES_MAX: usize = 3;

#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// The process of each master that the copy comes from.
    run_ids: Vec<String>,
    /// Whether no write is in flight.
    is_final: bool,
}

/// What the masters' `INFO` tells of restarts and writes.
#[derive(PartialEq, Eq)]
struct Signs {
    run_ids: Vec<String>,
    unsaved_changes: Vec<u64>,
}

#[derive(Debug, thiserror::Error)]
#[error("the source has restarted during a pass")]
struct Restarted;

/// A scan that fails if a master has restarted meanwhile, before the keys that it has not seen are deleted.
struct GuardedScan<'a> {
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    run_ids: &'a [String],
}

impl KeySource for GuardedScan<'_> {
    fn read(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        RedisScan::new(self.job, self.masters).read(mark, to)?;
        ensure!(signs(self.job, self.masters)?.run_ids == self.run_ids, Restarted);
        Ok(())
    }
}

struct Repairer<'a> {
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    announcements: &'a Announcements,
    scan: RedisScan<'a>,
    writer: ClusterWriter<'a>,
    record: Record,
    /// The keys that were read recently, each with the time from which it may be read again.
    resting: HashMap<ChangedKey, Moment>,
    /// `None` before the first pass of this run.
    last_pass: Option<PastPass>,
}

#[derive(Clone, Copy)]
struct PastPass {
    /// The count of gaps when it began.
    gaps: u64,
    took: Duration,
    ended: Moment,
}

/// Follows all masters until the import is stopped or, with `--switch`, until a pass is clean.
pub fn follow(job: &ImportJob, masters: &[RedisMaster]) -> Result<ImportComparison> {
    job.meter.forget_parts();
    let record: Record = job.state().load(PASSES_FILE)?.unwrap_or_default();
    if !record.is_final && !job.claimed().is_empty() {
        job.meter.enter(0, ImportPhase::Settling);
        job.settle()?;
    }
    let record = Record { is_final: false, ..record };
    job.state().save(PASSES_FILE, &record)?;
    let announcements = &Announcements::new(masters.len());
    let (scan, writer) = (RedisScan::new(job, masters), ClusterWriter::new(job));
    let mut repairer =
        Repairer { job, masters, announcements, scan, writer, record, resting: HashMap::new(), last_pass: None };
    let (outcome, failure) = std::thread::scope(|scope| {
        let listen = |master| move || watch::listen(job, master, announcements).inspect_err(|_| job.set_halted(true));
        let listeners = Vec::from_iter(masters.iter().enumerate().map(|master| scope.spawn(listen(master))));
        let outcome = if job.args.switch { repairer.switch() } else { repairer.follow().map(|never| match never {}) };
        job.set_halted(true);
        let errors = listeners.into_iter().filter_map(|it| it.join().expect("a panic ends the process").err());
        (outcome, errors.filter(|error| !error.is::<StopRequested>()).last())
    });
    job.set_halted(false);
    let is_orderly = !outcome.as_ref().is_err_and(|error| error.is::<std::io::Error>());
    if is_orderly && repairer.writer.try_drain() {
        job.state().save(PASSES_FILE, &Record { is_final: true, ..repairer.record })?;
    }
    failure.map_or(outcome, Err)
}

fn signs(job: &ImportJob, masters: &[RedisMaster]) -> Result<Signs> {
    let (mut run_ids, mut unsaved_changes) = (Vec::new(), Vec::new());
    for master in masters {
        master.find_again()?;
        let info = master.ask(job, &mut None, |it| ServerInfo::ask_all(it, &["server", "persistence"]))?;
        run_ids.push(info.text("run_id").to_owned());
        // The counter also rises for keys that the import does not select.
        unsaved_changes.extend(job.takes_everything().then(|| info.number("rdb_changes_since_last_save")));
    }
    Ok(Signs { run_ids, unsaved_changes })
}

impl Repairer<'_> {
    fn follow(&mut self) -> Result<Infallible> {
        loop {
            self.step()?;
        }
    }

    /// Runs a pass if one is due, and otherwise copies the keys that were announced.
    fn step(&mut self) -> Result<()> {
        let (now, gaps) = (self.job.clock.now(), self.announcements.counts().gaps);
        let is_due = |it: PastPass| it.gaps != gaps || now.since(it.ended) >= REST_MIN.max(it.took * REST_PER_PASS);
        if self.last_pass.is_none_or(is_due) {
            return self.pass().map(drop);
        }
        if !self.copy_announced()? {
            self.job.pause(POLL_INTERVAL)?;
        }
        self.job.check()
    }

    /// Returns whether it has copied any key.
    fn copy_announced(&mut self) -> Result<bool> {
        let now = self.job.clock.now();
        self.resting.retain(|_, until| *until > now);
        let (resting, due): (Vec<_>, Vec<_>) =
            self.announcements.take().into_iter().partition(|key| self.resting.contains_key(key));
        resting.into_iter().for_each(|key| self.announcements.add(key));
        let places = due.chunk_by(|one, other| (one.0, one.1) == (other.0, other.1));
        for keys in places.flat_map(|keys| keys.chunks(BATCH_KEYS)) {
            self.job.check()?;
            self.copy(keys)?;
        }
        self.writer.drain()?;
        Ok(!due.is_empty())
    }

    /// Copies keys of one master and database.
    fn copy(&mut self, keys: &[ChangedKey]) -> Result<()> {
        let (master, database) = (keys[0].0, keys[0].1);
        let names = Vec::from_iter(keys.iter().map(|(.., name)| name.clone()));
        for names in self.scan.small_batches(master, database, &names)? {
            let began = self.job.clock.now();
            let found = self.scan.read_keys(master, database, names)?;
            let until = began + self.job.clock.now().since(began) * (1 + REST_PER_READ);
            if found.iter().any(Option::is_none) {
                self.accept_restarts(&signs(self.job, self.masters)?.run_ids)?;
            }
            for (name, key) in names.iter().zip(found) {
                match key {
                    Some(key) => self.writer.key(&key)?,
                    None => self.writer.delete(database, name)?,
                }
                self.resting.insert((master, database, name.clone()), until);
            }
        }
        Ok(())
    }

    /// Makes the copy equal to the source, as far as that stands still. Also returns why the pass is not clean, if it is not.
    fn pass(&mut self) -> Result<(ImportComparison, Option<String>)> {
        static WARNING: Once = Once::new();
        let (job, masters) = (self.job, self.masters);
        loop {
            let (began, heard) = (job.clock.now(), self.announcements.catch_up(job)?);
            let before = signs(job, masters)?;
            self.accept_restarts(&before.run_ids)?;
            // The pass reads these keys anyway.
            self.announcements.take();
            let mut scan = GuardedScan { job, masters, run_ids: &before.run_ids };
            let found = match compare::repair(job, &mut scan, &mut self.writer) {
                Err(error) if error.is::<Restarted>() => continue,
                found => found?,
            };
            let (after, heard_after) = (signs(job, masters)?, self.announcements.catch_up(job)?);
            job.evictions.poll(job)?;
            job.check_holds()?;
            let ended = job.clock.now();
            if self.last_pass.replace(PastPass { gaps: heard.gaps, took: ended.since(began), ended }).is_none() {
                masters.iter().try_for_each(|master| copy_indexes(job, master))?;
            } else if found.repaired > 0 && heard_after.events == 0 {
                WARNING.call_once(|| {
                    tracing::warn!(
                        "the source has changed without a notification, so the copy lags by up to a pass. To shorten \
                         that, set its notify-keyspace-events to EA"
                    );
                });
            }
            job.meter.enter(0, ImportPhase::Following);
            job.meter.set_link(0, StreamLink::Up);
            let objection = match heard_after.writes - heard.writes {
                _ if after.run_ids != before.run_ids => Some("the source has restarted".to_owned()),
                writes @ 1.. => Some(format!("the source announced {}", count_of(writes as usize, "write"))),
                _ if after != before => Some("the source's count of unsaved changes has moved".to_owned()),
                _ if heard_after.gaps != heard.gaps => Some("notifications were lost".to_owned()),
                _ => (found.repaired > 0).then(|| format!("{} differed", count_of(found.repaired as usize, "key"))),
            };
            return Ok((found, objection));
        }
    }

    /// Fails if a master has restarted with far fewer keys, because the pass would delete the only copy of the others.
    fn accept_restarts(&mut self, run_ids: &[String]) -> Result<()> {
        let job = self.job;
        if self.record.run_ids == run_ids {
            return Ok(());
        }
        let has_restarted = |at: &usize| self.record.run_ids.get(*at).is_some_and(|it| *it != run_ids[*at]);
        check_sizes(job, self.masters, &Vec::from_iter((0..run_ids.len()).filter(has_restarted)))?;
        self.record.run_ids = run_ids.to_vec();
        job.state().save(PASSES_FILE, &self.record)
    }

    fn switch(&mut self) -> Result<ImportComparison> {
        let job = self.job;
        if !job.args.writers_stopped {
            self.pass()?;
            check_account(job)?;
            check_selection(job, self.masters)?;
            self.await_confirmation()?;
        }
        let mut objections = Vec::new();
        for _ in 0..CUTOVER_PASSES_MAX {
            match self.pass()? {
                (_, Some(objection)) => objections.push(objection),
                (found, None) => {
                    self.masters.iter().try_for_each(|master| copy_indexes(job, master))?;
                    check_account(job)?;
                    check_selection(job, self.masters)?;
                    return Ok(found);
                }
            }
        }
        bail!(
            "no switch, because the source still changes ({}). Stop all its writers and consumers, and run the same \
             command again",
            objections.join("; then ")
        )
    }

    /// Keeps following until the operator has answered.
    fn await_confirmation(&mut self) -> Result<()> {
        let took_ms = self.last_pass.map_or(0, |pass| pass.took.as_millis() as u64);
        // A terminal that is gone ends the input too.
        let _ = writeln!(
            std::io::stderr(),
            "\nThe importer cannot stop this source's writes. A comparison of all keys took {}, and the writers must pause \
             for one to three of them. Stop all writers and consumers of the source, and then type yes:",
            duration(took_ms)
        );
        let (tell, told) = mpsc::channel();
        let read = move || tell.send(std::io::stdin().lines().next().and_then(Result::ok));
        std::thread::Builder::new().name("pontoon-confirm".to_owned()).spawn(read)?;
        loop {
            match told.try_recv() {
                Ok(Some(line)) if line.trim().eq_ignore_ascii_case("yes") => return self.copy_announced().map(drop),
                Ok(_) => bail!(
                    "no switch, because nobody has confirmed that the source's writers have stopped: answer yes, or stop \
                     them and add --writers-stopped"
                ),
                Err(_) => self.step()?,
            }
        }
    }
}
