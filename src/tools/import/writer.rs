//! Writes to the cluster, pipelined on one connection to a proxy.
//!
//! An idempotent write (a whole key, a deletion) is retried until it succeeds. A command is sent only once: if it fails, or its outcome is
//! unknown, the caller is told and decides what to do.
//!
//! Invariants: a command is sent only after all earlier idempotent writes have succeeded, so that no retry overtakes it. After a lost
//! connection, nothing is sent until the writes in flight have settled. A write that the proxy answered with `TIMEOUT` needs no such wait:
//! it enters the log before the next write, or never (docs/internals/consistency.md: named writes, R9).

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::connection::is_transient;
use super::job::{ImportJob, RETRY_PAUSE};
use super::redis::scan::scan_page;
use super::source::SourceKey;
use super::window::RequestWindow;
use crate::keyspace::ValueLimits;
use crate::keyspace::rdb::file::translate;
use crate::keyspace::rdb::{RdbError, ValueContents};
use crate::net::Moment;
use crate::net::resp_client::{RespConnection, RespValue};
use crate::protocol::errors;
use crate::protocol::resp::request::{request_of, second_argument};
use crate::topology::{Slot, TargetDatabase};

/// The import fails if the cluster is out of memory for this long. memcached or GoBeansDB may hold far more than will ever fit.
const FULL_AFTER: Duration = Duration::from_secs(3);
const SENT_BYTES_MAX: usize = 16 << 20;
/// When the window is full, 1/N of the pending replies are read before more is sent, so that one socket write carries many requests.
const READ_ONE_IN: usize = 8;
/// A collection with a larger payload is sent in pieces. A single request would keep its shard busy for too long, or exceed its limit.
const PAYLOAD_BYTES_MAX: usize = 2 << 20;
const PIECE_BYTES: usize = 256 << 10;
/// The prefix of the temporary keys in which large values are built.
const DRAFT_PREFIX: &str = "pontoon-import:";

/// A pipelined writer with retries.
pub struct ClusterWriter<'a> {
    job: &'a ImportJob,
    connection: Option<RespConnection>,
    /// The requests in flight, each with the time at which it was sent.
    sent: VecDeque<(Sent, Moment)>,
    sent_bytes: usize,
    window: RequestWindow,
    /// The requests to retry.
    again: Vec<Sent>,
    /// Whether `sent` or `again` contains an idempotent write, which may be retried.
    may_repeat: bool,
    /// Whether a connection was lost with writes in flight.
    must_settle: bool,
    /// When the cluster began to reject items with `OOM`.
    full_since: Option<Moment>,
    /// Whether keys wait for room in a full cluster. Items never do.
    waits_for_room: bool,
    failed: Vec<FailedCommand>,
}

/// A command that did not succeed.
#[derive(Debug)]
pub struct FailedCommand {
    /// The number that the caller gave it.
    pub number: usize,
    pub error: String,
    /// Whether the failure is permanent. If not, the command may even have been executed.
    pub is_refused: bool,
}

struct Sent {
    purpose: Purpose,
    database: u32,
    request: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Select,
    Key,
    /// A key that has expired at the source. It is sent because it replaces an older value, but does not count as imported.
    ExpiredKey,
    /// A key with memcached flags.
    Item,
    Deletion,
    Command(usize),
    /// A command that builds a large value.
    Piece,
}

impl<'a> ClusterWriter<'a> {
    pub fn new(job: &'a ImportJob) -> Self {
        let (sent, again, failed) = (VecDeque::new(), Vec::new(), Vec::new());
        let window = RequestWindow::SMALLEST;
        Self {
            job,
            connection: None,
            sent,
            sent_bytes: 0,
            window,
            again,
            may_repeat: false,
            must_settle: false,
            full_since: None,
            waits_for_room: true,
            failed,
        }
    }

    /// A writer that fails once the cluster has stayed full for a moment.
    pub fn until_full(job: &'a ImportJob) -> Self {
        Self { waits_for_room: false, ..Self::new(job) }
    }

