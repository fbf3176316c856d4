//! Snapshot I/O: writing to the local disk, sending to another node, and receiving from one.
//!
//! A snapshot uses its own connection: first its [header](SnapshotHeader), then the pieces, then an empty piece and
//! `u64 count of pieces | u32 CRC-32 of all`. The receiver responds once all of it is on disk. Only then does its group see the Raft
//! message, so an acknowledged snapshot is durable. The sender reads from memory, or from a store that checks all that it returns, and
//! adds a checksum. So corruption on its disk or in transit does not spread.

use std::cell::Cell;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::background::{self, Pace};
use super::dial::{self, Reached};
use super::{Node, SharedNode, handshake};
use crate::cluster::client::operator::Target;
use crate::consensus::{Message, SnapshotPoint, decode_message, encode_message, snapshot_point};
use crate::net::tls::Stream;
use crate::net::{Allocator, spawn_blocking, spawn_local};
use crate::node::TICK;
use crate::node::machine::{FrozenMachine, Machine};
use crate::node::memory::reclaiming::FrozenCopies;
use crate::node::memory::{ArrivalMark, NodeMemory};
use crate::node::shell::data_dir::{ReceiveError, SnapshotDir};
use crate::protocol::internal::control::PeerRole;
use crate::protocol::internal::frame::{Kind, put_message, split_frame};
use crate::protocol::wire::Wire;
use crate::storage::StorageError;
use crate::storage::snapshot::Replaced;
use crate::topology::{NodeName, ReplicaId, ShardId};

/// After so long without a piece, a replica no longer puts its snapshot before the needs of a new leader.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// How long the other end may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The delay before retrying a failed transfer. A receiver with a full disk keeps refusing for a while, and writes cost more while a
/// snapshot is being read from memory.
const SEND_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Pieces buffered between the snapshot's thread and the socket.
const PIECES_AHEAD: usize = 4;
/// A transfer pauses while its node is above the mark, and ends after this long, before writes would fail.
const SHORTAGE_MAX: Duration = Duration::from_secs(1);
/// The same while a frozen copy may be the cause. The sender must not time out meanwhile.
const SHORTAGE_WITH_COPY_MAX: Duration = Duration::from_secs(15);

/// The first piece of a transfer: `u64 shard`, `u64 footprint` if the shard's top bit is set, and the Raft message.
#[derive(Debug, PartialEq)]
pub struct SnapshotHeader {
    pub shard: ShardId,
    pub footprint: Option<u64>,
    pub message: Message,
}

impl SnapshotHeader {
    const HAS_FOOTPRINT: u64 = 1 << 63;

    fn encode(&self, out: &mut Vec<u8>) {
        match self.footprint {
            Some(bytes) => {
                (self.shard.0 | Self::HAS_FOOTPRINT).put(out);
                bytes.put(out);
            }
            None => self.shard.0.put(out),
        }
        encode_message(&self.message, out);
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let number = u64::take(&mut bytes)?;
        let footprint = if number & Self::HAS_FOOTPRINT == 0 { None } else { Some(u64::take(&mut bytes)?) };
        let message = decode_message(Bytes::copy_from_slice(bytes)).ok()?;
        Some(Self { shard: ShardId(number & !Self::HAS_FOOTPRINT), footprint, message })
    }
}

