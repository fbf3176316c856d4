//! The state of a request on its way to a shard: its kind, its position in its queue, its write ID and its retry history.

use bytes::Bytes;

use super::Request;
use super::all_keys::AllKeys;
use super::read_order::Logging;
use super::write_ids::WriteIds;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Flag, Merge, resolve};
use crate::protocol::internal::frame::{ReadLevel, RefusalReason};
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::{Named, ReadKind, RequestKind, TxnKind, WriteKind};
use crate::protocol::internal::split::{next_part, put_ordinal};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::proxy::clients::{Answer, RequestKey, Session};
use crate::proxy::process::{NodeIndex, ShardIndex};
use crate::topology::{LogIndex, LogTime, SessionId, Slot, WriteId};

/// A multi-key read larger than this counts as slow, even if each lookup is fast.
const LIGHT_BYTES_MAX: usize = 64 * 1024;

/// The kind of a request, without a write ID. A write may get its ID only at dispatch, when this becomes a [`RequestKind`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PendingKind {
    #[default]
    Command,
    /// A command over all keys. Its body starts with the slots to cover.
    AllKeys,
    /// A [split command](crate::protocol::internal::split).
    Split(SplitParts),
    /// A [transaction](crate::protocol::internal::transaction).
    Transaction,
    /// A cross-shard command or transaction. It is routed only by the slot that holds its record.
    CrossShard {
        /// Whether it is a transaction rather than a single command.
        is_transaction: bool,
    },
    /// A long poll: a read that waits for a limited time while it finds nothing.
    Listen,
    /// A [request about a lull](crate::protocol::internal::lull).
    Lull,
    Block,
    /// Cancels the blocking command that has the same write ID.
    Cancel {
        /// The slot of the blocking command.
        slot: Slot,
        /// Why the wait ends.
        how: CancelHow,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitParts {
    pub merge: Merge,
    pub count: u32,
    /// Whether the request was split again after it got its write IDs, so that the part numbers have gaps.
    pub is_resplit: bool,
}

impl PendingKind {
    /// Whether it starts or cancels a blocked client's wait, and so uses the write ID of that wait.
    pub const fn is_blocking(self) -> bool {
        matches!(self, Self::Block | Self::Cancel { .. })
    }

    /// How many of the worker's write IDs it needs if it writes.
    pub const fn names(self) -> usize {
        match self {
            Self::Command | Self::AllKeys | Self::Transaction | Self::CrossShard { .. } => 1,
            Self::Split(parts) => parts.count as usize,
            Self::Block | Self::Cancel { .. } | Self::Listen | Self::Lull => 0,
        }
    }
}

/// How a read was sent, and its retry history.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadState {
    /// Whether it was dispatched behind unanswered writes.
    pub after_writes: bool,
    /// Whether it was dispatched behind a request that [may have no effect](super::straying).
    pub behind_chain: bool,
    /// Whether it was dispatched as a `strong` read.
    pub strong: bool,
    /// Whether it goes through the log.
    pub logging: Logging,
    /// How many nodes stopped responding while they had this read. Counted only for reads that may have been the cause.
    pub nodes_lost: u8,
    /// For a checked read, its shard when it was accepted, and the highest index that was then known for that shard.
    pub since: Option<(ShardIndex, LogIndex)>,
}

