//! Acts as a replica of one master: requests its stream with `PSYNC` from the end of the spool, and writes everything to the spool.
//!
//! It announces no listening port, so neither Sentinel nor anything else can promote it.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Write};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::super::connection::{SILENCE_MAX, is_refusal, is_transient};
use super::super::job::RETRY_PAUSE;
use super::super::meter::ImportPhase;
use super::spool::{MasterSpool, Superseded};
use crate::net::Moment;
use crate::net::resp_client::{ErrorReply, RespConnection, closed};

/// The interval between `REPLCONF ACK`s. After a diskless sync, the master sends nothing until the first one.
const ACKNOWLEDGE_INTERVAL: Duration = Duration::from_millis(100);
/// Data that arrives within this time of connecting is assumed to come from the master's backlog.
const BACKLOG_TIME: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: usize = 1024;
/// The length of the EOF marker that ends a snapshot of unknown size.
const MARK_BYTES: usize = 40;

/// The error of a server that does not accept replicas.
#[derive(Debug, thiserror::Error)]
#[error("the source does not accept replicas: {0}")]
pub struct ReplicaRefused(String);

/// A failure of the master or the network, as opposed to the local disk.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LinkLost(String);

struct Receiver<'a> {
    spool: &'a MasterSpool<'a>,
    connection: RespConnection,
    heard_at: Moment,
}

/// Receives until the import is stopped, reconnecting as needed.
pub fn run(spool: &MasterSpool<'_>) -> Result<()> {
    let job = spool.job;
    loop {
        let endpoint = spool.master.endpoint();
        let error = match endpoint.connect() {
            Err(error) if is_refusal(&error) => return Err(error),
            Err(error) => LinkLost(error.root_cause().to_string()).into(),
            Ok(connection) => {
                let Err(error) = Receiver { spool, connection, heard_at: job.clock.now() }.receive(&endpoint.address);
                error
            }
        };
        if error.is::<LinkLost>() {
            job.meter.set_trouble(&endpoint.address, Some(error.to_string()));
            job.pause(RETRY_PAUSE)?;
            spool.master.find_again()?;
            if spool.master.endpoint().address != endpoint.address {
                job.meter.set_trouble(&endpoint.address, None);
            }
        } else if !error.is::<Superseded>() {
            return Err(error);
        }
    }
}

impl Receiver<'_> {
    fn receive(&mut self, address: &str) -> Result<std::convert::Infallible> {
        let (spool, job) = (self.spool, self.spool.job);
        self.connection.push(&["REPLCONF", "capa", "eof", "capa", "psync2"]);
        // Ignore an error reply: a server without these capabilities sends its snapshot the old way.
        self.connection.reply().map_err(lost)?;
        self.connection.set_read_timeout(ACKNOWLEDGE_INTERVAL).map_err(lost)?;
        let position = spool.position();
        if position.is_none() {
            job.meter.enter(spool.part, ImportPhase::Receiving);
        }
        let (history, next) =
            position.map_or(("?".to_owned(), "-1".to_owned()), |(id, end)| (id, (end + 1).to_string()));
        self.connection.push(&["PSYNC", &history, &next]);
        self.connection.flush().map_err(lost)?;
        let answer = self.line()?;
        job.meter.set_trouble(address, None);
        match (answer.strip_prefix('-'), &answer.split(' ').collect::<Vec<_>>()[..]) {
            (Some(error), _) if is_transient(error) => bail!(LinkLost(error.to_owned())),
            (Some(error), _) if spool.has_begun() => {
                bail!(ErrorReply(format!("{address} no longer accepts replicas: {error}")))
            }
            (Some(error), _) => bail!(ReplicaRefused(error.to_owned())),
            (_, ["+CONTINUE"]) => {}
            (_, ["+CONTINUE", history]) => spool.rename_history(history)?,
            (_, ["+FULLRESYNC", history, offset]) => {
                self.receive_snapshot(history, offset.parse().context("PSYNC")?)?
            }
            _ => bail!("{address} answers PSYNC with {answer:?}"),
        }
        let (began, mut told_at) = (job.clock.now(), None);
        loop {
            let end =
                self.take(usize::MAX, |bytes| spool.append(bytes, job.clock.now().since(began) < BACKLOG_TIME))?;
            let now = job.clock.now();
            if told_at.is_none_or(|at| now.since(at) >= ACKNOWLEDGE_INTERVAL) {
                self.connection.push(&["REPLCONF", "ACK", &end.to_string()]);
                self.connection.flush().map_err(lost)?;
                told_at = Some(now);
            }
        }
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