/// Writes a snapshot to this node's disk.
pub fn write(
    node: &Node,
    shared: &SharedNode,
    (shard, id): (ShardId, ReplicaId),
    point: SnapshotPoint,
    state: FrozenMachine,
) {
    let (snapshots, mut pace) = (node.data.snapshots(), Pace::new(node.clock.clone()));
    let engines = node.engines().clone();
    let shared = Rc::clone(shared);
    spawn_local(async move {
        let write = move || {
            // The frozen state keeps replaced values alive, so a node that is short of memory hurries.
            let pieces = state.pieces().inspect(|piece| {
                if !engines.traffic().is_short() {
                    pace.wait_for(piece.len());
                }
            });
            let (bytes, replaced) = snapshots.write(shard, id, &point, pieces)?;
            Ok::<_, StorageError>((point, bytes, replaced))
        };
        let done = background::spawn("snapshot", write).await;
        let node = &mut *shared.borrow_mut();
        match done {
            Ok(Ok((point, bytes, replaced))) => {
                node.engines().post(shard, move |it| it.engine.snapshot_written(shard, &point, bytes));
                spawn_local(remove(Rc::clone(&shared), shard, replaced));
            }
            // The log continues in its preallocated space. When that is used up too, the node stops.
            Ok(Err(error)) if error.may_pass() => {
                tracing::error!(%shard, "a snapshot cannot be written, and will be retried: {error}");
                node.engines().post(shard, move |it| it.engine.snapshot_failed(shard));
            }
            Ok(Err(error)) => node.fail(format!("{error}{}", error.advice())),
            Err(error) => node.fail(format!("the thread that writes a snapshot exited: {error}")),
        }
    });
}

/// Sends a snapshot to a replica on another node.
pub fn send(
    node: &Node,
    shared: &SharedNode,
    to: ReplicaId,
    name: &NodeName,
    header: SnapshotHeader,
    state: FrozenMachine,
) {
    let target = node.target(name);
    let (shared, name) = (Rc::clone(shared), name.clone());
    let shard = header.shard;
    spawn_local(async move {
        let sent = match target {
            Some(target) => stream_out(&shared, &target, &header, state).await,
            None => Err(io::Error::other("its address is not known")),
        };
        match &sent {
            Ok(()) => tracing::info!(%shard, replica = %to, node = %name, "snapshot sent"),
            Err(error) => {
                tracing::warn!(%shard, replica = %to, node = %name, "snapshot not sent: {error}");
                sleep(SEND_AGAIN_AFTER).await;
            }
        }
        let (from, arrived) = (ReplicaId(header.message.from), sent.is_ok());
        shared.borrow().engines().post(shard, move |it| it.engine.snapshot_sent((shard, from), to, arrived));
    });
}

/// The count and checksum of a snapshot's pieces.
#[derive(Default)]
struct PieceSum {
    count: u64,
    hasher: crc32fast::Hasher,
}

impl PieceSum {
    fn add(&mut self, piece: &[u8]) {
        self.count += 1;
        self.hasher.update(piece);
    }

    fn encode(self) -> [u8; 12] {
        let mut bytes = [0; 12];
        bytes[..8].copy_from_slice(&self.count.to_le_bytes());
        bytes[8..].copy_from_slice(&self.hasher.finalize().to_le_bytes());
        bytes
    }
}

async fn stream_out(
    shared: &SharedNode,
    target: &Target,
    header: &SnapshotHeader,
    state: FrozenMachine,
) -> io::Result<()> {
    let Reached { stream, rest: mut unread, .. } = dial::connect(shared, target, PeerRole::Node).await?;
    let (sender, mut pieces) = mpsc::channel(PIECES_AHEAD);
    // The thread ends after the last piece, or when the connection breaks and the channel closes.
    drop(background::spawn("state", move || state.pieces().all(|piece| sender.blocking_send(piece).is_ok())));
    let copies = shared.borrow().supervisor().memory().frozen_copies().clone();
    let mut out = Vec::new();
    put_message(&mut out, Kind::Snapshot, |out| header.encode(out));
    let send_all = async {
        let mut sum = PieceSum::default();
        while let Some(piece) = pieces.recv().await {
            sum.add(&piece);
            put_message(&mut out, Kind::Snapshot, |out| out.extend_from_slice(&piece));
            tokio::select! {
                biased;
                written = timeout(SILENCE_MAX, handshake::write_all(&stream, &out)) => written??,
                error = lasting_critical_state(&copies) => return Err(error),
            }
            out.clear();
        }
        put_message(&mut out, Kind::Snapshot, |_| ());
        put_message(&mut out, Kind::Snapshot, |out| out.extend_from_slice(&sum.encode()));
        timeout(SILENCE_MAX, handshake::write_all(&stream, &out)).await?
    };
    let (kind, payload) = tokio::select! {
        // An early response is a rejection, so stop sending.
        early = next_frame(&stream, &mut unread) => early?,
        sent = send_all => {
            sent?;
            timeout(SILENCE_MAX, next_frame(&stream, &mut unread)).await??
        }
    };
    match kind {
        Kind::ControlReply => Ok(()),
        _ => Err(io::Error::other(String::from_utf8_lossy(&payload).into_owned())),
    }
}

