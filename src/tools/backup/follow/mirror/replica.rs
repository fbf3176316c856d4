//! Serves a replica after its `PSYNC`: the full sync if it needs one, and then the stream of batches.

use std::io::{self, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::backlog::{Backlog, StreamFormat};
use super::connection::{Requests, SILENCE_MAX};
use super::link::{CatchUp, Dismissed, Peer, Ticket};
use super::probe::{Applicant, LoginRefused, Probe};
use super::{Mirror, stream_id};
use crate::keyspace::LackingKeys;
use crate::keyspace::rdb::RdbFrame;
use crate::protocol::internal::export::ExportPlan;
use crate::protocol::numbers::parse_i64;
use crate::tools::backup::follow::FollowedCut;

/// A replica is sent something at least this often, so that it does not time out.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The marker at the end of a snapshot has 40 hexadecimal digits.
const MARKER_BITS: usize = 160;
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(10);
const PIECE_BYTES: usize = 256 << 10;

impl From<Dismissed> for io::Error {
    fn from(_: Dismissed) -> Self {
        Self::other("the mirror has ended the connection")
    }
}

/// How a request for a full sync has ended.
enum FullSync {
    Sent,
    Refused(&'static str),
    LoginRefused(LoginRefused),
}

impl Mirror {
    /// Serves the replica until its connection ends. `wanted` is the offset of the first byte that it lacks, counted from one.
    pub(super) fn serve_replica(
        &self,
        requests: &mut Requests<'_>,
        probe: &Probe,
        id: &[u8],
        wanted: &[u8],
    ) -> io::Result<()> {
        let mut socket = requests.socket();
        let offset = parse_i64(wanted).and_then(|wanted| u64::try_from(wanted).ok()?.checked_sub(1));
        let peer = move || socket.try_clone().map(|socket| Peer { socket, probe: probe.clone() });
        let copy = peer()?;
        if let Some((offset, ticket)) = offset.and_then(|offset| Some((offset, self.link.resume(id, offset, copy)?))) {
            tracing::info!(offset, "the replica continues");
            let served = socket.write_all(&[b"+CONTINUE ", id, b"\r\n"].concat());
            let served = served.and_then(|()| self.stream(requests, ticket, Some(offset)));
            self.link.release(ticket);
            return served;
        }
        let Some(ticket) = self.link.reserve(peer()?) else {
            return refuse(socket, "another replica is connected: attach this one to it");
        };
        let served = self.sync_fully(socket, ticket, probe, id).and_then(|sync| match sync {
            FullSync::Sent => self.stream(requests, ticket, None),
            FullSync::Refused(reason) => refuse(socket, reason),
            FullSync::LoginRefused(refusal) => {
                refuse(socket, "the mirror cannot log in to the replica: see the mirror's log")
                    .map_err(|_| io::Error::other(format!("its full sync is refused, because {refusal}")))
            }
        });
        self.link.release(ticket);
        served
    }

    /// Only a cut from after the request may replace the replica's data. So a backup that has stopped never does.
    fn sync_fully(&self, mut socket: &TcpStream, ticket: Ticket, probe: &Probe, old_id: &[u8]) -> io::Result<FullSync> {
        if let Err(refusal) = probe.applicant() {
            return Ok(FullSync::LoginRefused(refusal));
        }
        let Some(manifest) = self.read_manifest(MANIFEST_TIMEOUT) else {
            return Ok(FullSync::Refused("the backup cannot be read: see the mirror's log"));
        };
        tracing::info!("a replica asks for a full sync, which starts when the mirror has caught up");
        let mut catch_up = CatchUp::new(&manifest);
        let (cut, id, format) = loop {
            if self.sees_other_cluster() {
                return Ok(FullSync::Refused("the backup is of another cluster now: see the mirror's log"));
            }
            if self.link.wait_for_cut(&mut catch_up, KEEPALIVE).is_none() {
                socket.write_all(b"\n")?;
                continue;
            }
            // The probe may take longer than a cut stays the newest, so the cut is chosen after it.
            let applicant = match probe.applicant() {
                Ok(applicant) => applicant,
                Err(refusal) => return Ok(FullSync::LoginRefused(refusal)),
            };
            let Some(cut) = self.link.wait_for_cut(&mut catch_up, KEEPALIVE) else { continue };
            let format = self.format_for(applicant.as_ref().ok());
            if let Some(reason) = self.obstacle(&cut, format, old_id, applicant.as_ref().ok()) {
                return Ok(FullSync::Refused(reason));
            }
            let applicant = applicant.inspect_err(|error| tracing::warn!("the full sync is unchecked: {error:#}")).ok();
            let id = stream_id::generate(cut.manifest.cluster, &self.entropy);
            let backlog = Backlog::new(id.clone(), cut.mark, format, applicant.and_then(|it| it.counters()));
            if self.link.begin_stream(ticket, backlog, &cut)? {
                break (cut, id, format);
            }
        };
        self.link.metrics.full_syncs.inc();
        socket.write_all(format!("+FULLRESYNC {id} 0\r\n").as_bytes())?;
        self.send_snapshot(socket, (ticket, &id), cut, format)?;
        Ok(FullSync::Sent)
    }

    /// Why this cut must not replace the data of a replica that has followed the stream `old_id`.
    fn obstacle(
        &self,
        cut: &FollowedCut,
        format: StreamFormat,
        old_id: &[u8],
        applicant: Option<&Applicant>,
    ) -> Option<&'static str> {
        let old_ids = [old_id, applicant.map_or("", Applicant::stream_id).as_bytes()];
        let is_foreign = !self.options.allows_other_cluster
            && old_ids.iter().any(|id| stream_id::names_other_than(id, cut.manifest.cluster));
        self.link.metrics.replica_of_other_cluster.set(is_foreign.into());
        if is_foreign {
            Some("the replica has the data of another cluster: to replace it, pass --allow-other-cluster")
        } else if cut.cut.has_import_hold() {
            Some("an import is still filling the cluster: finish it with `pontoon import --switch`")
        } else if cut.cut.is_empty(format.modules) {
            Some("the cluster is empty, and would erase the replica's data: write a key first")
        } else {
            applicant?.obstacle(&cut.cut, format)
        }
    }

    fn send_snapshot(
        &self,
        mut socket: &TcpStream,
        (ticket, id): (Ticket, &str),
        cut: std::sync::Arc<FollowedCut>,
        StreamFormat { dialect, modules }: StreamFormat,
    ) -> io::Result<()> {
        self.report_left_out(&cut.cut, modules);
        let (mut frozen, mark) = (cut.cut.freeze(), cut.mark);
        drop(cut);
        frozen.release_clean_records();
        let plan = ExportPlan {
            dialect,
            modules,
            spread: mark.position.spread,
            functions_only: false,
            is_probe: false,
            databases: None,
        };
        let mut frame = RdbFrame::default();
        let end_marker = self.entropy.hex(MARKER_BITS);
        socket.write_all(format!("$EOF:{end_marker}\r\n").as_bytes())?;
        let mut head = RdbFrame::head(dialect, true, mark.resolved_ms / 1000);
        // A replica that restarts from this very file then still knows whose data it has.
        for (name, value) in [("repl-stream-db", "0"), ("repl-id", id), ("repl-offset", "0")] {
            RdbFrame::add_field(&mut head, name, value);
        }
        let mut send = |piece: &[u8]| {
            frame.note(piece);
            socket.write_all(piece)
        };
        send(&head)?;
        let counts = frozen.write_rdb(plan, PIECE_BYTES, &mut send)?;
        self.link.note_lacking(ticket, LackingKeys::of(&counts))?;
        socket.write_all(&[frame.tail(), end_marker.into_bytes()].concat())?;

        self.link.metrics.libraries_left_out.set(counts.libraries_left_out.cast_signed());
        if counts.indexes_left_out > 0 {
            tracing::warn!("{}", crate::protocol::search::INDEXES_NOT_COPIED);
        }
        tracing::info!(
            position = %mark.position,
            keys = counts.keys,
            queues_left_out = counts.queues_left_out,
            module_keys_left_out = counts.module_keys_left_out,
            libraries_left_out = counts.libraries_left_out,
            hashes_without_field_expiries = counts.without_field_expiries,
            strings_without_flags = counts.without_flags,
            "the full sync is sent"
        );
        Ok(())
    }

    /// Sends the stream from an offset on, or else from its start once the replica has loaded its snapshot.
    fn stream(&self, requests: &mut Requests<'_>, ticket: Ticket, from: Option<u64>) -> io::Result<()> {
        let socket = requests.socket();
        // Loading may take any time.
        socket.set_read_timeout(from.map(|_| SILENCE_MAX))?;
        std::thread::scope(|scope| {
            let sender = std::thread::Builder::new().name("pontoon-mirror".to_owned()).spawn_scoped(scope, || {
                let sent = self.send_batches(socket, ticket, from);
                self.link.release(ticket);
                sent
            })?;
            let checker = std::thread::Builder::new().name("pontoon-mirror".to_owned());
            let checking = checker.spawn_scoped(scope, || self.keep_checking(ticket));
            let heard = checking.and_then(|_| self.hear_acknowledgments(requests, ticket));
            self.link.release(ticket);
            heard.and(sender.join().expect("the sender does not panic"))
        })
    }

    fn send_batches(&self, mut socket: &TcpStream, ticket: Ticket, from: Option<u64>) -> io::Result<()> {
        if from.is_none() {
            // Earlier bytes would hide the marker at the end of the snapshot.
            self.link.wait_until_loaded(ticket)?;
        }
        let mut offset = from.unwrap_or(0);
        loop {
            let bytes = self.link.next_bytes(ticket, offset, KEEPALIVE)?;
            socket.write_all(&bytes)?;
            offset += bytes.len() as u64;
            self.link.metrics.sent_bytes.inc_by(bytes.len() as u64);
        }
    }

    fn hear_acknowledgments(&self, requests: &mut Requests<'_>, ticket: Ticket) -> io::Result<()> {
        loop {
            if let [name, kind, offset, ..] = &requests.next()?[..]
                && name.eq_ignore_ascii_case(b"replconf")
                && kind.eq_ignore_ascii_case(b"ack")
                && let Some(offset) = parse_i64(offset).and_then(|offset| u64::try_from(offset).ok())
            {
                requests.socket().set_read_timeout(Some(SILENCE_MAX))?;
                self.link.acknowledge(ticket, offset)?;
            }
        }
    }
}

/// A replica retries after this error, and keeps its data.
fn refuse(mut socket: &TcpStream, reason: &str) -> io::Result<()> {
    socket.write_all(format!("-NOMASTERLINK {reason}\r\n").as_bytes())?;
    Err(io::Error::other(format!("its full sync is refused, because {reason}")))
}