    /// Writes a key, if the import's filters select it.
    pub fn key(&mut self, key: &SourceKey) -> Result<()> {
        if !self.job.wants(key.database, &key.name) || !self.opens(key.database, Some(&key.name))? {
            return Ok(());
        }
        if key.name.len() > ValueLimits::default().key_bytes_max as usize {
            return self.job.leave_out(key.database, Some(&key.name), "its name is longer than 64 KiB");
        }
        let translated;
        let key = match translate(&key.payload) {
            Ok(Cow::Borrowed(_)) => key,
            Ok(Cow::Owned(payload)) => {
                translated = SourceKey { name: key.name.clone(), payload, ..*key };
                &translated
            }
            Err(reason) => return self.leave_out(key, &reason.to_string()),
        };
        if key.payload.len() > PAYLOAD_BYTES_MAX {
            return match ValueContents::of_payload(&key.payload) {
                Ok(contents) if contents.is_string() => self.restore(key),
                Ok(contents) => self.build(key, &contents),
                Err(RdbError::TooLarge) => self.leave_out(key, "it has a string of more than 64 MiB"),
                Err(error) => self.leave_out(key, &error.to_string()),
            };
        }
        self.restore(key)
    }

    pub fn delete(&mut self, database: u32, name: &[u8]) -> Result<()> {
        if self.opens(database, Some(name))? {
            self.send(Purpose::Deletion, database, request_of(&[b"UNLINK", name]))
        } else {
            Ok(())
        }
    }

    /// Sends a request without retrying. `number` identifies it if it [fails](Self::take_failed).
    pub fn command(&mut self, number: usize, database: u32, request: Vec<u8>) -> Result<()> {
        if !self.opens(database, second_argument(&request))? {
            return Ok(());
        }
        if self.may_repeat {
            self.drain()?;
        }
        self.send(Purpose::Command(number), database, request)
    }

    /// Loads a function library, if the import includes libraries.
    pub fn library(&mut self, code: &[u8]) -> Result<()> {
        if !self.job.takes_everything() {
            return Ok(());
        }
        self.drain()?;
        self.job.libraries.load(self.job, code)
    }

    /// Removes the keys that the import selects from one database or all of them, but only from those that it has claimed.
    pub fn flush(&mut self, only: Option<u32>) -> Result<()> {
        if self.job.args.pattern.is_some() {
            return self.delete_where(only, |_| true);
        }
        self.drain()?;
        self.job.check_holds()?;
        for (_, target) in self.job.claimed().into_iter().filter(|(source, _)| only.is_none_or(|only| only == *source))
        {
            self.job.ask(target, &["FLUSHDB"])?;
        }
        Ok(())
    }

    /// Like [`Self::flush`], for the keys that also meet a condition.
    pub fn delete_where(&mut self, only: Option<u32>, condition: impl Fn(&[u8]) -> bool) -> Result<()> {
        let job = self.job;
        self.drain()?;
        job.check_holds()?;
        visit_imported(job, only, |database, name| if condition(name) { self.delete(database, name) } else { Ok(()) })?;
        self.drain()
    }

    /// Waits until every request has succeeded or failed, and none is in flight.
    pub fn drain(&mut self) -> Result<()> {
        let mut has_waited = false;
        loop {
            self.receive(self.sent.len())?;
            if self.must_settle {
                self.job.settle()?;
                (self.must_settle, has_waited) = (false, true);
            }
            if self.again.is_empty() {
                break;
            }
            has_waited = true;
            self.job.pause(RETRY_PAUSE)?;
            std::mem::take(&mut self.again).into_iter().try_for_each(|sent| self.push(sent))?;
        }
        if has_waited || !self.failed.is_empty() {
            self.job.meter.set_trouble(&self.job.target.address, None);
        }
        self.may_repeat = false;
        Ok(())
    }