#[derive(Debug)]
pub struct RaftRequest {
    pub next_in_queue: RequestKey,
    pub previous_in_queue: RequestKey,
    /// Whether its keys span more than one slot.
    pub is_multi_slot: bool,
    /// The node that it was dispatched to.
    pub node: NodeIndex,
    /// The routing table's change count at dispatch.
    pub sent_at: u64,
    /// The position of its frame in that node's output stream.
    pub position: u64,
    pub kind: PendingKind,
    /// Whether it only serves to locate its slot, so that its reply is discarded.
    pub probe: bool,
    /// State that applies only to reads.
    pub read: ReadState,
    /// Whether all other requests of its client wait for its reply.
    pub holds: bool,
    /// Whether it must go to the leader, for example because a follower refused it.
    pub leader_only: bool,
    /// Whether its client gets invalidations for the keys that it reads.
    pub is_tracked: bool,
    /// Its write ID, once assigned. Retries reuse it.
    pub identity: Option<Identity>,
    /// How many times it was dispatched under this write ID.
    pub attempts: u8,
    /// Whether an earlier attempt has an unknown outcome, so that it may have taken effect.
    pub outcome_unknown: bool,
    /// Whether an attempt was [guarded](super::straying) by an earlier write, so that its shard may have skipped it.
    pub is_guarded: bool,
    /// The reason for the last refusal.
    pub refused: Option<RefusalReason>,
    /// Whether it has followed its slot to another shard.
    pub has_moved: bool,
    /// For a cross-shard request, a participant that was [down](super::outages) when it arrived.
    pub down_participant: Option<ShardIndex>,
    /// For a command over all keys, the slots that remain to be covered.
    pub all_keys: Option<Box<AllKeys>>,
}

impl Default for RaftRequest {
    fn default() -> Self {
        Self {
            next_in_queue: RequestKey::NONE,
            previous_in_queue: RequestKey::NONE,
            is_multi_slot: false,
            node: NodeIndex(0),
            sent_at: 0,
            position: 0,
            kind: PendingKind::Command,
            probe: false,
            read: ReadState::default(),
            holds: false,
            leader_only: false,
            is_tracked: false,
            identity: None,
            attempts: 0,
            outcome_unknown: false,
            is_guarded: false,
            refused: None,
            has_moved: false,
            down_participant: None,
            all_keys: None,
        }
    }
}

impl Request {
    /// Returns the write ID for a dispatch, and assigns one if needed. The first dispatch also sets the first-sent time, in log time.
    #[inline]
    pub fn name(
        &mut self,
        session: SessionId,
        names: &mut WriteIds,
        log_time: LogTime,
        after: Option<u64>,
    ) -> Option<Named> {
        if !self.write {
            return None;
        }
        let it = &mut self.backend;
        let identity = match &mut it.identity {
            Some(identity) => identity,
            None => {
                let id = WriteId { session, sequence: names.take(it.kind.names()) };
                it.attempts = 0;
                it.identity.insert(Identity { id, low: 0, born: LogTime(0) })
            }
        };
        if !it.kind.is_blocking() {
            identity.low = names.low();
        }
        if it.attempts == 0 {
            identity.born = log_time;
        }
        it.attempts = it.attempts.saturating_add(1);
        Some(Named { identity: *identity, retried: it.outcome_unknown, after })
    }

    /// For a checked read, the index after which a change flags it. It means nothing to another shard, or once the read has
    /// fallen back to a weaker level. The reply then counts as flagged.
    #[inline]
    pub fn since(&self) -> Option<LogIndex> {
        let (shard, since) = self.backend.read.since.filter(|_| self.level == ReadLevel::Strong)?;
        (shard == self.shard || planted::is(Bug::MovedReadTrusted)).then_some(since)
    }

    /// The kind that is sent to the node. `named` is the write ID, which every write has.
    #[inline]
    pub fn kind(&self, named: Option<Named>) -> RequestKind {
        let it = &self.backend;
        let Some(named) = named else {
            let covers = match it.kind {
                PendingKind::Listen => return RequestKind::Listen,
                PendingKind::Lull => return RequestKind::Lull,
                kind => kind == PendingKind::AllKeys,
            };
            let is_checked = self.since().is_some();
            return RequestKind::Read(ReadKind { after_writes: it.read.after_writes, covers, is_checked });
        };
        RequestKind::Write(match it.kind {
            PendingKind::CrossShard { is_transaction } => {
                return RequestKind::CrossShard(TxnKind { named, is_transaction });
            }
            PendingKind::Command | PendingKind::Listen | PendingKind::Lull => WriteKind::Command(Some(named)),
            PendingKind::AllKeys => WriteKind::Cover(Some(named)),
            PendingKind::Split(_) => WriteKind::Split(named),
            PendingKind::Transaction => WriteKind::Transaction(Some(named)),
            PendingKind::Block => WriteKind::Block(named),
            PendingKind::Cancel { slot, how } => WriteKind::Cancel { named, slot, how },
        })
    }

