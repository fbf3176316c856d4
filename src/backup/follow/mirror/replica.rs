//! Serves a replica after its `PSYNC`: the full sync if it needs one, and then the stream of batches.

use std::io::{self, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::Mirror;
use super::connection::{Requests, SILENCE_MAX};
use super::link::{CatchUp, Dismissed, Ticket};
use crate::backup::Manifest;
use crate::backup::follow::FollowedCut;
use crate::keyspace::rdb::{RdbCursor, RdbFrame};
use crate::protocol::internal::export::ExportPlan;
use crate::protocol::numbers::parse_i64;

/// A replica is sent something at least this often, so that it does not time out.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// Replication IDs and the marker at the end of a snapshot have 40 hexadecimal digits.
const ID_BITS: usize = 160;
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
}

impl Mirror {
    /// Serves the replica until its connection ends. `wanted` is the offset of the first byte that it lacks, counted from one.
    pub(super) fn serve_replica(&self, requests: &mut Requests<'_>, id: &[u8], wanted: &[u8]) -> io::Result<()> {
        let mut socket = requests.socket();
        let offset = parse_i64(wanted).and_then(|wanted| u64::try_from(wanted).ok()?.checked_sub(1));
        let copy = socket.try_clone()?;
        if let Some((offset, ticket)) = offset.and_then(|offset| Some((offset, self.link.resume(id, offset, copy)?))) {
            tracing::info!(offset, "the replica continues");
            let served = socket.write_all(&[b"+CONTINUE ", id, b"\r\n"].concat());
            let served = served.and_then(|()| self.stream(requests, ticket, Some(offset)));
            self.link.release(ticket);
            return served;
        }
        let Some(ticket) = self.link.reserve(socket.try_clone()?) else {
            return refuse(socket, "another replica is connected: attach this one to it");
        };
        let served = self.sync_fully(socket, ticket).and_then(|sync| match sync {
            FullSync::Sent => self.stream(requests, ticket, None),
            FullSync::Refused(reason) => refuse(socket, reason),
        });
        self.link.release(ticket);
        served
    }

    /// Only a cut from after the request may replace the replica's data. So a backup that has stopped never does.
    fn sync_fully(&self, mut socket: &TcpStream, ticket: Ticket) -> io::Result<FullSync> {
        let Ok(manifest) = Manifest::read(&self.archive) else {
            return Ok(FullSync::Refused("the backup cannot be read: see the mirror's log"));
        };
        tracing::info!("a replica asks for a full sync, which starts when the mirror has caught up");
        let (mut catch_up, id) = (CatchUp::new(&manifest), self.entropy.hex(ID_BITS));
        let cut = loop {
            let Some(cut) = self.link.wait_for_cut(&mut catch_up, KEEPALIVE) else {
                socket.write_all(b"\n")?;
                continue;
            };
            if cut.cut.has_import_hold() {
                return Ok(FullSync::Refused(
                    "an import is still filling the cluster: finish it with `pontoon import --switch`",
                ));
            }
            if cut.cut.is_empty(self.modules) {
                return Ok(FullSync::Refused(
                    "the cluster is empty, and would erase the replica's data: write a key first",
                ));
            }
            if self.link.begin_stream(ticket, &id, &cut)? {
                break cut;
            }
        };
        self.link.metrics.full_syncs.inc();
        socket.write_all(format!("+FULLRESYNC {id} 0\r\n").as_bytes())?;
        self.send_snapshot(socket, cut)?;
        Ok(FullSync::Sent)
    }

    fn send_snapshot(&self, mut socket: &TcpStream, cut: std::sync::Arc<FollowedCut>) -> io::Result<()> {
        self.report_left_out(&cut.cut);
        let (mut frozen, mark) = (cut.cut.freeze(), cut.mark);
        drop(cut);
        frozen.release_clean_records();
        let plan = ExportPlan {
            dialect: self.dialect,
            modules: self.modules,
            spread: mark.position.spread,
            functions_only: false,
        };
        let (mut cursor, mut frame) = (RdbCursor::new(&frozen, plan), RdbFrame::default());
        let end_marker = self.entropy.hex(ID_BITS);
        socket.write_all(format!("$EOF:{end_marker}\r\n").as_bytes())?;
        let mut piece = RdbFrame::head(self.dialect, true, mark.resolved_ms / 1000);
        while !piece.is_empty() {
            frame.note(&piece);
            socket.write_all(&piece)?;
            piece = cursor.piece(&frozen, PIECE_BYTES);
        }
        frozen.check_reads().map_err(io::Error::other)?;
        socket.write_all(&[frame.tail(), end_marker.into_bytes()].concat())?;
        let counts = cursor.counts();
        tracing::info!(
            position = %mark.position,
            keys = counts.keys,
            queues_left_out = counts.queues_left_out,
            module_keys_left_out = counts.module_keys_left_out,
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
            let heard = self.hear_acknowledgments(requests, ticket);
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