    /// Reads the outstanding replies, and retries nothing. Returns whether no write is in flight any more.
    pub fn try_drain(&mut self) -> bool {
        self.receive(self.sent.len()).is_ok() && !self.must_settle
    }

    /// The commands that have failed since the last call, in order.
    pub fn take_failed(&mut self) -> Vec<FailedCommand> {
        std::mem::take(&mut self.failed)
    }

    /// Claims a database's target. If it has none, records the key as left out and returns `false`.
    fn opens(&self, database: u32, name: Option<&[u8]>) -> Result<bool> {
        match self.job.map.target(database) {
            Some(target) => self.job.claim(target).map(|()| true),
            None => self.job.leave_out_unmapped(database, name).map(|()| false),
        }
    }

    fn target(&self, database: u32) -> TargetDatabase {
        self.job.map.target(database).expect("nothing is sent for a database without a target")
    }

    /// Reports a key whose value cannot be written, and removes any older value that the import wrote.
    fn leave_out(&mut self, key: &SourceKey, reason: &str) -> Result<()> {
        self.job.leave_out(key.database, Some(&key.name), reason)?;
        if self.job.args.merge { Ok(()) } else { self.delete(key.database, &key.name) }
    }

    fn has_expired(&self, key: &SourceKey) -> bool {
        key.expire_at_ms.is_some_and(|at| at <= self.job.clock.wall().get())
    }

    fn restore(&mut self, key: &SourceKey) -> Result<()> {
        let time = key.expire_at_ms.map_or(0, |at| at.max(1)).to_string();
        if let Some(flags) = key.flags {
            let add =
                |data: &[u8]| request_of(&[b"MC.ADD", &key.name, flags.to_string().as_bytes(), time.as_bytes(), data]);
            let request = ValueContents::of_payload(&key.payload)?.with_string(add).expect("only a string has flags");
            return self.send(Purpose::Item, key.database, request);
        }
        let words: [&[u8]; 6] = [b"RESTORE", &key.name, time.as_bytes(), &key.payload, b"ABSTTL", b"REPLACE"];
        let purpose = if self.has_expired(key) { Purpose::ExpiredKey } else { Purpose::Key };
        self.send(purpose, key.database, request_of(&words[..if self.job.args.keeps_existing() { 5 } else { 6 }]))
    }

    /// Builds a large collection under a temporary name in the same slot and then renames it, so that no client sees it half built.
    fn build(&mut self, key: &SourceKey, contents: &ValueContents) -> Result<()> {
        self.drain()?;
        let (others, draft) = (self.take_failed(), draft_name(&key.name));
        let outcome = loop {
            self.send(Purpose::Piece, key.database, request_of(&[b"UNLINK", &draft]))?;
            contents.rebuild(&draft, PIECE_BYTES, &mut |words| -> Result<()> {
                if self.failed.is_empty() { self.send(Purpose::Piece, key.database, request_of(words)) } else { Ok(()) }
            })?;
            self.drain()?;
            if self.failed.is_empty() {
                self.adopt(key, &draft)?;
            }
            match self.take_failed().into_iter().next() {
                Some(failed) if !failed.is_refused => self.job.pause(RETRY_PAUSE)?,
                refused => break refused,
            }
        };
        self.failed = others;
        let was_left = self.job.ask(self.target(key.database), &[&b"UNLINK"[..], &draft])?.into_integer()? == 1;
        match outcome {
            Some(refused) => self.leave_out(key, &refused.error),
            None if was_left && self.job.args.keeps_existing() => self.job.note_kept(key.database, Some(&key.name)),
            None => {
                self.job.meter.keys.fetch_add(u64::from(!self.has_expired(key)), Relaxed);
                Ok(())
            }
        }
    }

