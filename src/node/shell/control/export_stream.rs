//! Encodes one snapshot for an export, on a low-priority thread that stays two pieces ahead of its reader.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::{io, thread};

use crate::keyspace::Frozen;
use crate::net::scheduling::yield_to_others;
use crate::protocol::internal::export::{ExportCounts, ExportPlan};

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

/// Dropping it ends the thread.
#[derive(Debug)]
pub struct ExportStream(Receiver<NextPiece>);

impl ExportStream {
    pub fn start(state: Arc<Frozen>, plan: ExportPlan) -> Self {
        let (sender, pieces) = sync_channel(1);
        let run = move || {
            yield_to_others();
            let mut send = |piece: &[u8]| {
                state.check_reads().map_err(io::Error::other)?;
                sender.send(NextPiece::Bytes(piece.to_vec())).map_err(io::Error::other)
            };
            if let Ok(counts) = state.write_rdb(plan, PIECE_BYTES, &mut send) {
                drop(sender.send(NextPiece::End(counts)));
            }
        };
        if let Err(error) = thread::Builder::new().name("export".to_owned()).spawn(run) {
            tracing::error!(%error, "cannot start the thread of an export");
        }
        Self(pieces)
    }

    pub fn next_piece(&self) -> NextPiece {
        match self.0.try_recv() {
            Ok(piece) => piece,
            Err(TryRecvError::Empty) => NextPiece::Pending,
            Err(TryRecvError::Disconnected) => NextPiece::Unreadable,
        }
    }
}