    /// Renumbers the parts from zero, for a new write ID. Returns their old numbers.
    pub fn renumber(&mut self) -> Vec<u32> {
        let (mut rest, mut spans, mut ordinals, mut body) = (self.body(), Vec::new(), Vec::new(), Vec::new());
        while let Some(part) = next_part(&mut rest, &mut spans) {
            put_ordinal(&mut body, ordinals.len() as u32);
            body.extend_from_slice(part.request);
            ordinals.push(part.ordinal);
        }
        if let PendingKind::Split(parts) = &mut self.backend.kind {
            parts.is_resplit = false;
        }
        if self.large.is_some() {
            self.large = Some(Bytes::from(body));
        } else {
            self.bytes = body;
        }
        ordinals
    }

    /// Fills `slots` with the request's slots, starting with the one that holds its record. There may be duplicates.
    ///
    /// Nearly all requests have a single slot, which is cached. The others are parsed again, which happens only when slots move.
    pub fn find_slots(&self, spans: &mut Vec<Span>, slots: &mut Vec<Slot>) {
        slots.clear();
        if !self.backend.is_multi_slot {
            return slots.extend(self.slot);
        }
        self.parsed_body().put_slots(self.selection, spans, slots);
    }

    /// The body, tagged with its format.
    pub fn parsed_body(&self) -> RequestBody<'_> {
        match self.backend.kind {
            PendingKind::AllKeys => RequestBody::Cover(self.body()),
            PendingKind::Split(_) => RequestBody::Split(self.body()),
            _ if self.is_transaction() => RequestBody::Transaction(self.body()),
            _ => RequestBody::Command(self.body()),
        }
    }

    pub const fn is_transaction(&self) -> bool {
        matches!(self.backend.kind, PendingKind::Transaction | PendingKind::CrossShard { is_transaction: true })
    }

    /// Turns it into a cross-shard request that its shard coordinates. It must not have a write ID.
    pub const fn make_cross_shard(&mut self) {
        let is_transaction = matches!(self.answer, Answer::Exec(_) | Answer::Batch(_));
        (self.write, self.backend.is_multi_slot, self.backend.kind) =
            (true, false, PendingKind::CrossShard { is_transaction });
    }

    /// Whether it causes no work on its node. A blocked client may wait there for days, and its request can be sent again.
    pub const fn is_idle(&self) -> bool {
        matches!(self.backend.kind, PendingKind::Block | PendingKind::Listen)
    }

    /// Whether it is a read that could keep a node busy long enough to look dead.
    pub fn may_take_long(&self) -> bool {
        if self.write || self.is_idle() {
            return false;
        }
        if self.backend.kind == PendingKind::AllKeys || self.body().len() > LIGHT_BYTES_MAX {
            return true;
        }
        let mut spans = Vec::new();
        let is_fast = |args| resolve(args).is_ok_and(|spec| spec.flags.has(Flag::Fast));
        parse_array(self.body(), &mut spans).is_ok() && !is_fast(Args::new(self.body(), &spans))
    }

    /// Whether it was dispatched as a request that only a leader can answer.
    pub const fn needs_leader(&self) -> bool {
        self.write || self.backend.read.after_writes || self.backend.leader_only
    }

    /// The read level with which it goes to its node.
    #[inline]
    pub const fn sent_level(&self) -> ReadLevel {
        if self.backend.read.strong { ReadLevel::Strong } else { self.level }
    }
}

/// Marks a request as tracked before it is sent, if its client tracks it.
#[cold]
pub fn mark_tracked(request: &mut Request, session: &Session) {
    // A queued `CLIENT CACHING` runs after the reads that it applies to. Tracking too many keys is harmless.
    let is_caching = |spec: &CommandSpec, _: Args<'_>| spec.name == "client|caching";
    let may_cache = matches!(&request.answer, Answer::Exec(plan) if plan.any_local(is_caching));
    if session.tracking().is_some_and(|it| it.tracks_next() || may_cache) {
        request.backend.is_tracked = true;
        request.backend.leader_only = true;
        request.require_level(ReadLevel::Strong);
    }
}