    /// Sets the expiry of a complete temporary key, and renames it.
    fn adopt(&mut self, key: &SourceKey, draft: &[u8]) -> Result<()> {
        if let Some(at) = key.expire_at_ms {
            self.send(
                Purpose::Piece,
                key.database,
                request_of(&[b"PEXPIREAT", draft, at.max(1).to_string().as_bytes()]),
            )?;
            self.drain()?;
        }
        // Without an expiry hold, the key may have just expired.
        if self.failed.is_empty() && self.job.ask(self.target(key.database), &[b"EXISTS", draft])?.into_integer()? == 1
        {
            let rename: &[u8] = if self.job.args.keeps_existing() { b"RENAMENX" } else { b"RENAME" };
            self.send(Purpose::Piece, key.database, request_of(&[rename, draft, &key.name]))?;
        }
        self.drain()
    }

    fn send(&mut self, purpose: Purpose, database: u32, request: Vec<u8>) -> Result<()> {
        if self.must_settle || !self.again.is_empty() {
            self.drain()?;
        }
        let wait = self.job.spend(request.len());
        self.may_repeat |= matches!(purpose, Purpose::Key | Purpose::ExpiredKey | Purpose::Item | Purpose::Deletion);
        self.push(Sent { purpose, database, request })?;
        if wait > Duration::ZERO {
            self.receive(self.sent.len())?;
            // Ignore a stop request here: the caller stops at its next safe point.
            let _ = self.job.pause(wait);
        }
        Ok(())
    }

    fn push(&mut self, sent: Sent) -> Result<()> {
        if self.connection.is_none() {
            self.job.persist(&self.job.target, &mut self.connection, |connection| connection.ask(&["PING"]))?;
        }
        let target = self.target(sent.database);
        let connection = self.connection.as_mut().expect("it was made above");
        let now = self.job.clock.now();
        if connection.push_select(target.number()) {
            self.sent.push_back((Sent { purpose: Purpose::Select, database: sent.database, request: Vec::new() }, now));
        }
        connection.push_encoded(&sent.request);
        self.sent_bytes += sent.request.len();
        self.sent.push_back((sent, now));
        while self.sent.len() >= self.window.requests() || self.sent_bytes >= SENT_BYTES_MAX {
            self.receive(self.sent.len().div_ceil(READ_ONE_IN))?;
        }
        Ok(())
    }

