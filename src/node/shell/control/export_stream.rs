//! Encodes one snapshot for an export, on a low-priority thread that stays two pieces ahead of its reader.
//!
//! A node that needs the snapshot's memory encodes all of it into a temporary file, and continues from there. That relies on a snapshot
//! and a plan always giving the same bytes.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::{io, thread};

use super::spill_file::{SpillFile, SpillPlace};
use crate::keyspace::Frozen;
use crate::net::scheduling::yield_to_others;
use crate::protocol::internal::export::{ExportContents, ExportCounts, ExportPlan};

/// The main thread copies each piece.
const PIECE_BYTES: usize = 256 * 1024;

#[derive(Debug)]
pub enum NextPiece {
    Pending,
    /// Bytes of the file.
    Bytes(Vec<u8>),
    End(ExportCounts),
    /// A key could not be read from disk, or the thread has failed.
    Unreadable,
}

/// A snapshot that was encoded into a file.
pub struct SpilledExport {
    pub plan: ExportPlan,
    pub contents: ExportContents,
    counts: ExportCounts,
    file: SpillFile,
}

impl SpilledExport {
    pub fn write(state: &Frozen, plan: ExportPlan, place: SpillPlace) -> io::Result<Self> {
        let mut file = SpillFile::create(place)?;
        let counts = state.write_rdb(plan, PIECE_BYTES, &mut |piece| file.append(piece))?;
        Ok(Self { plan, contents: state.contents(), counts, file })
    }
}

/// Dropping it ends the thread.
#[derive(Debug)]
pub struct ExportStream {
    pieces: Receiver<NextPiece>,
    /// The offset of the next piece.
    offset: u64,
}

impl ExportStream {
    pub fn of_state(state: Arc<Frozen>, plan: ExportPlan) -> Self {
        Self::start(0, move |sender| {
            let mut send = |piece: &[u8]| {
                state.check_reads().map_err(io::Error::other)?;
                sender.send(NextPiece::Bytes(piece.to_vec())).map_err(io::Error::other)
            };
            state.write_rdb(plan, PIECE_BYTES, &mut send)
        })
    }

    pub fn of_file(spilled: Arc<SpilledExport>, from: u64) -> Self {
        Self::start(from, move |sender| {
            let SpilledExport { file, counts, .. } = &*spilled;
            for offset in (from..file.length()).step_by(PIECE_BYTES) {
                let length = (file.length() - offset).min(PIECE_BYTES as u64) as usize;
                let piece = file.read(offset, length).inspect_err(|error| {
                    tracing::error!(%error, "cannot read the temporary file of an export");
                })?;
                sender.send(NextPiece::Bytes(piece)).map_err(io::Error::other)?;
            }
            Ok(*counts)
        })
    }

    fn start(
        offset: u64,
        send_all: impl FnOnce(&SyncSender<NextPiece>) -> io::Result<ExportCounts> + Send + 'static,
    ) -> Self {
        let (sender, pieces) = sync_channel(1);
        let run = move || {
            yield_to_others();
            if let Ok(counts) = send_all(&sender) {
                drop(sender.send(NextPiece::End(counts)));
            }
        };
        if let Err(error) = thread::Builder::new().name("export".to_owned()).spawn(run) {
            tracing::error!(%error, "cannot start the thread of an export");
        }
        Self { pieces, offset }
    }

    pub const fn offset(&self) -> u64 {
        self.offset
    }

    pub fn next_piece(&mut self) -> NextPiece {
        let piece = match self.pieces.try_recv() {
            Ok(piece) => piece,
            Err(TryRecvError::Empty) => NextPiece::Pending,
            Err(TryRecvError::Disconnected) => NextPiece::Unreadable,
        };
        if let NextPiece::Bytes(bytes) = &piece {
            self.offset += bytes.len() as u64;
        }
        piece
    }
}
