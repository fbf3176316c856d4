//! In-memory snapshots at marks, for `pontoon verify` and exports. They are retained while an operator reads them, and are read on a
//! background thread.
//!
//! A replica that applies a mark freezes its state, which is cheap. Reading keys and freeing a snapshot happen on other threads. A digest
//! of cold keys takes minutes, so digests have a queue of their own. A snapshot makes writes copy what they change (copy-on-write), so it
//! is released when the operator is done, or has not returned for `KEPT`.
//!
//! Invariant: at most `KEPT_PER_SHARD_MAX` snapshots are retained per shard. The least recently used is evicted first.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;

use super::export_stream::{ExportStream, NextPiece};
use super::{NO_REPLICA, Requester, json};
use crate::keyspace::Frozen;
use crate::net::scheduling::yield_to_others;
use crate::net::{Moment, spawn_local};
use crate::node::machine::Marked;
use crate::node::shell::runtime::SharedNode;
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::export::{ExportContents, ExportPlan};
use crate::protocol::internal::frame::Kind;
use crate::protocol::reports::verification::{MarkDigests, MarkId};
use crate::topology::{LogIndex, ShardId, Slot};

/// How long an unused snapshot is retained.
const KEPT: Duration = Duration::from_secs(60);
/// Maximum snapshots retained per shard.
const KEPT_PER_SHARD_MAX: usize = 6;
/// Maximum keys per reply when listing a slot.
const LISTED_KEYS_MAX: usize = 10_000;

#[derive(Debug)]
struct Kept {
    shard: ShardId,
    id: MarkId,
    index: LogIndex,
    since: Moment,
    state: Arc<Frozen>,
    /// Whether `state` still has records that are also on disk. A digest or an export would keep them in memory.
    is_releasing: bool,
    /// `Some` once the digests have been requested, and holds the reply once they are computed.
    json: Option<Option<Arc<[u8]>>>,
    reading: Reading,
}

/// The progress of an export through a snapshot.
#[derive(Debug, Default)]
enum Reading {
    #[default]
    Nothing,
    Begun(ExportPlan),
    Streaming(ExportStream),
}

enum Work {
    /// Makes a copy without the records that are on disk.
    Release {
        shard: ShardId,
        id: MarkId,
        state: Arc<Frozen>,
    },
    Digest {
        shard: ShardId,
        id: MarkId,
        index: LogIndex,
        state: Arc<Frozen>,
    },
    List {
        state: Arc<Frozen>,
        slot: Slot,
        from: u64,
        to: Requester,
    },
    Free(Arc<Frozen>),
}

enum Done {
    Released { shard: ShardId, id: MarkId, state: Arc<Frozen> },
    Digested { shard: ShardId, id: MarkId, json: Arc<[u8]> },
    Nothing,
}

/// A node's snapshots at marks, and the jobs on them.
#[derive(Default)]
pub struct Marks {
    kept: Vec<Kept>,
    digests: Jobs,
    others: Jobs,
}

/// Jobs that run one at a time.
#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Work>,
    is_running: bool,
}

impl Jobs {
    /// The next job. `None` ends the worker.
    fn next(&mut self) -> Option<Work> {
        let work = self.waiting.pop_front();
        self.is_running = work.is_some();
        work
    }
}

impl Marks {
    /// Retains a replica's snapshot at a mark.
    pub fn keep(&mut self, shard: ShardId, marked: Marked, now: Moment) {
        let Marked { id, index, state } = marked;
        let (is_releasing, state, reading) = (state.is_on_disk(), Arc::new(state), Reading::Nothing);
        self.others.waiting.extend(is_releasing.then(|| Work::Release { shard, id, state: Arc::clone(&state) }));
        self.kept.push(Kept { shard, id, index, since: now, state, is_releasing, json: None, reading });
        let of_shard = || self.kept.iter().enumerate().filter(|(_, kept)| kept.shard == shard);
        if of_shard().count() > KEPT_PER_SHARD_MAX
            && let Some((oldest, _)) = of_shard().min_by_key(|(_, kept)| kept.since)
        {
            self.free(oldest);
        }
    }

