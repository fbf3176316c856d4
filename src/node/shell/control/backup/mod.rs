//! Serves a connection of `pontoon backup`, `restore` or `recover` (`protocol::internal::backup`), one request at a time.
//!
//! The shard's engine only copies entries and freezes the state. Background threads read and write the snapshots.
//!
//! Invariant: a connection uses the memory of a few responses, plus the copy-on-write overhead while it holds a snapshot.

mod births;
mod entries;
mod recovery;
mod spill;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use self::births::Arriving;
pub use self::births::UploadLock;
pub use self::recovery::seed_replica;
use self::spill::PieceReceiver;
use super::NO_REPLICA;
use super::spill_file::SpillPlace;
use crate::consensus::{LogEntry, SpoolOutcome, SpoolTask};
use crate::net::tls::Stream;
use crate::net::{Moment, spawn_blocking};
use crate::node::memory::reclaiming::FrozenCopies;
use crate::node::replica::Replica;
use crate::node::shell::runtime::{SharedNode, background, handshake, snapshot_transfer};
use crate::node::spool::SpoolJob;
use crate::protocol::internal::backup::{ANSWERED_BYTES, BackupAnswer, BackupRequest};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::wire::Wire;
use crate::topology::{LogIndex, ShardId};

/// How long the peer may be silent. It may be waiting for its backup store.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// The connection's state between requests.
#[derive(Default)]
struct Conversation {
    /// The pieces of the snapshot being sent.
    pieces: Option<PieceReceiver>,
    arriving: Option<Arriving>,
    /// The block of a spool that is being read, and its shard.
    spooled: Option<(ShardId, Arc<[LogEntry]>)>,
    /// The chunks so far of a write set.
    work: Vec<u8>,
}

/// Serves requests until the connection ends. `first` is the first request, and `unread` holds the bytes after it.
pub async fn serve(
    shared: &SharedNode,
    upload_lock: &UploadLock,
    stream: &Stream,
    first: Vec<u8>,
    mut unread: Vec<u8>,
) {
    let (mut conversation, mut question) = (Conversation::default(), first);
    let talk = async {
        loop {
            let answer = conversation.answer(shared, upload_lock, &question).await;
            let answer = answer.unwrap_or_else(|reason| BackupAnswer::Refused { reason: reason.as_bytes() }.encoded());
            let mut out = Vec::new();
            put_message(&mut out, Kind::Backup, |out| out.extend_from_slice(&answer));
            timeout(SILENCE_MAX, handshake::write_all(stream, &out)).await??;
            // A ready socket never suspends the task, so yield to give client requests priority.
            tokio::task::yield_now().await;
            match timeout(SILENCE_MAX, snapshot_transfer::next_frame(stream, &mut unread)).await?? {
                (Kind::Backup, next) => question = next,
                _ => return Err::<(), _>(io::Error::other("an unexpected frame arrived between its requests")),
            }
        }
    };
    if let Err(error) = talk.await {
        tracing::debug!("backup connection closed: {error}");
    }
    if let Some(unfinished) = conversation.arriving {
        spawn_blocking(move || drop(unfinished));
    }
}

impl Conversation {
    async fn answer(
        &mut self,
        shared: &SharedNode,
        upload_lock: &UploadLock,
        question: &[u8],
    ) -> Result<Vec<u8>, String> {
        const NO_BIRTH: &str = "no snapshot was announced";
        match BackupRequest::decoded(question).ok_or("the request cannot be parsed")? {
            BackupRequest::Log { backup, shard, after, skip } => {
                self.read_spool(shared, shard, after.map(|after| after.index.next())).await?;
                let spooled = self.spooled.as_ref().map(|(_, entries)| Arc::clone(entries)).unwrap_or_default();
                let read =
                    move |replica: &mut Replica, now| entries::answer(replica, backup, after, skip, &spooled, now);
                return with_replica(shared, shard, read).await;
            }
            BackupRequest::State { shard, at_least } => return self.freeze(shared, shard, at_least).await,
            BackupRequest::Next => {
                let piece = self.pieces.as_mut().ok_or("no snapshot is open")?.next().await?;
                return Ok(BackupAnswer::Piece { bytes: &piece }.encoded());
            }
            BackupRequest::Birth { cluster, shard } => {
                self.arriving = Some(Arriving::begin(shared, upload_lock, (cluster, shard), None).await?);
            }
            BackupRequest::TieredBirth { cluster, shard, limit_bytes } => {
                self.arriving = Some(Arriving::begin(shared, upload_lock, (cluster, shard), Some(limit_bytes)).await?);
            }
            BackupRequest::Put { bytes } => {
                self.arriving = Some(self.arriving.take().ok_or(NO_BIRTH)?.put(bytes).await?);
            }
            BackupRequest::Tail { shard, index, skip } => {
                return with_replica(shared, shard, move |replica, _| recovery::read_tail(replica, index, skip)).await;
            }
            BackupRequest::Summary { shard, lost } => {
                let [answer, json] = recovery::summarize(shared, shard, ShardId::all_in(lost).collect()).await?;
                self.pieces = Some(PieceReceiver::of_bytes(&json, ANSWERED_BYTES));
                return Ok(answer);
            }
            BackupRequest::Finish { shard, coordinator, lock, is_last, work } => {
                self.work.extend_from_slice(work);
                if is_last {
                    recovery::finish(shared, (shard, coordinator), lock, &std::mem::take(&mut self.work));
                }
            }
            BackupRequest::Seal { shard } => recovery::seal(shared, shard).await?,
            BackupRequest::End { checksum } => self.arriving.take().ok_or(NO_BIRTH)?.end(checksum).await?,
        }
        Ok(BackupAnswer::Done.encoded())
    }

