//! In-memory snapshots at marks, for `pontoon verify` and exports. They are retained while an operator reads them, and are read on a
//! background thread.
//!
//! A replica that applies a mark freezes its state, which is cheap. Reading keys and freeing a snapshot happen on other threads. A digest
//! of cold keys takes minutes, so digests have a queue of their own. A snapshot makes writes copy what they change (copy-on-write), so it
//! is released when the operator is done, or has not returned for `KEPT`. While memory is scarce, those of exports are replaced by files.
//!
//! Invariant: at most `KEPT_PER_SHARD_MAX` snapshots are retained per shard. The least recently used is evicted first.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;

use super::export_stream::{ExportStream, NextPiece, SpilledExport};
use super::spill_file::SpillPlace;
use super::{NO_REPLICA, Requester, json};
use crate::keyspace::Frozen;
use crate::net::scheduling::yield_to_others;
use crate::net::{Moment, spawn_local};
use crate::node::machine::Marked;
use crate::node::memory::reclaiming::{FrozenCopies, RunningSpill};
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

struct Kept {
    shard: ShardId,
    id: MarkId,
    index: LogIndex,
    since: Moment,
    source: Source,
    /// Whether it has been tried to write it to a file.
    has_tried_spill: bool,
    /// Whether its state still has records that are also on disk. A digest or an export would keep them in memory.
    is_releasing: bool,
    /// `Some` once the digests have been requested, and holds the reply once they are computed.
    json: Option<Option<Arc<[u8]>>>,
    reading: Option<Reading>,
}

enum Source {
    Memory(Arc<Frozen>),
    /// It serves only the export that it was written for.
    File(Arc<SpilledExport>),
}

impl Kept {
    const fn state(&self) -> Option<&Arc<Frozen>> {
        if let Source::Memory(state) = &self.source { Some(state) } else { None }
    }
}

/// The progress of an export through a snapshot.
struct Reading {
    plan: ExportPlan,
    stream: Option<ExportStream>,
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
    Spill {
        shard: ShardId,
        id: MarkId,
        state: Arc<Frozen>,
        plan: ExportPlan,
        place: SpillPlace,
        running: RunningSpill,
    },
    Free(Source),
}

enum Done {
    Released { shard: ShardId, id: MarkId, state: Arc<Frozen> },
    Digested { shard: ShardId, id: MarkId, json: Arc<[u8]> },
    Spilled { shard: ShardId, id: MarkId, file: Arc<SpilledExport>, _running: RunningSpill },
    Nothing,
}

