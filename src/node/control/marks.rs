//! States at marks (`pontoon verify`, exports): kept for as long as an operator reads them, and read by a thread that nobody waits
//! for.
//!
//! A replica that applies a mark freezes its state, which is cheap; everything that reads keys, and the freeing of a frozen
//! state, is done one piece of work after the other on another thread. A frozen state makes writes copy what they change,
//! so it is let go of when the operator is done, or has not come back for `KEPT`.
//!
//! Invariant: at most `KEPT_PER_SHARD_MAX` states are kept of a shard; the one that was not asked for longest goes first.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::spawn_local;

use crate::keyspace::Frozen;
use crate::keyspace::rdb::RdbCursor;
use crate::net::Moment;
use crate::net::scheduling::yield_to_others;
use crate::node::answers::{Answers, Ticket};
use crate::node::machine::Marked;
use crate::node::server::{Node, SharedNode};
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::export::{ExportContents, ExportCounts, ExportPlan};
use crate::protocol::reports::verification::{MarkDigests, MarkId};
use crate::topology::{LogIndex, ShardId, Slot};

/// How long a state is kept at most.
const KEPT: Duration = Duration::from_secs(60);
/// How many states of one shard are kept.
const KEPT_PER_SHARD_MAX: usize = 6;
/// Keys in one answer to a question for the keys of a slot.
const LISTED_KEYS_MAX: usize = 10_000;
/// The bytes of one piece of an export. The node's thread copies them.
const PIECE_BYTES: usize = 256 * 1024;

#[derive(Debug)]
struct Kept {
    shard: ShardId,
    id: MarkId,
    index: LogIndex,
    since: Moment,
    state: Arc<Frozen>,
    /// Whether somebody has asked for the digests, and the answer once they are known.
    json: Option<Option<Arc<[u8]>>>,
    reading: Reading,
}

/// How far an export has read a state.
#[derive(Debug, Default)]
enum Reading {
    #[default]
    Nothing,
    Begun(ExportPlan),
    /// The next piece is being made.
    Working,
    /// It is made; if it is empty, that was all.
    Ready(Box<RdbCursor>, Vec<u8>),
}

/// What there is for an export.
#[derive(Debug)]
pub enum NextPiece {
    /// Nothing yet.
    Pending,
    /// Bytes of the file.
    Bytes(Vec<u8>),
    /// Nothing more.
    End(ExportCounts),
}

enum Work {
    Digest { shard: ShardId, id: MarkId, index: LogIndex, state: Arc<Frozen> },
    List { state: Arc<Frozen>, slot: Slot, from: u64, ticket: Ticket },
    Export { shard: ShardId, id: MarkId, state: Arc<Frozen>, cursor: Box<RdbCursor> },
    Free(Box<Kept>),
}

enum Done {
    Digested { shard: ShardId, id: MarkId, json: Arc<[u8]> },
    Listed { ticket: Ticket, json: Vec<u8> },
    Exported { shard: ShardId, id: MarkId, cursor: Box<RdbCursor>, piece: Vec<u8> },
    Freed,
}

/// The states at marks of one node.
#[derive(Default)]
pub struct Marks {
    kept: Vec<Kept>,
    work: VecDeque<Work>,
    working: bool,
}

impl Marks {
    /// Takes the state of a replica at a mark, to be read.
    pub fn keep(&mut self, shard: ShardId, marked: Marked, now: Moment) {
        let Marked { id, index, state } = marked;
        let (state, reading) = (Arc::new(state), Reading::Nothing);
        self.kept.push(Kept { shard, id, index, since: now, state, json: None, reading });
        let of_shard = || self.kept.iter().enumerate().filter(|(_, kept)| kept.shard == shard);
        if of_shard().count() > KEPT_PER_SHARD_MAX
            && let Some((oldest, _)) = of_shard().min_by_key(|(_, kept)| kept.since)
        {
            self.free(oldest);
        }
    }

    /// The answer that carries the digests. `None`: nothing is kept of this mark; `Some(None)`: they are being made.
    pub fn digests(&mut self, shard: ShardId, id: MarkId) -> Option<Option<Arc<[u8]>>> {
        let kept = find(&mut self.kept, shard, id)?;
        let json = kept.json.get_or_insert_with(|| {
            self.work.push_back(Work::Digest { shard, id, index: kept.index, state: Arc::clone(&kept.state) });
            None
        });
        Some(json.clone())
    }

    /// Lets an export read a state from its beginning. `None`: nothing is kept of this mark, or it is being read.
    pub fn begin_export(&mut self, shard: ShardId, id: MarkId, plan: ExportPlan) -> Option<ExportContents> {
        let kept = find(&mut self.kept, shard, id).filter(|kept| !matches!(kept.reading, Reading::Working))?;
        kept.reading = Reading::Begun(plan);
        Some(kept.state.contents())
    }

