//! Acts as a replica of one master: requests its stream with `PSYNC` from the end of the spool, and writes everything to the spool.
//!
//! It announces no listening port, so Sentinel cannot promote it. `guard` covers the other ways in which a master relies on replicas.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Write};
use std::sync::Once;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::super::backoff::{RetryBackoff, SnapshotBackoff};
use super::super::connection::{SILENCE_MAX, is_refusal, is_transient};
use super::super::job::StopRequested;
use super::super::meter::{ImportPhase, StreamLink};
use super::guard::{ACKNOWLEDGED_OFFSET, MasterGuard, Objection, POLL_PAUSE};
use super::spool::{MasterSpool, Superseded};
use crate::net::Moment;
use crate::net::resp_client::{ErrorReply, RespConnection, RespValue, closed, reason};
use crate::protocol::prose::duration;

/// The interval between `REPLCONF ACK`s. After a diskless sync, the master sends nothing until the first one.
const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_millis(100);
/// Data that arrives within this time of connecting is assumed to come from the master's backlog.
const BACKLOG_TIME: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: usize = 1024;
/// The length of the EOF marker that ends a snapshot of unknown size.
const MARK_BYTES: usize = 40;
/// A link that lasted this long resets the pause between connections.
const STABLE_LINK: Duration = Duration::from_secs(2);
const SNAPSHOTS_FILE: &str = "snapshots.json";
/// The newest Valkey whose RDB format is supported. A replica that names no version gets one that cannot hold expiring hash fields.
const SNAPSHOT_VERSION: &str = "9.1.0";
/// A Valkey cluster fails `CLUSTER SETSLOT` unless all replicas of a later version than this acknowledge it.
const STREAM_VERSION: &str = "7.2.0";

/// The error of a server that does not accept replicas.
#[derive(Debug, thiserror::Error)]
#[error("the source does not accept replicas: {0}")]
pub struct ReplicaRefused(String);

/// A failure of the master or the network, as opposed to the local disk.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LinkLost(String);

/// A snapshot is needed, but the last one was too recent.
#[derive(Debug, thiserror::Error)]
#[error("a new snapshot is needed, and is requested in {} so that the source does not fork constantly", duration(*.0))]
struct SnapshotTooSoon(u64);

/// One connection as a replica.
struct Receiver<'a, 'b> {
    spool: &'a MasterSpool<'a>,
    guard: &'b mut MasterGuard<'a>,
    snapshots: &'b mut SnapshotBackoff,
    connection: RespConnection,
    heard_at: Moment,
    /// The end of the stream, once it has begun.
    received: Option<u64>,
}

/// Receives until the import is stopped, reconnecting as needed.
pub fn run<'a>(spool: &'a MasterSpool<'a>) -> Result<()> {
    let job = spool.job;
    let mut snapshots = job.state().load(&spool.name(SNAPSHOTS_FILE))?.unwrap_or_default();
    let (mut guard, mut backoff) = (MasterGuard::new(spool), RetryBackoff::default());
    loop {
        let (address, mut connected_at) = (spool.master.endpoint().address, None);
        let Err(error) = connect(spool, &mut guard, &snapshots).and_then(|(connection, objection)| {
            let heard_at = *connected_at.insert(job.clock.now());
            Receiver { spool, guard: &mut guard, snapshots: &mut snapshots, connection, heard_at, received: None }
                .receive(&address, objection)
        });
        spool.is_suspended.store(error.downcast_ref() == Some(&Objection::TooFewReplicas), Relaxed);
        if !error.is::<StopRequested>() {
            let link = if error.is::<SnapshotTooSoon>() { StreamLink::Postponed } else { StreamLink::Down };
            job.meter.set_link(spool.part, link);
        }
        if connected_at.is_some_and(|at| job.clock.now().since(at) >= STABLE_LINK) {
            backoff = RetryBackoff::default();
        }
        if error.is::<LinkLost>() {
            if connected_at.is_some() {
                tracing::warn!("the connection to {address} was lost: {error}");
            }
            job.meter.set_trouble(&address, Some(error.to_string()));
            job.pause(backoff.next_pause())?;
            spool.master.find_again()?;
            guard = MasterGuard::new(spool);
            if spool.master.endpoint().address != address {
                job.meter.set_trouble(&address, None);
            }
        } else if error.is::<Objection>() || error.is::<SnapshotTooSoon>() {
            if connected_at.is_some() {
                tracing::warn!("the importer has disconnected from {address}: {error}");
            }
            job.meter.set_trouble(&address, Some(error.to_string()));
            job.pause(POLL_PAUSE)?;
        } else if !error.is::<Superseded>() {
            return Err(error);
        }
    }
}