/// A node's snapshots at marks, and the jobs on them.
#[derive(Default)]
pub struct Marks {
    kept: Vec<Kept>,
    digests: Jobs,
    spills: Jobs,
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
        let is_releasing = state.is_on_disk();
        let state = Arc::new(state);
        self.others.waiting.extend(is_releasing.then(|| Work::Release { shard, id, state: Arc::clone(&state) }));
        let source = Source::Memory(state);
        // A snapshot with cold keys is far larger than the memory that it keeps, so it is never spilled.
        let has_tried_spill = is_releasing;
        self.kept.push(Kept {
            shard,
            id,
            index,
            since: now,
            source,
            has_tried_spill,
            is_releasing,
            json: None,
            reading: None,
        });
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
        let state = Arc::clone(kept.state()?);
        let json = kept.json.get_or_insert_with(|| {
            self.digests.waiting.push_back(Work::Digest { shard, id, index: kept.index, state });
            None
        });
        Some(json.clone())
    }

    /// A counter that changes while any job reads cold keys.
    fn reads(&self) -> u64 {
        self.kept.iter().filter_map(Kept::state).map(|state| state.reads()).sum()
    }

    /// Starts exporting a snapshot from its beginning. `None` if the mark is not retained.
    pub fn begin_export(&mut self, shard: ShardId, id: MarkId, plan: ExportPlan) -> Option<ExportContents> {
        let kept = find(&mut self.kept, shard, id)?;
        let contents = match &kept.source {
            Source::Memory(state) => state.contents(),
            Source::File(file) => (file.plan == plan).then(|| file.contents.clone())?,
        };
        kept.reading = Some(Reading { plan, stream: None });
        Some(contents)
    }

    /// `None` if no export is reading that snapshot.
    pub fn next_piece(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<NextPiece> {
        let kept = find(&mut self.kept, shard, id)?;
        kept.since = now;
        let Reading { plan, stream } = kept.reading.as_mut()?;
        if kept.is_releasing {
            return Some(NextPiece::Pending);
        }
        let stream = stream.get_or_insert_with(|| match &kept.source {
            Source::Memory(state) => ExportStream::of_state(Arc::clone(state), *plan),
            Source::File(file) => ExportStream::of_file(Arc::clone(file), 0),
        });
        Some(stream.next_piece())
    }

    /// Has the snapshots of exports written to files, if the node needs their memory.
    pub fn spill_exports(&mut self, copies: &FrozenCopies, place: impl Fn() -> SpillPlace) {
        for kept in self.kept.iter_mut().filter(|kept| !kept.has_tried_spill) {
            let (Source::Memory(state), Some(reading)) = (&kept.source, &kept.reading) else { continue };
            let Some(running) = copies.begin_spill_if_wanted() else { return };
            self.spills.waiting.push_back(Work::Spill {
                shard: kept.shard,
                id: kept.id,
                state: Arc::clone(state),
                plan: reading.plan,
                place: place(),
                running,
            });
            kept.has_tried_spill = true;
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
        match find(&mut self.kept, shard, id).and_then(|kept| kept.state().cloned()) {
            Some(state) => self.others.waiting.push_back(Work::List { state, slot, from, to }),
            None => to.reply(&ControlReply::Error("the snapshot for this mark has been discarded".to_owned())),
        }
    }

    /// Releases a mark's snapshot. Returns whether there was one.
    pub fn let_go(&mut self, shard: ShardId, id: MarkId) -> bool {
        let found = self.kept.iter().position(|kept| (kept.shard, kept.id) == (shard, id));
        found.map(|position| self.free(position)).is_some()
    }

    /// Releases snapshots that have been unused for too long. For those in the memory of a critical node, that is much sooner.
    pub fn let_go_of_old(&mut self, is_critical: bool, now: Moment) {
        let is_old = |kept: &Kept| {
            let idle_max = if is_critical && kept.state().is_some() { FrozenCopies::IDLE_MAX } else { KEPT };
            now.since(kept.since) > idle_max
        };
        while let Some(old) = self.kept.iter().position(is_old) {
            self.free(old);
        }
    }

    fn free(&mut self, position: usize) {
        let kept = self.kept.remove(position);
        self.spills
            .waiting
            .retain(|work| !matches!(work, Work::Spill { shard, id, .. } if (*shard, *id) == (kept.shard, kept.id)));
        if let Some(state) = kept.state() {
            state.cancel_reads();
        }
        self.others.waiting.push_back(Work::Free(kept.source));
    }

    fn done(&mut self, done: Done) {
        match done {
            Done::Digested { shard, id, json } => {
                if let Some(kept) = find(&mut self.kept, shard, id) {
                    kept.json = Some(Some(json));
                }
            }
            Done::Released { shard, id, state } => {
                let mut source = Source::Memory(state);
                if let Some(kept) = find(&mut self.kept, shard, id) {
                    std::mem::swap(&mut kept.source, &mut source);
                    kept.is_releasing = false;
                }
                self.others.waiting.push_back(Work::Free(source));
            }
            Done::Spilled { shard, id, file, .. } => {
                let mut source = Source::File(Arc::clone(&file));
                if let Some(kept) = find(&mut self.kept, shard, id)
                    && let Some(reading) = kept.reading.as_mut().filter(|reading| reading.plan == file.plan)
                {
                    reading.stream = reading.stream.take().map(|stream| ExportStream::of_file(file, stream.offset()));
                    std::mem::swap(&mut kept.source, &mut source);
                }
                self.others.waiting.push_back(Work::Free(source));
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
            Self::Spill { shard, id, state, plan, place, running } => {
                tracing::info!(%shard, "memory is scarce: writing the copy of an export to a temporary file");
                match SpilledExport::write(&state, plan, place) {
                    Ok(file) => Done::Spilled { shard, id, file: Arc::new(file), _running: running },
                    Err(error) => {
                        tracing::warn!(%shard, "an export's copy stays in memory, because it cannot be written to disk: {error}");
                        Done::Nothing
                    }
                }
            }
            Self::Free(source) => {
                drop(source);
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
    start_worker(marks, |marks| &mut marks.spills);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{Entry, Keyspace};
    use crate::protocol::internal::export::{ExportDialect, LoadedModules};
    use crate::protocol::resp::request::request_of;
    use crate::storage::Disk;
    use crate::topology::{Epoch, LogTime, Selection};

    const SHARD: ShardId = ShardId(1);
    const ID: MarkId = MarkId(7);

    /// Marks with a snapshot of 3 MB, and the plan for exporting it.
    fn marked() -> (Marks, ExportPlan) {
        let mut keyspace = Keyspace::new(1);
        Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
        for number in 0..30_u8 {
            let request = &request_of(&[b"SET", &[number], &vec![number; 100_000]]);
            let (time, selection) = (LogTime(1), Selection::DEFAULT);
            let entry = Entry::Write { time, seed: 1, resp3: false, identity: None, seen: 0, selection, request };
            keyspace.apply(&entry, &mut Vec::new()).unwrap();
        }
        let mut marks = Marks::default();
        marks.keep(SHARD, Marked { id: ID, index: LogIndex(30), state: keyspace.freeze() }, Moment::default());
        let modules = LoadedModules::default();
        (
            marks,
            ExportPlan {
                dialect: ExportDialect::Plain,
                modules,
                spread: Default::default(),
                functions_only: false,
                is_probe: false,
                databases: None,
            },
        )
    }

    /// Reads so many pieces, or up to the end.
    fn read(marks: &mut Marks, pieces: usize) -> Vec<u8> {
        let next = || loop {
            match marks.next_piece(SHARD, ID, Moment::default()).unwrap() {
                NextPiece::Pending => thread::yield_now(),
                NextPiece::Bytes(bytes) => return Some(bytes),
                NextPiece::End(_) => return None,
                NextPiece::Unreadable => panic!("the export has failed"),
            }
        };
        std::iter::from_fn(next).take(pieces).flatten().collect()
    }

    #[test]
    fn an_export_continues_from_a_file_once_memory_is_scarce_unless_the_disk_is_full() {
        for (kept_bytes, is_spilled) in [(0, true), (u64::MAX, false)] {
            let (mut marks, plan) = marked();
            let contents = marks.begin_export(SHARD, ID, plan);
            let whole = read(&mut marks, usize::MAX);
            marks.begin_export(SHARD, ID, plan);
            let start = read(&mut marks, 3);

            let dir = tempfile::tempdir().unwrap();
            let place = || SpillPlace { disk: Disk::system(), dir: dir.path().to_owned(), kept_bytes };
            let copies = FrozenCopies::default();
            marks.spill_exports(&copies, place);
            assert!(marks.spills.waiting.is_empty(), "memory is ample");
            copies.set_spills_wanted(true);
            marks.spill_exports(&copies, place);
            assert_eq!(copies.running_spills(), 1);
            let done = marks.spills.next().unwrap().run();
            marks.done(done);
            assert_eq!((marks.kept[0].state().is_none(), copies.running_spills()), (is_spilled, 0));

            assert!([start, read(&mut marks, usize::MAX)].concat() == whole);
            assert_eq!(marks.begin_export(SHARD, ID, plan), contents);
            assert!(read(&mut marks, usize::MAX) == whole, "it can be read again");
        }
    }
}
