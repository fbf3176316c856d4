//! Applies a master's spool to the cluster: first the snapshot, then the replication stream in batches.
//!
//! No command is ever sent twice. If a command's outcome is unknown, or it cannot be executed here, its keys are *refetched* ("retaken")
//! from the master, together with the replication offset that they reflect ([`KeyLedger`] has the rules).
//!
//! Checkpoint invariants: everything up to `offset` has been applied, and nothing past `until` has been sent, whether a command or a
//! refetched key. So after a crash, the keys that the stream names between the two are refetched, and all others are correct.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::File;
use std::io::BufReader;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::super::backoff::RetryBackoff;
use super::super::connection::is_refusal;
use super::super::job::{ImportJob, RETRY_PAUSE, StopRequested};
use super::super::meter::ImportPhase;
use super::super::source::SourceKey;
use super::super::writer::ClusterWriter;
use super::ledger::{KeyLedger, NamedKey, StreamCommand, StreamStep};
use super::pool::CopyAllAgain;
use super::scan::{LIST_LIBRARIES, library_sources, small_batches};
use super::server::SLOTS_MOVED;
use super::snapshot_size;
use super::spool::{MasterSpool, SpoolHead, Superseded};
use crate::keyspace::rdb::file::{RdbItem, RdbKey, RdbReader};
use crate::net::Moment;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{ErrorReply, RespConnection, RespValue};
use crate::protocol::resp::reply_scan::ReplyScan;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::search::INDEXES_NOT_COPIED;
use crate::tools::import::indexes::copy_indexes;
use crate::topology::slot::redis_cluster_slot;

const CHECKPOINT_FILE: &str = "applied.json";
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 256 << 10;
/// How far `until` is advanced beyond what is sent, so that one synced write covers this much of the stream.
const RESERVED_BYTES: u64 = 1 << 20;
/// The maximum number of keys refetched at once. The master's clients wait meanwhile.
const RETAKEN_KEYS_MAX: usize = 128;

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Checkpoint {
    generation: u64,
    /// A hash of the replication ID of that generation's snapshot.
    #[serde(default)]
    history: u64,
    /// While the snapshot is being copied: the number of its items that have been written.
    items: Option<u64>,
    offset: u64,
    until: u64,
    /// The database that the stream has selected at `offset`.
    database: u32,
    /// Whether no write is in flight.
    is_final: bool,
}

struct Follower<'a> {
    job: &'a ImportJob,
    spool: &'a MasterSpool<'a>,
    writer: ClusterWriter<'a>,
    /// The connection to the master, for refetching keys.
    connection: Option<RespConnection>,
    /// The position at the end of the last batch.
    at: Checkpoint,
    saved: (Checkpoint, Moment),
    ledger: KeyLedger,
}

/// Keys as a master had them at one offset of a replication history.
struct Retaken {
    history: String,
    offset: u64,
    keys: Vec<Option<SourceKey>>,
}

/// Applies the spool until the import is stopped.
pub fn run<'a>(spool: &'a MasterSpool<'a>) -> Result<()> {
    let job = spool.job;
    let before: Option<Checkpoint> = job.state().load(&spool.name(CHECKPOINT_FILE))?;
    if before.is_some_and(|before| !before.is_final) {
        job.meter.enter(spool.part, ImportPhase::Settling);
        job.settle()?;
    }
    let (at, ledger) = (before.unwrap_or_default(), KeyLedger::default());
    let (writer, saved) = (ClusterWriter::new(job), (at, job.clock.now()));
    let mut follower = Follower { job, spool, writer, connection: None, at, saved, ledger };
    loop {
        let Err(error) = follower.follow(&spool.await_head()?);
        if !error.is::<Superseded>() {
            return Err(error);
        }
    }
}

/// Whether a master's follower has no write in flight.
pub fn has_stopped(spool: &MasterSpool<'_>) -> Result<bool> {
    Ok(spool.job.state().load::<Checkpoint>(&spool.name(CHECKPOINT_FILE))?.is_none_or(|at| at.is_final))
}

