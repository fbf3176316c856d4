//! Passes the pieces of a frozen copy to a backup that may read them slowly (docs/internals/containers.md).
//!
//! The copy keeps every value alive that is replaced meanwhile. Dropping it would restart the backup, perhaps forever. So a node that
//! needs the memory writes the rest of the pieces to a temporary file, frees the copy, and serves the backup from that file.
//!
//! Invariant: the reader gets all pieces in order and then the end, or else an error.
//!
//! A shard with `disk` is never spilled, because its copy is far larger than the memory that it keeps alive.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::node::TICK;
use crate::node::memory::reclaiming::{FrozenCopies, RunningSpill};
use crate::node::shell::control::spill_file::{SpillFile, SpillPlace};

/// An empty piece is the end.
type Delivery = Result<Vec<u8>, String>;

pub struct PieceReceiver {
    pieces: mpsc::Receiver<Delivery>,
    sending_thread: Arc<OnceLock<Thread>>,
}

pub struct PieceSender {
    pieces: mpsc::Sender<Delivery>,
    sending_thread: Arc<OnceLock<Thread>>,
    copies: FrozenCopies,
    /// `None` once a file has been tried.
    place: Option<SpillPlace>,
    file: Option<SpilledPieces>,
}

struct SpilledPieces {
    file: SpillFile,
    /// The offset and length of each piece that has not been delivered.
    pieces: VecDeque<(u64, usize)>,
    running: Option<RunningSpill>,
}

pub fn channel(copies: FrozenCopies, place: SpillPlace) -> (PieceSender, PieceReceiver) {
    let (sender, pieces) = mpsc::channel(1);
    let sending_thread = Arc::default();
    let sender = PieceSender {
        pieces: sender,
        sending_thread: Arc::clone(&sending_thread),
        copies,
        place: Some(place),
        file: None,
    };
    (sender, PieceReceiver { pieces, sending_thread })
}

impl PieceReceiver {
    /// Delivers bytes that are in memory already.
    pub fn of_bytes(bytes: &[u8], piece_bytes: usize) -> Self {
        let (sender, pieces) = mpsc::channel(bytes.len().div_ceil(piece_bytes) + 1);
        for piece in bytes.chunks(piece_bytes).chain([&[][..]]) {
            sender.try_send(Ok(piece.to_vec())).expect("all pieces fit");
        }
        Self { pieces, sending_thread: Arc::default() }
    }

    /// The next piece, which is empty at the end.
    pub async fn next(&mut self) -> Delivery {
        let piece = self.pieces.recv().await;
        if let Some(thread) = self.sending_thread.get() {
            thread.unpark();
        }
        piece.unwrap_or_else(|| Err("no snapshot is open".to_owned()))
    }
}

impl PieceSender {
    /// Delivers all pieces, and blocks until then or until the receiver is dropped. `check` tells whether none was incomplete.
    pub fn deliver<I: Iterator<Item = Vec<u8>>>(mut self, mut pieces: I, check: impl FnOnce(&I) -> Result<(), String>) {
        self.sending_thread.get_or_init(thread::current);
        let sent = pieces.try_for_each(|piece| self.send(piece)).and_then(|()| check(&pieces));
        drop(pieces);
        let end = sent.and_then(|()| self.deliver_file()).map(|()| Vec::new());
        drop(self.pieces.blocking_send(end));
    }

    fn send(&mut self, piece: Vec<u8>) -> Result<(), String> {
        self.await_reader_or_file()?;
        if let Some(file) = self.file.as_mut().filter(|_| !self.pieces.is_closed()) {
            match file.append(&piece) {
                // The reader must not time out while the rest is written.
                Ok(()) if self.pieces.capacity() > 0 => {
                    return file.take_next().map_or(Ok(()), |next| pass(&self.pieces, next?));
                }
                Ok(()) => return Ok(()),
                Err(error) => {
                    tracing::warn!("a backup's copy stays in memory, because it cannot be written to disk: {error}")
                }
            }
        }
        if let Some(mut file) = self.file.take() {
            file.running = None;
            while let Some(earlier) = file.take_next() {
                self.await_reader_or_file()?;
                pass(&self.pieces, earlier?)?;
            }
            self.await_reader_or_file()?;
        }
        pass(&self.pieces, piece)
    }