/// Ends a transfer that has stalled while its node is critical, because all writes wait for its frozen copy (M27).
async fn lasting_critical_state(copies: &FrozenCopies) -> io::Error {
    loop {
        sleep(FrozenCopies::IDLE_MAX).await;
        if copies.is_critical() {
            return io::Error::other("the receiver has stalled, and this node needs the snapshot's memory");
        }
    }
}

/// The progress of the snapshots that this node is receiving.
#[derive(Default)]
pub struct Arrivals(Vec<(ShardId, Weak<Cell<u64>>)>);

impl Arrivals {
    /// The counter of a transfer's bytes. The transfer is listed until it is dropped.
    fn begin(&mut self, shard: ShardId) -> Rc<Cell<u64>> {
        let bytes = Rc::default();
        self.0.retain(|(_, bytes)| bytes.strong_count() > 0);
        self.0.push((shard, Rc::downgrade(&bytes)));
        bytes
    }

    pub fn received_bytes(&self) -> Vec<(ShardId, u64)> {
        self.0.iter().filter_map(|(shard, bytes)| Some((*shard, bytes.upgrade()?.get()))).collect()
    }
}

/// Receives a snapshot from another node. `header` is the first piece, and `unread` holds the bytes after it.
pub async fn receive(shared: &SharedNode, stream: &Stream, header: &[u8], unread: Vec<u8>) {
    let mut out = Vec::new();
    let received = stream_in(shared, stream, header, unread).await;
    match &received {
        Ok(_) => put_message(&mut out, Kind::ControlReply, |out| out.extend_from_slice(&0_u64.to_le_bytes())),
        Err(error) => {
            tracing::warn!("snapshot not received: {error}");
            put_message(&mut out, Kind::Goodbye, |out| out.extend_from_slice(error.to_string().as_bytes()));
        }
    }
    let _ = timeout(SILENCE_MAX, handshake::write_all(stream, &out)).await;
    let _ = timeout(SILENCE_MAX, handshake::closed(stream)).await;
    // Respond first, because the removal may take long.
    if let Ok((shard, replaced)) = received {
        remove(Rc::clone(shared), shard, replaced).await;
    }
}

/// Removes the snapshots that a new one has replaced, in the background.
async fn remove(shared: SharedNode, shard: ShardId, replaced: Replaced) {
    match background::spawn("removal", || replaced.remove()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) if error.may_pass() => {
            tracing::warn!(%shard, "an obsolete snapshot stays on disk until the next one is written: {error}");
        }
        Ok(Err(error)) => shared.borrow_mut().fail(format!("{error}{}", error.advice())),
        Err(error) => shared.borrow_mut().fail(format!("the thread that removes a snapshot exited: {error}")),
    }
}