    /// Hands a piece out, and has the next one made meanwhile. `None`: no export reads such a state.
    pub fn next_piece(&mut self, shard: ShardId, id: MarkId, now: Moment) -> Option<NextPiece> {
        let kept = find(&mut self.kept, shard, id)?;
        kept.since = now;
        let (cursor, next) = match std::mem::take(&mut kept.reading) {
            Reading::Nothing => return None,
            Reading::Ready(cursor, piece) if piece.is_empty() => return Some(NextPiece::End(cursor.counts())),
            Reading::Ready(cursor, piece) => (Some(cursor), NextPiece::Bytes(piece)),
            Reading::Begun(plan) => (Some(Box::new(RdbCursor::new(&kept.state, plan))), NextPiece::Pending),
            Reading::Working => (None, NextPiece::Pending),
        };
        kept.reading = Reading::Working;
        self.work.extend(cursor.map(|cursor| Work::Export { shard, id, state: Arc::clone(&kept.state), cursor }));
        Some(next)
    }

    /// Of the states at a mark keeps those of these shards, from now on.
    pub fn keep_only(&mut self, id: MarkId, shards: &[ShardId], now: Moment) {
        while let Some(other) = self.kept.iter().position(|kept| kept.id == id && !shards.contains(&kept.shard)) {
            self.free(other);
        }
        self.kept.iter_mut().filter(|kept| kept.id == id).for_each(|kept| kept.since = now);
    }

    /// Answers `ticket` with the keys of a slot. `false`: nothing is kept of this mark, and nobody will answer.
    pub fn list(&mut self, shard: ShardId, id: MarkId, slot: Slot, from: u64, ticket: Ticket) -> bool {
        let Some(state) = find(&mut self.kept, shard, id).map(|kept| Arc::clone(&kept.state)) else { return false };
        self.work.push_back(Work::List { state, slot, from, ticket });
        true
    }

    /// Lets go of what is kept of a mark. Returns whether there was anything.
    pub fn let_go(&mut self, shard: ShardId, id: MarkId) -> bool {
        let found = self.kept.iter().position(|kept| (kept.shard, kept.id) == (shard, id));
        found.map(|position| self.free(position)).is_some()
    }

    /// Lets go of what nobody came back for.
    pub fn let_go_of_old(&mut self, now: Moment) {
        while let Some(old) = self.kept.iter().position(|kept| now.since(kept.since) > KEPT) {
            self.free(old);
        }
    }

    fn free(&mut self, position: usize) {
        let kept = self.kept.remove(position);
        self.work.push_back(Work::Free(Box::new(kept)));
    }

    /// The next piece of work; none: the worker ends.
    fn next(&mut self) -> Option<Work> {
        let work = self.work.pop_front();
        self.working = work.is_some();
        work
    }

    fn done(&mut self, done: Done, answers: &mut dyn Answers) {
        match done {
            Done::Digested { shard, id, json } => {
                if let Some(kept) = find(&mut self.kept, shard, id) {
                    kept.json = Some(Some(json));
                }
            }
            Done::Exported { shard, id, cursor, piece } => {
                if let Some(kept) = find(&mut self.kept, shard, id) {
                    kept.reading = Reading::Ready(cursor, piece);
                }
            }
            Done::Listed { ticket, json } => answers.reply(ticket, LogIndex(0), &json),
            Done::Freed => {}
        }
    }
}

fn find(kept: &mut [Kept], shard: ShardId, id: MarkId) -> Option<&mut Kept> {
    kept.iter_mut().find(|kept| (kept.shard, kept.id) == (shard, id))
}

impl Work {
    /// On another thread.
    fn run(self) -> Done {
        let json = |reply: &ControlReply| serde_json::to_vec(reply).expect("an answer is plain data");
        match self {
            Self::Digest { shard, id, index, state } => {
                let digests = MarkDigests::Ready(Box::new(state.digest(index)));
                Done::Digested { shard, id, json: json(&ControlReply::Digests(digests)).into() }
            }
            Self::List { state, slot, from, ticket } => {
                let keys = state.slot_keys(slot, from, LISTED_KEYS_MAX);
                Done::Listed { ticket, json: json(&ControlReply::SlotKeys(keys)) }
            }
            Self::Export { shard, id, state, mut cursor } => {
                let piece = cursor.piece(&state, PIECE_BYTES);
                Done::Exported { shard, id, cursor, piece }
            }
            Self::Free(kept) => {
                drop(kept);
                Done::Freed
            }
        }
    }
}

/// Sees that the work is done, if there is any.
pub fn work(node: &mut Node, shared: &SharedNode) {
    if std::mem::replace(&mut node.marks.working, true) {
        return;
    }
    let Some(mut work) = node.marks.next() else { return };
    let shared = Rc::clone(shared);
    spawn_local(async move {
        loop {
            let done = on_a_thread(work).await;
            let node = &mut *shared.borrow_mut();
            match done {
                Some(done) => node.marks.done(done, &mut node.connections),
                None => tracing::error!("a marked state was not read: its thread did not start, or ended"),
            }
            node.wake.notify_one();
            match node.marks.next() {
                Some(next) => work = next,
                None => return,
            }
        }
    });
}

/// A thread of its own, so that it can stand back: where processors are few, reading a state must not hold up the node.
async fn on_a_thread(work: Work) -> Option<Done> {
    let (sender, done) = oneshot::channel();
    let run = move || {
        yield_to_others();
        // Nobody waits any more when the node is ending.
        drop(sender.send(work.run()));
    };
    thread::Builder::new().name("marks".to_owned()).spawn(run).ok()?;
    done.await.ok()
}
