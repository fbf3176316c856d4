//! `MIRROR.DRAIN`, and the check of the replica's errors that it rests on.

use std::borrow::Cow;
use std::time::Duration;

use super::Mirror;
use super::link::{CatchUp, Dismissed, Ticket, Undelivered};
use crate::net::lock;
use crate::protocol::internal::export::ExportCounts;
use crate::protocol::numbers::parse_i64;
use crate::protocol::prose::joined;
use crate::tools::backup::follow::CutPosition;

/// A day.
const DRAIN_MS_MAX: i64 = 86_400_000;
/// The pause between two checks. A replica that restarts before a batch has been checked needs a full sync.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The same while the replica cannot be checked.
const UNCHECKED_PAUSE: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

const STALLED: &str =
    "ERR the mirror has not caught up in time: check that the backup runs, or allow more milliseconds";
const OTHER_CLUSTER: &str = "ERR the backup is of another cluster now: see the mirror's log";
const STILL_WRITTEN: &str = "ERR clients still write to the cluster: stop their proxies, and try again";
const UNACKNOWLEDGED: &str = "ERR the replica has not acknowledged all batches in time: allow more milliseconds";
const NO_REPLICA: &str = "ERR no replica is connected to the mirror: run REPLICAOF on the Redis server";
const REFUSED: &str =
    "ERR the replica has refused commands, and lacks writes: fix the cause in its log, and restart the mirror";
const UNANSWERED: &str = "ERR the replica's errors could not be read in time: see the mirror's log, and try again";

const UNCHECKED: &str = "ERR the mirror cannot check that the replica has applied every write: restart it with \
    --replica-password-file and --replica-address, or add ALLOW-UNCHECKED";
const USAGE: &str = "ERR MIRROR.DRAIN takes the milliseconds to wait, like MIRROR.DRAIN 30000, and then optionally \
    ALLOW-LEFT-OUT and ALLOW-UNCHECKED";

/// The arguments of `MIRROR.DRAIN`.
struct DrainRequest {
    timeout: Duration,
    allows_left_out: bool,
    allows_unchecked: bool,
}

impl DrainRequest {
    fn parse(arguments: &[Vec<u8>]) -> Option<Self> {
        let (timeout_ms, options) = arguments.split_first()?;
        let timeout_ms = parse_i64(timeout_ms).filter(|ms| (1..=DRAIN_MS_MAX).contains(ms))?;
        let timeout = Duration::from_millis(timeout_ms.unsigned_abs());
        let mut request = Self { timeout, allows_left_out: false, allows_unchecked: false };
        for option in options {
            match &option.to_ascii_uppercase()[..] {
                b"ALLOW-LEFT-OUT" => request.allows_left_out = true,
                b"ALLOW-UNCHECKED" => request.allows_unchecked = true,
                _ => return None,
            }
        }
        Some(request)
    }
}

/// Whether the replica has applied what it has acknowledged.
enum Verdict {
    Intact,
    Refused,
    /// The mirror has no way to find out.
    Unchecked(anyhow::Error),
    /// It has a way, which has failed this time.
    Unanswered(anyhow::Error),
}