/// Whether a master's replication ID is no longer that of the snapshot that was copied, as after a restart.
pub fn has_new_history(spool: &MasterSpool<'_>) -> Result<bool> {
    let copied = spool.job.state().load::<Checkpoint>(&spool.name(CHECKPOINT_FILE))?.filter(|at| at.generation > 0);
    let Some(copied) = copied else { return Ok(false) };
    let info = spool.master.ask(spool.job, &mut None, |connection| ServerInfo::ask(connection, "replication"))?;
    Ok(xxh3_64(info.history().as_bytes()) != copied.history)
}

/// Removes a stopped follower's checkpoint, so that it begins with the next snapshot.
pub fn forget(spool: &MasterSpool<'_>) -> Result<()> {
    spool.job.state().remove(&[&spool.name(CHECKPOINT_FILE)])
}

impl Follower<'_> {
    fn follow(&mut self, head: &SpoolHead) -> Result<std::convert::Infallible> {
        self.at.is_final = false;
        self.save()?;
        self.job.meter.enter(self.spool.part, ImportPhase::Copying);
        if self.at.generation != head.generation {
            let history = xxh3_64(head.history.as_bytes());
            if self.job.has_several_sources() {
                // Before its first snapshot, all keys in the cluster are those of the others.
                if self.at.generation > 0 {
                    return self.stop_all();
                }
            } else if self.at.generation > 0 || self.job.was_resumed() {
                if history != self.at.history && !self.job.args.allow_shrink {
                    self.writer.drain()?;
                    snapshot_size::check(self.spool, head.generation)?;
                }
                self.clear(None, &self.spool.master.slots)?;
            }
            let SpoolHead { generation, start, .. } = *head;
            self.at = Checkpoint {
                generation,
                history,
                items: Some(0),
                offset: start,
                until: start,
                ..Checkpoint::default()
            };
            self.save()?;
        }
        self.ledger = KeyLedger::unsure_until(self.at.until);
        if let Some(items) = self.at.items {
            self.copy_snapshot(items)?;
        }
        self.job.meter.enter(self.spool.part, ImportPhase::Following);
        let (mut unread, mut scan) = (Vec::new(), ReplyScan::default());
        loop {
            self.spool.set_applied(self.at.generation, self.at.offset)?;
            self.rest()?;
            self.spool.read(self.at.generation, self.at.offset + unread.len() as u64, BATCH_BYTES, &mut unread)?;
            let (mut commands, mut used) = (Vec::new(), 0);
            while let Some(length) = scan.end(&unread[used..]).or_else(|_| self.damaged("the stream"))? {
                commands.push(&unread[used..used + length]);
                used += length;
            }
            if used > 0 {
                self.apply(&commands, self.spool.is_late())?;
                unread.drain(..used);
            }
        }
    }

    /// Stops the followers of all sources, because this one's keys must be removed and cannot be told from theirs.
    fn stop_all<T>(&mut self) -> Result<T> {
        self.writer.drain()?;
        self.at.is_final = true;
        self.save()?;
        bail!(CopyAllAgain)
    }

    /// Runs between items or batches: saves a checkpoint if one is due, and stops if asked to.
    fn rest(&mut self) -> Result<()> {
        let is_stopping = self.job.check().is_err();
        if !is_stopping && self.job.clock.now().since(self.saved.1) < CHECKPOINT_INTERVAL {
            return Ok(());
        }
        self.spool.check(self.at.generation)?;
        self.writer.drain()?;
        let reach = self.ledger.forget_before(self.at.offset);
        if is_stopping {
            (self.at.until, self.at.is_final) = (reach, true);
        }
        self.save()?;
        // Ignore a stop request that arrives meanwhile: the next call handles it, with a final checkpoint.
        let ignore_stop = |error: anyhow::Error| if error.is::<StopRequested>() { Ok(()) } else { Err(error) };
        self.job.evictions.poll(self.job).map(drop).or_else(ignore_stop)?;
        ensure!(!is_stopping, StopRequested);
        self.job.check_holds().or_else(ignore_stop)?;
        if self.at.items.is_none() { self.spool.forget(self.at.generation, self.at.offset) } else { Ok(()) }
    }

    fn save(&mut self) -> Result<()> {
        if self.at != self.saved.0 {
            self.job.state().save(&self.spool.name(CHECKPOINT_FILE), &self.at)?;
        }
        self.saved = (self.at, self.job.clock.now());
        Ok(())
    }

    /// Durably advances `until`, so that everything up to `offset` may be sent.
    fn reserve(&mut self, offset: u64) -> Result<()> {
        if offset <= self.at.until {
            return Ok(());
        }
        self.at.until = offset + RESERVED_BYTES;
        self.save()
    }

    /// Fails because the spool is unreadable, and discards it so that the next run requests a snapshot.
    fn damaged<T>(&self, what: &str) -> Result<T> {
        self.spool.void()?;
        bail!(
            "{what} of {} cannot be read. Run the same command again to restart the import from the beginning",
            self.spool.master.endpoint().address
        )
    }

    fn copy_snapshot(&mut self, items_done: u64) -> Result<()> {
        let file = File::open(self.spool.snapshot(self.at.generation));
        self.spool.check(self.at.generation)?;
        let file = file.or_else(|error| self.damaged(&format!("the snapshot ({error})")))?;
        let (total, mut items) = (file.metadata()?.len(), 0);
        let mut reader = RdbReader::new(BufReader::with_capacity(BATCH_BYTES, file));
        while let Some(item) = reader.next() {
            items += 1;
            match item.or_else(|error| self.damaged(&format!("the snapshot ({error})")))? {
                _ if items <= items_done => continue,
                RdbItem::Key(RdbKey { name, .. }) if !self.spool.master.has(&name) => bail!(SLOTS_MOVED),
                RdbItem::Key(RdbKey { database, name, expire_at_ms, payload }) => {
                    self.writer.key(&SourceKey { database, name, expire_at_ms, payload, flags: None })?;
                }
                RdbItem::Untaken { database, name, reason } => {
                    self.job.leave_out(database, Some(&name), &reason.to_string())?
                }
                RdbItem::Library(code) => self.writer.library(&code)?,
                // A replica forwards its master's stream, which does not repeat the `SELECT` for a new consumer.
                RdbItem::Aux { name, value } if name == b"repl-stream-db" => {
                    self.at.database = String::from_utf8_lossy(&value).parse().unwrap_or(0);
                }
                RdbItem::Aux { .. } => {}
                RdbItem::Note(note) if note.starts_with(INDEXES_NOT_COPIED) => {}
                RdbItem::Note(note) => self.job.leave_out(0, None, &note)?,
            }
            self.at.items = Some(items);
            self.job.meter.update(self.spool.part, |part| (part.done, part.total) = (reader.bytes_read(), total));
            self.rest()?;
        }
        self.writer.drain()?;
        copy_indexes(self.job, self.spool.master)?;
        self.at.items = None;
        self.save()
    }

    /// Applies complete commands that follow the checkpoint's offset.
    fn apply(&mut self, commands: &[&[u8]], is_late: bool) -> Result<()> {
        let (mut offset, mut database) = (self.at.offset, self.at.database);
        self.reserve(offset + commands.iter().map(|command| command.len() as u64).sum::<u64>())?;
        // For each command sent, the keys that it writes.
        let (mut sent, mut spans): (Vec<Vec<NamedKey>>, _) = (Vec::new(), Vec::new());
        for request in commands {
            offset += request.len() as u64;
            parse_array(request, &mut spans).or_else(|_| self.damaged("the stream"))?;
            let args = Args::new(request, &spans);
            let command = StreamCommand { args, database, offset, is_late };
            let (job, master) = (self.job, self.spool.master);
            let mut is_foreign = false;
            let step = self.ledger.step(&command, &mut |database, name| {
                is_foreign |= !master.has(name);
                job.wants(database, name)
            });
            ensure!(!is_foreign, SLOTS_MOVED);
            match step {
                StreamStep::Nothing => {}
                StreamStep::Select(number) => database = number,
                StreamStep::Send(keys) => {
                    self.writer.command(sent.len(), database, request.to_vec())?;
                    sent.push(keys);
                }
                StreamStep::SendParts(parts) => {
                    for (key, words) in parts {
                        self.writer.command(sent.len(), database, request_of(&words))?;
                        sent.push(vec![key]);
                    }
                }
                StreamStep::Flush(Some(database)) if job.map.target(database).is_none() => {}
                StreamStep::Flush(_) if job.has_several_sources() => return self.stop_all(),
                StreamStep::Flush(only) => {
                    self.await_commands(&mut sent)?;
                    self.clear(only, &master.slots)?;
                    self.ledger.flushed(offset);
                }
                StreamStep::FlushSlots(slots) => {
                    self.await_commands(&mut sent)?;
                    self.clear(None, &slots)?;
                    self.ledger.flushed(offset);
                }
                StreamStep::Function => self.follow_functions(args)?,
                StreamStep::Script => job.leave_out(
                    0,
                    None,
                    "the source replicates scripts, not their effects: keys that they do not declare are missed",
                )?,
                StreamStep::Unknown if args.is(0, "FT.CREATE") || args.is(0, "FT._CREATEIFNX") => {
                    copy_indexes(job, master)?
                }
                StreamStep::Unknown => self.take_unknown(&command)?,
                StreamStep::Snapshot => {
                    self.spool.void()?;
                    bail!(Superseded);
                }
            }
        }
        self.await_commands(&mut sent)?;
        self.retake()?;
        (self.at.offset, self.at.database) = (offset, database);
        Ok(())
    }

    /// Applies a `FUNCTION` command to the import's own libraries.
    fn follow_functions(&mut self, args: Args<'_>) -> Result<()> {
        let job = self.job;
        if !job.takes_everything() {
            return Ok(());
        }
        if args.is(1, "LOAD") {
            return self.writer.library(args.get(args.len() - 1));
        }
        let deletes = |name: &[u8]| match args.is(1, "DELETE") {
            true => args.from(2).eq([name]),
            false => args.is(args.len() - 1, "FLUSH") || args.is(1, "FLUSH"),
        };
        // The other servers may still have a library that one of several deletes.
        if !job.has_several_sources() {
            job.libraries.delete_where(job, deletes)?;
        }
        if !args.is(1, "RESTORE") {
            return Ok(());
        }
        match library_sources(self.ask_master(|connection| connection.ask(&LIST_LIBRARIES))) {
            Err(error) if is_refusal(&error) => {
                job.leave_out(0, None, &format!("restored libraries of functions: {error:#}"))
            }
            sources => sources?.iter().try_for_each(|code| self.writer.library(code)),
        }
    }

    /// Waits for the sent commands. If one failed, marks its keys for refetching, and those of all later commands, which may depend on it.
    fn await_commands(&mut self, sent: &mut Vec<Vec<NamedKey>>) -> Result<()> {
        self.writer.drain()?;
        if let Some(first) = self.writer.take_failed().first() {
            tracing::debug!("keys are copied again, because a command failed: {}", first.error);
            sent.drain(first.number.min(sent.len())..).flatten().for_each(|key| self.ledger.spoil(key));
        }
        sent.clear();
        Ok(())
    }

    /// Handles a command of a module or a newer release, by asking the master for its keys. If the master cannot name any, the command is
    /// reported, and every argument is refetched in case it is one.
    fn take_unknown(&mut self, command: &StreamCommand<'_>) -> Result<()> {
        let words: Vec<&[u8]> = [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(command.args.from(0)).collect();
        let mut names = match self.ask_master(|connection| connection.ask(&words)?.into_list()) {
            Ok(names) => names.into_iter().map(RespValue::into_bytes).collect::<Result<_>>()?,
            Err(error) if is_refusal(&error) => Vec::new(),
            Err(error) => return Err(error),
        };
        if names.is_empty() {
            let reason = format!("the command {} is not known here", command.args.name().escape_ascii());
            self.job.leave_out(command.database, None, &reason)?;
            names.extend(command.args.from(1).filter(|name| self.spool.master.has(name)).map(Vec::from));
        }
        for name in names.into_iter().filter(|name| self.job.wants(command.database, name)) {
            self.ledger.spoil_at((command.database, name), command.offset);
        }
        Ok(())
    }

    /// Removes the master's keys from one database or from all. For a master of a Redis Cluster, only those of these slots.
    fn clear(&mut self, only: Option<u32>, slots: &[RangeInclusive<u16>]) -> Result<()> {
        let master = self.spool.master;
        self.writer.drain()?;
        self.writer.take_failed();
        if slots.is_empty() && master.slots.is_empty() {
            return self.writer.flush(only);
        }
        self.writer.delete_where(only, |name| {
            let slot = redis_cluster_slot(name);
            slots.iter().any(|range| range.contains(&slot)) && master.has(name)
        })
    }

    /// Refetches all spoiled keys.
    fn retake(&mut self) -> Result<()> {
        let mut spoiled = self.ledger.take_spoiled();
        // A Redis Cluster transaction is limited to one slot.
        let is_cluster = !self.spool.master.slots.is_empty();
        let group = |key: &NamedKey| (key.0, if is_cluster { redis_cluster_slot(&key.1) } else { 0 });
        spoiled.sort_by_cached_key(group);
        let mut batches = Vec::new();
        for keys in spoiled.chunks(RETAKEN_KEYS_MAX) {
            batches.extend(self.ask_master(|connection| small_batches(connection, keys, |key| (key.0, &key.1)))?);
        }
        for keys in batches {
            let groups: Vec<&[NamedKey]> = keys.chunk_by(|one, other| group(one) == group(other)).collect();
            let all = self.fetch(&groups)?;
            self.reserve(all.iter().map(|retaken| retaken.offset).max().unwrap_or(0))?;
            for (names, Retaken { offset, keys, .. }) in groups.into_iter().zip(all) {
                for (name, key) in names.iter().zip(keys) {
                    match key {
                        Some(key) => self.writer.key(&key)?,
                        None => self.writer.delete(name.0, &name.1)?,
                    }
                    self.ledger.retaken(name.clone(), offset);
                }
            }
        }
        self.writer.drain()
    }

    /// Fetches each group of keys atomically, at one offset. Waits until the spool reaches that offset, so that a failover cannot roll that
    /// history back unnoticed.
    fn fetch(&mut self, groups: &[&[NamedKey]]) -> Result<Vec<Retaken>> {
        let (master, reader) = (self.spool.master, self.spool.master.reader(self.job));
        loop {
            let all = self.ask_master(|connection| {
                let mut selects = Vec::new();
                for keys in groups {
                    selects.push(connection.push_select(keys[0].0));
                    connection.push(&["MULTI"]);
                    keys.iter().for_each(|(_, name)| reader.push(connection, name));
                    connection.push(master.position_request());
                    connection.push(&["EXEC"]);
                }
                let read = |(keys, has_selected): (&&[NamedKey], bool)| {
                    (0..usize::from(has_selected) + 2 * keys.len() + 2)
                        .try_for_each(|_| connection.success().map(drop))?;
                    let mut replies = connection.success()?.into_list()?.into_iter();
                    let mut next = || replies.next().context("EXEC has too few replies");
                    let keys = keys.iter().map(|(database, name)| reader.key(*database, name, next()?, next()?));
                    let (keys, info) = (keys.collect::<Result<_>>()?, ServerInfo::of(next()?)?);
                    Ok(Retaken { history: info.history().to_owned(), offset: info.offset()?, keys })
                };
                groups.iter().zip(selects).map(read).collect::<Result<Vec<_>>>()
            })?;
            let Some(last) = all.last() else { return Ok(all) };
            let is_one = all.iter().all(|retaken| retaken.history == last.history);
            if is_one && self.spool.await_offset(self.at.generation, &last.history, last.offset)? {
                return Ok(all);
            }
            self.connection = None;
            self.job.pause(RETRY_PAUSE)?;
        }
    }

    /// Retries a request to the master until it succeeds or fails permanently, following a failover if there is one.
    fn ask_master<T>(&mut self, mut attempt: impl FnMut(&mut RespConnection) -> Result<T>) -> Result<T> {
        let mut backoff = RetryBackoff::default();
        loop {
            let endpoint = self.spool.master.endpoint();
            let open = self.connection.take().map_or_else(|| endpoint.connect(), Ok);
            let error = match open.and_then(|mut open| Ok((attempt(&mut open)?, open))) {
                Ok((result, open)) => {
                    self.connection = Some(open);
                    return Ok(result);
                }
                Err(error) => error,
            };
            match error.downcast_ref::<ErrorReply>() {
                Some(ErrorReply(text)) if text.starts_with("ASK ") => bail!(SLOTS_MOVED),
                Some(ErrorReply(text)) if text.starts_with("MOVED ") => self.spool.master.find_again()?,
                Some(_) if is_refusal(&error) => return Err(error.context(format!("{} refuses", endpoint.address))),
                None if !error.is::<std::io::Error>() => return Err(error),
                _ => {}
            }
            self.spool.check(self.at.generation)?;
            self.job.pause(backoff.next_pause())?;
        }
    }
}