    /// Gets the block with the entry at `next`, if that is only in the spool's files.
    async fn read_spool(&mut self, shared: &SharedNode, shard: ShardId, next: Option<LogIndex>) -> Result<(), String> {
        let find = move |replica: &mut Replica, _| {
            Ok((replica.id(), next.and_then(|next| replica.group().block_to_read(next))))
        };
        let (replica, block) = with_replica(shared, shard, find).await?;
        let first = block.map(|block| block.first);
        self.spooled.take_if(|(of, entries)| *of != shard || entries.first().map(|entry| entry.index) != first);
        let Some(block) = block.filter(|_| self.spooled.is_none()) else { return Ok(()) };
        let dir = shared.borrow().data().spools();
        let job = SpoolJob { shard, replica, task: SpoolTask::Read(block), keep_free: 0 };
        let done = spawn_blocking(move || job.run(&dir)).await.map_err(|error| error.to_string())?;
        match done.outcome {
            SpoolOutcome::Read(_, entries) => self.spooled = Some((shard, entries)),
            // The spool is dropped, so the backup is told that the entries are gone.
            _ => shared.borrow().engines().post(shard, move |it| it.engine.spool_job_done(done)),
        }
        Ok(())
    }

    async fn freeze(&mut self, shared: &SharedNode, shard: ShardId, at_least: LogIndex) -> Result<Vec<u8>, String> {
        let freeze = move |replica: &Replica| {
            let (keyspace, index) = (replica.log().intact_state()?, replica.applied());
            if index < at_least || replica.log().backlog().is_within_entry() {
                return Err(BEHIND);
            }
            Ok((keyspace.freeze(), index, keyspace.newest_target()))
        };
        let (sender, frozen) = oneshot::channel();
        let stop = move |replica: &mut Replica, _| {
            replica.stop_at(at_least, move |replica, _| drop(sender.send(freeze(replica))));
            Ok(())
        };
        with_replica(shared, shard, stop).await?;
        let (state, index, newest_target) = frozen.await.unwrap_or(Err(NO_REPLICA))?;
        let (sender, pieces) = {
            let node = shared.borrow();
            // A copy with cold keys is far larger than the memory that it keeps, so it is never spilled.
            let copies = if state.is_on_disk() {
                FrozenCopies::default()
            } else {
                node.supervisor().memory().frozen_copies().clone()
            };
            spill::channel(copies, SpillPlace::of(&node))
        };
        let state = state.pieces(ANSWERED_BYTES);
        // The thread ends after the last piece, or when the channel closes.
        drop(background::spawn("backup", move || {
            sender.deliver(state, |state| state.check_reads().map_err(|error| error.to_string()));
        }));
        self.pieces = Some(pieces);
        Ok(BackupAnswer::Frozen { index, newest_target }.encoded())
    }
}

const BEHIND: &str = "its replica is behind the backup";

/// Runs `call` on a shard's replica, in its engine.
async fn with_replica<R: Send + 'static>(
    shared: &SharedNode,
    shard: ShardId,
    call: impl FnOnce(&mut Replica, Moment) -> Result<R, &'static str> + Send + 'static,
) -> Result<R, String> {
    let result = shared.borrow().call(shard, move |it| call(it.engine.replica_mut(shard).ok_or(NO_REPLICA)?, it.now));
    Ok(result.await.ok_or("it is shutting down")??)
}