impl Mirror {
    /// Waits until the replica has every write that was acknowledged before now, and checks that no more are coming.
    pub(super) fn drain(&self, arguments: &[Vec<u8>]) -> Result<CutPosition, Cow<'static, str>> {
        let request = DrainRequest::parse(arguments).ok_or(USAGE)?;
        let (position, ticket) = self.deliver_all(&request)?;
        let counts = self.left_out(ticket).map_err(|Dismissed| NO_REPLICA)?;
        let omissions = joined(counts.omissions().map(|(omission, count)| format!("{}: {count}", omission.label())));
        if omissions.is_empty() || request.allows_left_out {
            return Ok(position);
        }
        Err(format!(
            "ERR the replica lacks data ({omissions}). Use a server that can hold it, delete it from the cluster, or add \
             ALLOW-LEFT-OUT"
        )
        .into())
    }

    /// What the cluster has and the replica does not get.
    fn left_out(&self, ticket: Ticket) -> Result<ExportCounts, Dismissed> {
        let (newest, format, lacking) = self.link.stream_of(ticket)?;
        let count = |keys: i64| keys.max(0).unsigned_abs();
        Ok(ExportCounts {
            without_field_expiries: count(lacking.field_expiries),
            without_flags: count(lacking.flags),
            module_keys_left_out: count(lacking.module_keys),
            queues_left_out: newest.cut.queue_count(),
            libraries_left_out: newest.cut.libraries_for(format.dialect).left_out.len() as u64,
            indexes_left_out: newest.cut.defined_index_count() as u64,
            ..ExportCounts::default()
        })
    }

    fn deliver_all(&self, request: &DrainRequest) -> Result<(CutPosition, Ticket), &'static str> {
        let deadline = self.clock.now() + request.timeout;
        let left = || deadline.since(self.clock.now());
        let manifest = self.read_manifest(left()).ok_or(STALLED)?;
        if self.sees_other_cluster() {
            return Err(OTHER_CLUSTER);
        }
        let caught_up = self.link.wait_for_cut(&mut CatchUp::new(&manifest), left()).ok_or(STALLED)?.mark;
        let (last, was_written) = self.link.wait_for_later_cut(caught_up, left()).ok_or(STALLED)?;
        if was_written {
            return Err(STILL_WRITTEN);
        }
        loop {
            let ticket = self.link.wait_for_replica(last, left()).map_err(|reason| match reason {
                Undelivered::Unacknowledged => UNACKNOWLEDGED,
                Undelivered::NoReplica => NO_REPLICA,
            })?;
            match self.check(ticket) {
                Ok(Verdict::Intact) => return Ok((last.position, ticket)),
                Ok(Verdict::Refused) => return Err(REFUSED),
                Ok(Verdict::Unchecked(error)) => {
                    warn_of_unchecked("the drain", &error);
                    return if request.allows_unchecked { Ok((last.position, ticket)) } else { Err(UNCHECKED) };
                }
                Ok(Verdict::Unanswered(error)) if left().is_zero() => {
                    tracing::warn!("the replica's errors cannot be read: {error:#}");
                    return Err(UNANSWERED);
                }
                Ok(Verdict::Unanswered(_)) | Err(Dismissed) => std::thread::sleep(RETRY_PAUSE),
            }
        }
    }

    /// Checks the replica at intervals, for as long as it is connected.
    pub(super) fn keep_checking(&self, ticket: Ticket) -> Result<(), Dismissed> {
        self.link.wait_until_loaded(ticket)?;
        let mut has_warned = false;
        loop {
            let verdict = self.check(ticket)?;
            match &verdict {
                _ if has_warned => {}
                Verdict::Unchecked(error) => warn_of_unchecked("the replica", error),
                Verdict::Unanswered(error) => tracing::warn!("the replica cannot be checked: {error:#}"),
                Verdict::Intact | Verdict::Refused => {}
            }
            has_warned = matches!(verdict, Verdict::Unchecked(_) | Verdict::Unanswered(_));
            let pause = if matches!(verdict, Verdict::Unchecked(_)) { UNCHECKED_PAUSE } else { CHECK_PAUSE };
            self.link.pause(ticket, pause)?;
        }
    }

    fn check(&self, ticket: Ticket) -> Result<Verdict, Dismissed> {
        let _turn = lock(&self.checking);
        let (probe, stream_id) = self.link.probe_of(ticket)?;
        let reading = probe.counters(&stream_id);
        let metrics = &self.link.metrics;
        metrics.replica_checked.set(reading.is_ok().into());
        if let Ok(counters) = &reading {
            self.link.note_counters(ticket, counters.clone())?;
        }
        let (errors, is_readable) = self.link.with_refusals(ticket, |it| (it.errors(), it.is_readable()))?;
        if metrics.replica_errors.set(errors.cast_signed()) == 0 && errors > 0 {
            tracing::error!(
                errors,
                "the replica has refused commands, and lacks writes until a full sync: its log names them"
            );
        }
        Ok(match reading {
            _ if errors > 0 => Verdict::Refused,
            Ok(_) => Verdict::Intact,
            Err(error) if probe.is_futile(&error, is_readable) => Verdict::Unchecked(error),
            Err(error) => Verdict::Unanswered(error),
        })
    }
}

fn warn_of_unchecked(what: &str, error: &anyhow::Error) {
    tracing::warn!(
        "{what} is unchecked, so a refused command would go unnoticed; --replica-password-file supplies a login: {error:#}"
    );
}