/// Connects, if that does the master no harm now. Also returns an objection that allows a snapshot, but not the stream.
fn connect(
    spool: &MasterSpool<'_>,
    guard: &mut MasterGuard<'_>,
    snapshots: &SnapshotBackoff,
) -> Result<(RespConnection, Option<Objection>)> {
    let failed = |error: anyhow::Error| if is_refusal(&error) { error } else { LinkLost(reason(&error)).into() };
    let ((info, objection), position) = (guard.admit().map_err(failed)?, spool.position());
    if let Some(objection) = objection.filter(|objection| *objection == Objection::Shutdown || position.is_some()) {
        bail!(objection);
    }
    if position.is_none() {
        spool.job.meter.enter(spool.part, ImportPhase::Receiving);
    }
    if !position.is_some_and(|(history, offset)| info.can_continue(&history, offset)) {
        let wait = snapshots.remaining(info.history(), spool.job.clock.wall().get());
        ensure!(wait.is_zero(), SnapshotTooSoon(wait.as_millis() as u64));
    }
    Ok((spool.master.endpoint().connect().map_err(failed)?, objection))
}

impl Receiver<'_, '_> {
    /// Sends a request that older servers reject. Returns whether it succeeded.
    fn offer(&mut self, words: &[&str]) -> Result<bool> {
        self.connection.push(words);
        Ok(!matches!(self.connection.reply().map_err(lost)?, RespValue::Error(_)))
    }