    /// Reads up to `count` replies.
    fn receive(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            let (Some(connection), Some((sent, sent_at))) = (&mut self.connection, self.sent.pop_front()) else {
                break;
            };
            self.sent_bytes -= sent.request.len();
            let reply = connection.reply();
            self.window.answered(self.job.clock.now().since(sent_at));
            match reply {
                // The proxy has closed the connection, because later requests would go to the wrong database.
                Ok(RespValue::Error(error)) if sent.purpose == Purpose::Select && is_transient(&error) => {
                    self.lose(sent, &error)
                }
                Ok(RespValue::Error(error)) if error.contains(errors::HELD_BY_IMPORT) => {
                    ensure!(!self.job.args.merge, "{} refuses: {error}", self.job.target.address);
                    // The feature level has risen since this connection was made. The next one says that it is the importer's.
                    self.lose(sent, &error);
                }
                Ok(RespValue::Error(error)) => self.take_error(sent, error)?,
                Ok(RespValue::Integer(0)) if sent.purpose == Purpose::Item => {
                    self.job.note_kept(sent.database, second_argument(&sent.request))?;
                }
                Ok(_) => match sent.purpose {
                    Purpose::ExpiredKey => {}
                    Purpose::Item | Purpose::Key => {
                        self.full_since = None;
                        self.job.meter.keys.fetch_add(1, Relaxed);
                    }

                    Purpose::Command(_) => drop(self.job.meter.commands.fetch_add(1, Relaxed)),
                    _ => {}
                },
                Err(error) => self.lose(sent, &error.to_string()),
            }
        }
        Ok(())
    }

    /// Drops the connection, and treats the outcome of this request and all later ones as unknown.
    fn lose(&mut self, first: Sent, error: &str) {
        (self.connection, self.must_settle, self.sent_bytes) = (None, true, 0);
        let others = std::mem::take(&mut self.sent).into_iter().map(|(sent, _)| sent);
        std::iter::once(first).chain(others).for_each(|sent| self.take_unsure(sent, error));
    }

    fn take_error(&mut self, sent: Sent, error: String) -> Result<()> {
        if (sent.purpose == Purpose::Item || !self.waits_for_room) && error.starts_with("OOM") {
            let now = self.job.clock.now();
            ensure!(
                now.since(*self.full_since.get_or_insert(now)) < FULL_AFTER,
                "the memory of the cluster is full, or the database is at its quota, after {} keys of this run. Make room, then run the \
                 same command again",
                self.job.meter.keys.load(Relaxed)
            );
        }
        if is_transient(&error) {
            self.take_unsure(sent, &error);
            return Ok(());
        }
        if error.starts_with("NOPERM") || error.starts_with("NOAUTH") {
            bail!("{} refuses: {error}", self.job.target.address);
        }
        match sent.purpose {
            Purpose::Select => {
                bail!("{} has no database {}: {error}", self.job.target.address, self.target(sent.database))
            }
            Purpose::Key | Purpose::ExpiredKey if error.starts_with("BUSYKEY") => {
                self.job.note_kept(sent.database, second_argument(&sent.request))?;
            }
            Purpose::Key | Purpose::ExpiredKey | Purpose::Item | Purpose::Deletion => {
                let name = second_argument(&sent.request);
                self.job.leave_out(sent.database, name, &error)?;
                if let Some(name) =
                    name.filter(|_| matches!(sent.purpose, Purpose::Key | Purpose::ExpiredKey) && !self.job.args.merge)
                {
                    let request = request_of(&[b"UNLINK", name]);
                    self.again.push(Sent { purpose: Purpose::Deletion, database: sent.database, request });
                }
            }
            Purpose::Command(_) | Purpose::Piece => self.fail(sent, error, true),
        }
        Ok(())
    }

    fn take_unsure(&mut self, sent: Sent, error: &str) {
        self.window = RequestWindow::SMALLEST;
        self.job.meter.set_trouble(&self.job.target.address, Some(error.to_owned()));
        match sent.purpose {
            Purpose::Select => {}
            Purpose::Key | Purpose::ExpiredKey | Purpose::Item | Purpose::Deletion => self.again.push(sent),
            Purpose::Command(_) | Purpose::Piece => self.fail(sent, error.to_owned(), false),
        }
    }

    fn fail(&mut self, Sent { purpose, .. }: Sent, error: String, is_refused: bool) {
        let number = if let Purpose::Command(number) = purpose { number } else { 0 };
        self.failed.push(FailedCommand { number, error, is_refused });
    }
}

/// Visits the cluster's keys that the import selects, in one claimed database or all of them.
pub fn visit_imported(
    job: &ImportJob,
    only: Option<u32>,
    mut visit: impl FnMut(u32, &[u8]) -> Result<()>,
) -> Result<()> {
    let mut connection = None;
    for (database, target) in job.claimed().into_iter().filter(|(source, _)| only.is_none_or(|only| only == *source)) {
        let mut cursor = Some("0".to_owned());
        while let Some(from) = cursor {
            job.check()?;
            let names;
            (cursor, names) = job.persist(&job.target, &mut connection, |it| scan_page(it, target.number(), &from))?;
            let is_imported = |name: &&Vec<u8>| job.wants(database, name) && !name.starts_with(DRAFT_PREFIX.as_bytes());
            names.iter().filter(is_imported).try_for_each(|name| visit(database, name))?;
        }
    }
    Ok(())
}

/// A temporary name in the same slot as the key. It is deterministic, so that a rerun removes what a crash left behind.
fn draft_name(name: &[u8]) -> Vec<u8> {
    let (slot, hash) = (Slot::of_key(name), xxhash_rust::xxh3::xxh3_64(name));
    let mut names = (0_u64..).map(|number| format!("{DRAFT_PREFIX}{hash:x}:{number}").into_bytes());
    names.find(|draft| Slot::of_key(draft) == slot).expect("there is no end of names")
}