/// Returns the shard, and its snapshots that are now obsolete.
async fn stream_in(
    shared: &SharedNode,
    stream: &Stream,
    header: &[u8],
    mut unread: Vec<u8>,
) -> io::Result<(ShardId, Replaced)> {
    let malformed = || io::Error::other("malformed snapshot header");
    let SnapshotHeader { shard, footprint, message } = SnapshotHeader::decode(header).ok_or_else(malformed)?;
    let point = snapshot_point(&message).ok_or_else(malformed)?;
    let (id, snapshots, at) = (ReplicaId(message.to), shared.borrow().data.snapshots(), point.clone());
    let offer = message.clone();
    let begun = shared.borrow().call(shard, move |it| {
        it.engine.begin_receiving(shard, &offer)?;
        it.engine.reserve_for_snapshot((shard, at.index), footprint, (it.now, it.wall), it.answers)
    });
    let mark = begun.await.unwrap_or_else(|| Err("the node is stopping".to_owned())).map_err(io::Error::other)?;
    let arrived = shared.borrow_mut().arrivals.begin(shard);
    let mark = MemoryMark { memory: shared.borrow().supervisor().memory().clone(), mark };
    let keeping = keep_stream(stream, (&mut unread, &arrived, &mark), snapshots, shard, id, point);
    let received = watch_progress(keeping, &arrived, |is_idle| {
        shared.borrow().engines().post(shard, move |it| it.engine.set_sender_idle(shard, is_idle));
    });
    let received = received.await;
    let node = &mut *shared.borrow_mut();
    let replaced = match received {
        Ok((state, bytes, replaced)) => {
            node.engines().post(shard, move |it| it.engine.snapshot_received(shard, message, state, bytes));
            replaced
        }
        // The replica continues with its current state, and the node with its other shards.
        Err(NotKept::Disk(error)) if error.may_pass() => {
            tracing::error!(%shard, "a received snapshot cannot be stored, and will be sent again: {error}");
            node.engines().post(shard, move |it| it.engine.no_room_to_receive(shard));
            return Err(io::Error::other("its disk is full"));
        }
        Err(NotKept::Disk(error)) => {
            node.fail(format!("{error}{}", error.advice()));
            return Err(io::Error::other("its disk failed"));
        }
        Err(NotKept::Stream(error)) if error.kind() == io::ErrorKind::OutOfMemory => {
            node.engines().post(shard, move |it| it.engine.no_memory_to_receive(shard, it.now));
            return Err(error);
        }
        Err(NotKept::Stream(error)) => {
            node.engines().post(shard, move |it| it.engine.stop_receiving(shard));
            return Err(error);
        }
    };
    Ok((shard, replaced))
}

/// The used memory that an incoming snapshot must not pass (M26).
struct MemoryMark {
    memory: NodeMemory,
    mark: ArrivalMark,
}

impl MemoryMark {
    /// Waits until the node is below the mark, or fails if it stays above.
    async fn await_room(&self) -> io::Result<()> {
        let mut waited = Duration::ZERO;
        while self.mark.is_passed(&self.memory) {
            if waited >= if self.memory.frozen_copies().any() { SHORTAGE_WITH_COPY_MAX } else { SHORTAGE_MAX } {
                return Err(io::Error::new(io::ErrorKind::OutOfMemory, "its node ran out of memory"));
            }
            sleep(TICK).await;
            waited += TICK;
        }
        Ok(())
    }
}

/// Awaits a transfer, and calls `set_idle` when nothing has arrived for a while, and when pieces arrive again.
async fn watch_progress<T>(transfer: impl Future<Output = T>, arrived: &Cell<u64>, set_idle: impl Fn(bool)) -> T {
    let mut transfer = std::pin::pin!(transfer);
    let mut was_idle = false;
    loop {
        let before = arrived.get();
        if let Ok(result) = timeout(IDLE_AFTER, &mut transfer).await {
            return result;
        }
        let is_idle = arrived.get() == before;
        if std::mem::replace(&mut was_idle, is_idle) != is_idle {
            set_idle(is_idle);
        }
    }
}