    /// Waits until the next piece can go to the reader or to a file. A critical node does not wait long, because its removals wait too.
    fn await_reader_or_file(&mut self) -> Result<(), String> {
        let mut critical_for = Duration::ZERO;
        while self.file.is_none() && self.pieces.capacity() == 0 && !self.pieces.is_closed() {
            critical_for = if self.copies.is_critical() { critical_for + TICK } else { Duration::ZERO };
            if critical_for > FrozenCopies::IDLE_MAX {
                return Err("the node has ended the copy, because it needs that memory and nothing was read".to_owned());
            }
            self.file = self.open_if_wanted();
            thread::park_timeout(TICK);
        }
        Ok(())
    }

    fn open_if_wanted(&mut self) -> Option<SpilledPieces> {
        let running = self.place.as_ref().and_then(|_| self.copies.begin_spill_if_wanted())?;
        let place = self.place.take()?;
        tracing::info!("memory is scarce: writing the rest of a backup's copy to a temporary file");
        let file =
            SpillFile::create(place).inspect_err(|error| tracing::warn!("cannot create that file: {error}")).ok()?;
        Some(SpilledPieces { file, pieces: VecDeque::new(), running: Some(running) })
    }

    fn deliver_file(&mut self) -> Result<(), String> {
        let Some(mut file) = self.file.take() else { return Ok(()) };
        file.running = None;
        while let Some(piece) = file.take_next() {
            pass(&self.pieces, piece?)?;
        }
        Ok(())
    }
}

fn pass(pieces: &mpsc::Sender<Delivery>, piece: Vec<u8>) -> Result<(), String> {
    pieces.blocking_send(Ok(piece)).map_err(|_| "the connection has closed".to_owned())
}

impl SpilledPieces {
    fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        let offset = self.file.length();
        self.file.append(piece)?;
        self.pieces.push_back((offset, piece.len()));
        Ok(())
    }

    fn take_next(&mut self) -> Option<Delivery> {
        let (offset, length) = self.pieces.pop_front()?;
        Some(self.file.read(offset, length).map_err(|error| format!("its temporary file cannot be read: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Disk;

    /// Sends 100 pieces from a copy, and reads them. If `spills`, it first waits until the copy is freed.
    async fn read_all(kept_bytes: u64, spills: bool) {
        let dir = tempfile::tempdir().unwrap();
        let wanted = FrozenCopies::default();
        wanted.set_spills_wanted(true);
        let place = SpillPlace { disk: Disk::system(), dir: dir.path().to_owned(), kept_bytes };
        let (sender, mut receiver) = channel(wanted.clone(), place);
        let (copy, freed) = tokio::sync::oneshot::channel::<()>();
        let pieces = (1..=100).map(move |number| vec![number; if copy.is_closed() { 1 } else { 1000 }]);
        let sending = thread::spawn(move || sender.deliver(pieces, |_| Ok(())));
        let _freed = if spills { freed.await.ok().and(None) } else { Some(freed) };
        for number in 1..=100 {
            assert_eq!(receiver.next().await.unwrap(), vec![number; 1000]);
        }
        assert_eq!(receiver.next().await, Ok(Vec::new()));
        sending.join().unwrap();
        assert_eq!((wanted.running_spills(), dir.path().read_dir().unwrap().count()), (0, 0));
    }

    #[tokio::test]
    async fn a_copy_is_freed_before_a_slow_backup_has_read_it() {
        read_all(0, true).await;
    }

    #[tokio::test]
    async fn on_a_full_disk_the_backup_still_gets_every_piece() {
        read_all(u64::MAX, false).await;
    }
}