    /// The reply with the digests. `None` if the mark is not retained, and `Some(None)` while they are being computed.
    pub fn digests(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<Option<Arc<[u8]>>> {
        let kept = find(&mut self.kept, shard, id)?;
        kept.since = now;
        if kept.is_releasing {
            return Some(None);
        }
        let json = kept.json.get_or_insert_with(|| {
            self.digests.waiting.push_back(Work::Digest {
                shard,
                id,
                index: kept.index,
                state: Arc::clone(&kept.state),
            });
            None
        });
        Some(json.clone())
    }

    /// A counter that changes while any job reads cold keys.
    fn reads(&self) -> u64 {
        self.kept.iter().map(|kept| kept.state.reads()).sum()
    }

    /// Starts exporting a snapshot from its beginning. `None` if the mark is not retained.
    pub fn begin_export(&mut self, shard: ShardId, id: MarkId, plan: ExportPlan) -> Option<ExportContents> {
        let kept = find(&mut self.kept, shard, id)?;
        kept.reading = Reading::Begun(plan);
        Some(kept.state.contents())
    }

    /// `None` if no export is reading that snapshot.
    pub fn next_piece(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<NextPiece> {
        let kept = find(&mut self.kept, shard, id)?;
        kept.since = now;
        match &kept.reading {
            Reading::Nothing => None,
            Reading::Begun(_) if kept.is_releasing => Some(NextPiece::Pending),
            Reading::Begun(plan) => {
                kept.reading = Reading::Streaming(ExportStream::start(Arc::clone(&kept.state), *plan));
                Some(NextPiece::Pending)
            }
            Reading::Streaming(stream) => Some(stream.next_piece()),
        }
    }

    /// Releases a mark's snapshots except those of these shards, whose retention is renewed.
    pub fn keep_only(&mut self, id: MarkId, shards: &[ShardId], now: Moment) {
        while let Some(other) = self.kept.iter().position(|kept| kept.id == id && !shards.contains(&kept.shard)) {
            self.free(other);
        }
        self.kept.iter_mut().filter(|kept| kept.id == id).for_each(|kept| kept.since = now);
    }

    /// Queues a reply with the keys of a slot.
    pub fn list(&mut self, shard: ShardId, id: MarkId, slot: Slot, from: u64, to: Requester) {
        match find(&mut self.kept, shard, id).map(|kept| Arc::clone(&kept.state)) {
            Some(state) => self.others.waiting.push_back(Work::List { state, slot, from, to }),
            None => to.reply(&ControlReply::Error("the snapshot for this mark has been discarded".to_owned())),
        }
    }

    /// Releases a mark's snapshot. Returns whether there was one.
    pub fn let_go(&mut self, shard: ShardId, id: MarkId) -> bool {
        let found = self.kept.iter().position(|kept| (kept.shard, kept.id) == (shard, id));
        found.map(|position| self.free(position)).is_some()
    }

    /// Releases snapshots that have been unused for too long.
    pub fn let_go_of_old(&mut self, now: Moment) {
        while let Some(old) = self.kept.iter().position(|kept| now.since(kept.since) > KEPT) {
            self.free(old);
        }
    }

    fn free(&mut self, position: usize) {
        let kept = self.kept.remove(position);
        kept.state.cancel_reads();
        self.others.waiting.push_back(Work::Free(kept.state));
    }

    fn done(&mut self, done: Done) {
        match done {
            Done::Digested { shard, id, json } => {
                if let Some(kept) = find(&mut self.kept, shard, id) {
                    kept.json = Some(Some(json));
                }
            }
            Done::Released { shard, id, mut state } => {
                if let Some(kept) = find(&mut self.kept, shard, id) {
                    std::mem::swap(&mut kept.state, &mut state);
                    kept.is_releasing = false;
                }
                self.others.waiting.push_back(Work::Free(state));
            }
            Done::Nothing => {}
        }
    }
}

fn find(kept: &mut [Kept], shard: ShardId, id: MarkId) -> Option<&mut Kept> {
    kept.iter_mut().find(|kept| (kept.shard, kept.id) == (shard, id))
}

impl Work {
    /// Runs the job, on a background thread.
    fn run(self) -> Done {
        match self {
            Self::Release { shard, id, state } => {
                let mut state = Arc::unwrap_or_clone(state);
                state.release_clean_records();
                Done::Released { shard, id, state: Arc::new(state) }
            }
            Self::Digest { shard, id, index, state } => {
                let digests = MarkDigests::Ready(Box::new(state.digest(index)));
                Done::Digested { shard, id, json: json(&checked(&state, ControlReply::Digests(digests))).into() }
            }
            Self::List { state, slot, from, to } => {
                to.reply(&checked(&state, ControlReply::SlotKeys(state.slot_keys(slot, from, LISTED_KEYS_MAX))));
                Done::Nothing
            }
            Self::Free(state) => {
                drop(state);
                Done::Nothing
            }
        }
    }
}

/// The reply, unless a key was missing from it because it could not be read.
fn checked(state: &Frozen, reply: ControlReply) -> ControlReply {
    state.check_reads().map_or_else(|error| ControlReply::Error(error.to_string()), |()| reply)
}

/// Answers a request for the digests of the mark at `index`.
pub async fn send_digests(
    shared: SharedNode,
    marks: Rc<RefCell<Marks>>,
    (shard, id): (ShardId, MarkId),
    index: LogIndex,
    to: Requester,
) {
    let applied = shared.borrow().call(shard, move |it| {
        let replica = it.engine.replica(shard).ok_or(NO_REPLICA)?;
        replica.failure().map_or_else(|| Ok(replica.applied()), |reason| Err(format!("the replica stopped: {reason}")))
    });
    let applied = match applied.await {
        Some(Ok(applied)) => applied,
        Some(Err(reason)) => return to.reply(&ControlReply::Error(reason)),
        None => return,
    };
    if applied >= index && find(&mut marks.borrow_mut().kept, shard, id).is_none() {
        // The snapshot may be on its way. The shard's engine sends it before its next turn, and the main thread takes it in the turn
        // in which it runs the catalog's engine.
        for engine_of in [shard, ShardId::CATALOG] {
            let turn = shared.borrow().call(engine_of, |_| ());
            turn.await;
        }
    }
    let (node, marks) = (shared.borrow(), &mut *marks.borrow_mut());
    node.wake();
    let pending = |reads| ControlReply::Digests(MarkDigests::Pending { applied, reads });
    match marks.digests(shard, id, node.now()) {
        Some(Some(json)) => to.send(Kind::ControlReply, &json),
        Some(None) => to.reply(&pending(marks.reads())),
        None if applied >= index => to.reply(&ControlReply::Digests(MarkDigests::Passed)),
        None => to.reply(&pending(0)),
    }
}

/// Starts a worker for each queue that has jobs and no worker.
pub fn start_jobs(marks: &Rc<RefCell<Marks>>) {
    start_worker(marks, |marks| &mut marks.digests);
    start_worker(marks, |marks| &mut marks.others);
}

fn start_worker(marks: &Rc<RefCell<Marks>>, jobs: fn(&mut Marks) -> &mut Jobs) {
    if jobs(&mut marks.borrow_mut()).is_running {
        return;
    }
    let Some(mut work) = jobs(&mut marks.borrow_mut()).next() else { return };
    let marks = Rc::clone(marks);
    spawn_local(async move {
        loop {
            let done = on_a_thread(work).await;
            let marks = &mut *marks.borrow_mut();
            match done {
                Some(done) => marks.done(done),
                None => tracing::error!("cannot read a marked snapshot: its thread failed to start or exited"),
            }
            match jobs(marks).next() {
                Some(next) => work = next,
                None => return,
            }
        }
    });
}

/// Runs a job on its own low-priority thread, so that reading a snapshot does not stall the node when CPUs are scarce.
async fn on_a_thread(work: Work) -> Option<Done> {
    let (sender, done) = oneshot::channel();
    let run = move || {
        yield_to_others();
        // The receiver is gone if the node is stopping.
        drop(sender.send(work.run()));
    };
    thread::Builder::new().name("marks".to_owned()).spawn(run).ok()?;
    done.await.ok()
}