/// Why an admitted snapshot was not stored.
#[derive(Debug, thiserror::Error)]
enum NotKept {
    /// It was incomplete or malformed.
    #[error("{0}")]
    Stream(#[from] io::Error),
    /// This node could not write it.
    #[error("{0}")]
    Disk(#[from] StorageError),
}

impl From<ReceiveError> for NotKept {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Malformed(error) => io::Error::other(error).into(),
            ReceiveError::Storage(error) => error.into(),
        }
    }
}

async fn keep_stream(
    stream: &Stream,
    (unread, arrived, mark): (&mut Vec<u8>, &Cell<u64>, &MemoryMark),
    snapshots: SnapshotDir,
    shard: ShardId,
    id: ReplicaId,
    point: SnapshotPoint,
) -> Result<(Machine, u64, Replaced), NotKept> {
    let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
    let keep = spawn_blocking(move || keep_pieces(&snapshots, shard, id, &point, receiver));
    let fed = feed(stream, unread, sender, arrived, mark).await;
    // Whatever the result, the thread must release its file before another snapshot is admitted.
    let kept = keep.await.map_err(io::Error::other)?;
    match (fed, kept) {
        (_, Err(NotKept::Disk(error))) => Err(error.into()),
        (Err(error), _) => Err(error.into()),
        (Ok(()), kept) => kept,
    }
}

async fn feed(
    stream: &Stream,
    unread: &mut Vec<u8>,
    pieces: mpsc::Sender<Vec<u8>>,
    arrived: &Cell<u64>,
    mark: &MemoryMark,
) -> io::Result<()> {
    loop {
        mark.await_room().await?;
        let (kind, piece) = timeout(SILENCE_MAX, next_frame(stream, unread)).await??;
        if kind != Kind::Snapshot {
            return Err(io::Error::other("an unexpected frame arrived between the pieces of a snapshot"));
        }
        let last = piece.is_empty();
        arrived.set(arrived.get() + piece.len() as u64);
        if pieces.send(piece).await.is_err() {
            return Ok(());
        }
        if last {
            let (_, sum) = timeout(SILENCE_MAX, next_frame(stream, unread)).await??;
            // The writer verifies the checksum, unless it has already failed.
            let _ = pieces.send(sum).await;
            return Ok(());
        }
    }
}

/// Stores the pieces, on its own thread. The snapshot takes effect only if the checksum matches.
fn keep_pieces(
    snapshots: &SnapshotDir,
    shard: ShardId,
    id: ReplicaId,
    point: &SnapshotPoint,
    mut pieces: mpsc::Receiver<Vec<u8>>,
) -> Result<(Machine, u64, Replaced), NotKept> {
    Allocator::use_data_arena(0);
    let (mut receiver, mut sum) = (snapshots.receiver(shard, id, point)?, PieceSum::default());
    loop {
        let piece = pieces.blocking_recv().ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
        if piece.is_empty() {
            break;
        }
        sum.add(&piece);
        receiver.push(&piece)?;
    }
    let expected = pieces.blocking_recv().ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?;
    if expected != sum.encode() {
        return Err(io::Error::other("it was damaged in transit: its checksum does not match").into());
    }
    Ok(receiver.finish()?)
}