    /// Announces the importer's capabilities. Returns whether it must switch to [`STREAM_VERSION`] after the snapshot.
    fn introduce(&mut self, is_snapshot_only: bool) -> Result<bool> {
        static WARNING: Once = Once::new();
        self.offer(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        if is_snapshot_only {
            self.offer(&["REPLCONF", "rdb-only", "1"])?;
        }
        if !self.offer(&["REPLCONF", "version", SNAPSHOT_VERSION])? || self.spool.master.slots.is_empty() {
            return Ok(false);
        }
        let may_skip_replies = self.offer(&["CLIENT", "REPLY", "ON"])?;
        if !may_skip_replies {
            WARNING.call_once(|| {
                tracing::warn!(
                    "the source's user lacks +client|reply, so CLUSTER SETSLOT fails there during the import"
                )
            });
        }
        Ok(may_skip_replies)
    }

    fn receive(&mut self, address: &str, objection: Option<Objection>) -> Result<std::convert::Infallible> {
        let (spool, job) = (self.spool, self.spool.job);
        let lowers_version = self.introduce(objection.is_some())?;
        self.connection.set_read_timeout(ACKNOWLEDGE_INTERVAL).map_err(lost)?;
        let (history, next) =
            spool.position().map_or(("?".to_owned(), "-1".to_owned()), |(id, end)| (id, (end + 1).to_string()));
        self.connection.push(&["PSYNC", &history, &next]);
        self.connection.flush().map_err(lost)?;
        let answer = self.line()?;
        job.meter.set_trouble(address, None);
        job.meter.set_link(spool.part, StreamLink::Down);
        match (answer.strip_prefix('-'), &answer.split(' ').collect::<Vec<_>>()[..]) {
            (Some(error), _) if is_transient(error) => bail!(LinkLost(error.to_owned())),
            (Some(error), _) if spool.has_begun() => {
                bail!(ErrorReply(format!("{address} no longer accepts replicas: {error}")))
            }
            (Some(error), _) => bail!(ReplicaRefused(error.to_owned())),
            (_, ["+CONTINUE"]) => {}
            (_, ["+CONTINUE", history]) => spool.rename_history(history)?,
            (_, ["+FULLRESYNC", history, offset]) => {
                self.count_snapshot(address, history, offset.parse().context("PSYNC")?)?
            }
            _ => bail!("{address} answers PSYNC with {answer:?}"),
        }
        objection.map_or(Ok(()), Err)?;
        spool.is_suspended.store(false, Relaxed);
        job.meter.set_link(spool.part, StreamLink::Up);
        if lowers_version {
            // A master disconnects a replica whose request has a reply.
            self.connection.push(&["CLIENT", "REPLY", "SKIP"]);
            self.connection.push(&["REPLCONF", "version", STREAM_VERSION]);
        }
        let (began, mut told_at) = (job.clock.now(), None);
        loop {
            let now = job.clock.now();
            if told_at.is_none_or(|at| now.since(at) >= ACKNOWLEDGE_INTERVAL) {
                self.connection.push(&["REPLCONF", "ACK", ACKNOWLEDGED_OFFSET]);
                self.connection.flush().map_err(lost)?;
                told_at = Some(now);
            }
            self.received = Some(self.take(usize::MAX, |bytes| spool.append(bytes, now.since(began) < BACKLOG_TIME))?);
        }
    }

    /// Receives a snapshot, and records the attempt for the backoff.
    fn count_snapshot(&mut self, address: &str, history: &str, start: u64) -> Result<()> {
        let (job, file) = (self.spool.job, self.spool.name(SNAPSHOTS_FILE));
        self.snapshots.begin(history, job.clock.wall().get());
        job.state().save(&file, &*self.snapshots)?;
        let received = self.receive_snapshot(history, start);
        if let Some(LinkLost(reason)) = received.as_ref().err().and_then(|error| error.downcast_ref()) {
            tracing::warn!(
                "the snapshot of {address} broke off: {reason}. Its log has the cause, such as too little memory or a \
                 low client-output-buffer-limit for replicas"
            );
        }
        self.snapshots.end(received.is_ok().then_some(history), job.clock.wall().get());
        received.and(job.state().save(&file, &*self.snapshots))
    }

    fn receive_snapshot(&mut self, history: &str, start: u64) -> Result<()> {
        let (spool, meter) = (self.spool, &self.spool.job.meter);
        if spool.has_begun() {
            tracing::warn!("{} sends a new snapshot: its keys are copied again", spool.master.endpoint().address);
        }
        let generation = spool.void()?;
        meter.enter(spool.part, ImportPhase::Receiving);
        let (head, path) = (self.line()?, spool.snapshot(generation));
        let failed = || format!("{} cannot be written", path.display());
        let mut file = File::create(&path).with_context(failed)?;
        let mark = head.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES);
        let length: Option<u64> = head.strip_prefix('$').and_then(|length| length.parse().ok());
        ensure!(mark.is_some() || length.is_some(), LinkLost(format!("it sent {head:?} instead of a snapshot")));
        // The master sends nothing after the marker until it is acknowledged, so only the last bytes received need checking.
        let (mut done, mut tail) = (0, Vec::new());
        while mark.map_or(Some(done) != length, |mark| tail != mark.as_bytes()) {
            self.take(length.map_or(usize::MAX, |length| (length - done) as usize), |bytes| {
                done += bytes.len() as u64;
                tail.extend_from_slice(&bytes[bytes.len().saturating_sub(MARK_BYTES)..]);
                tail.drain(..tail.len().saturating_sub(MARK_BYTES));
                file.write_all(bytes).with_context(failed)
            })?;
            meter.update(spool.part, |part| (part.done, part.total) = (done, length.unwrap_or(0)));
        }
        file.sync_data().with_context(failed)?;
        spool.begin(generation, history.to_owned(), start)
    }

    /// Reads the next non-empty line. A master sends empty lines as keepalives while it creates its snapshot.
    fn line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        while line.last() != Some(&b'\n') {
            ensure!(line.len() < LINE_BYTES_MAX, "the source's answer to PSYNC has no end");
            let byte = self.take(1, |bytes| Ok(bytes.first().copied()))?;
            line.extend(byte.filter(|byte| !line.is_empty() || !byte.is_ascii_whitespace()));
        }
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }

    /// Passes up to `bytes_max` received bytes to `handle`, or none if nothing arrives within a short wait.
    fn take<T>(&mut self, bytes_max: usize, handle: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        let job = self.spool.job;
        job.check()?;
        self.guard.check(self.received)?;
        let bytes = match self.connection.input.fill_buf() {
            Ok([]) => bail!(lost(closed())),
            Ok(bytes) => &bytes[..bytes.len().min(bytes_max)],
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) =>
            {
                &[]
            }
            Err(error) => bail!(lost(error)),
        };
        let (count, result) = (bytes.len(), handle(bytes));
        self.connection.input.consume(count);
        if count > 0 {
            self.heard_at = job.clock.now();
        }
        ensure!(
            job.clock.now().since(self.heard_at) < SILENCE_MAX,
            LinkLost("it has sent nothing for a minute".to_owned())
        );
        result
    }
}

fn lost(error: io::Error) -> LinkLost {
    LinkLost(crate::protocol::prose::os_reason(&error))
}