/// The next frame of a connection that has a task of its own.
pub async fn next_frame(stream: &Stream, unread: &mut Vec<u8>) -> io::Result<(Kind, Vec<u8>)> {
    loop {
        if let Some(frame) = split_frame(unread).map_err(io::Error::other)? {
            let found = (frame.kind, frame.payload.to_vec());
            let consumed = frame.consumed;
            unread.drain(..consumed);
            return Ok(found);
        }
        stream.readable().await?;
        match stream.try_read_buf(unread) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(e) if e.kind() != io::ErrorKind::WouldBlock => return Err(e),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::net::Entropy;
    use crate::node::shell::data_dir::NodeData;
    use crate::storage::SimulatedDisk;
    use crate::topology::{Catalog, ClusterId, LogIndex, ShardsConfig, Term};

    const ID: ReplicaId = ReplicaId(9);

    fn data(disk: &SimulatedDisk) -> NodeData {
        NodeData::open(&disk.disk(), Path::new("/data"), &NodeName::new("n1"), &Entropy::seeded(1)).unwrap().0
    }

    /// Keeps these pieces, the last of which is the sum of the others.
    fn keep(data: &NodeData, pieces: Vec<Vec<u8>>) -> Result<u64, NotKept> {
        let (sender, receiver) = mpsc::channel(pieces.len().max(1));
        pieces.into_iter().for_each(|piece| sender.try_send(piece).unwrap());
        drop(sender);
        let point = SnapshotPoint { index: LogIndex(9), term: Term(6), ..SnapshotPoint::default() };
        keep_pieces(&data.snapshots(), ShardId::CATALOG, ID, &point, receiver).map(|(_, bytes, _)| bytes)
    }

    fn catalog_in_pieces() -> Vec<Vec<u8>> {
        let file = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let config = ShardsConfig::parse(file, "test").unwrap();
        let catalog = Catalog::found(ClusterId(7), 1, &config, &std::collections::BTreeMap::new());
        let mut pieces: Vec<_> = Machine::Catalog(Arc::new(catalog)).freeze().unwrap().pieces().collect();
        let mut sum = PieceSum::default();
        pieces.iter().for_each(|piece| sum.add(piece));
        pieces.extend([Vec::new(), sum.encode().to_vec()]);
        pieces
    }

    fn snapshots_on(disk: &SimulatedDisk) -> Vec<String> {
        disk.disk().list_dir(Path::new("/data/snapshots")).unwrap().unwrap()
    }

    #[test]
    fn a_header_without_a_footprint_is_that_of_earlier_releases() {
        for (footprint, start) in [(None, &[7, 0, 0, 0, 0, 0, 0, 0][..]), (Some(9), &[7, 0, 0, 0, 0, 0, 0, 128, 9])] {
            let mut message = Message { to: ID.0, ..Message::default() };
            message.set_msg_type(raft::eraftpb::MessageType::MsgSnapshot);
            let header = SnapshotHeader { shard: ShardId(7), footprint, message };
            let mut bytes = Vec::new();
            header.encode(&mut bytes);
            assert!(bytes.starts_with(start));
            assert_eq!(SnapshotHeader::decode(&bytes), Some(header));
            assert_eq!(SnapshotHeader::decode(&bytes[..12]), None);
        }
    }

    #[test]
    fn a_state_that_was_damaged_or_cut_on_its_way_leaves_nothing() {
        let disk = SimulatedDisk::new(1);
        let data = data(&disk);
        let whole = catalog_in_pieces();
        // A digit of the seed: a good catalog all the same, and another one.
        let mut damaged = whole.clone();
        let place = String::from_utf8_lossy(&damaged[0]).find("\"seed\":1").unwrap() + 7;
        damaged[0][place] ^= 2;
        let error = keep(&data, damaged).unwrap_err().to_string();
        assert!(error.contains("damaged in transit"), "{error}");
        for count in 0..whole.len() {
            assert!(matches!(keep(&data, whole[..count].to_vec()), Err(NotKept::Stream(_))), "{count}");
        }
        assert_eq!(snapshots_on(&disk), [""; 0]);
        keep(&data, whole).unwrap();
        assert_eq!(snapshots_on(&disk).len(), 1);
    }

    #[test]
    fn a_disk_that_cannot_keep_a_state_is_told_from_a_bad_stream() {
        let disk = SimulatedDisk::new(1);
        let data = data(&disk);
        disk.fail_sync(1);
        let Err(NotKept::Disk(error)) = keep(&data, catalog_in_pieces()) else { panic!("the sync failed") };
        assert!(error.to_string().contains(".snapshot.tmp: cannot sync at byte 0"), "{error}");
        assert_eq!(snapshots_on(&disk), [""; 0]);
    }
}
