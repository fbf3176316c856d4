//! What is kept of a request on its way to a shard: what it is, its place in its queue, its name, what became of it so far.

use bytes::Bytes;

use super::Request;
use super::covering::Cover;
use super::read_order::Logging;
use super::write_ids::WriteIds;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::protocol::command::{Flag, Merge, resolve};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::{Named, ReadKind, RequestKind, TxnKind, WriteKind};
use crate::protocol::internal::split::{next_part, put_ordinal};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::{LogTime, SessionId, Slot, WriteId};

/// A longer read of many keys takes its time, though each of them is found at once.
const LIGHT_BYTES_MAX: usize = 64 * 1024;

/// What a request is, apart from its name. A write may get that only when it is handed over; then its node is sent a [`RequestKind`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PendingKind {
    /// One command that reads or writes.
    #[default]
    Command,
    /// A command over all keys: its bytes begin with the slots that they are about.
    Cover,
    /// A [split command](crate::protocol::internal::split).
    Split(SplitParts),
    /// A [transaction](crate::protocol::internal::transaction).
    Transaction,
    /// A command or a transaction over keys of any shards. It follows the slot of its record alone.
    CrossShard {
        /// Which of the two.
        is_transaction: bool,
    },
    /// A read that waits for a while as long as it finds nothing.
    Listen,
    /// A blocking command.
    Block,
    /// The end of the wait that has the same name.
    Cancel {
        /// The slot of the request that waits.
        slot: Slot,
        /// Why it waits no longer.
        how: CancelHow,
    },
}

/// The parts of a split command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitParts {
    /// How the replies to them become one.
    pub merge: Merge,
    /// How many there are.
    pub count: u32,
    /// Whether those are not all that the name was taken for, so that there are gaps between their numbers.
    pub recut: bool,
}

impl PendingKind {
    /// Whether it begins or ends the wait of a blocked client, and has the name of that.
    pub const fn is_blocking(self) -> bool {
        matches!(self, Self::Block | Self::Cancel { .. })
    }

    /// How many of the worker's names it takes, if it writes.
    pub const fn names(self) -> usize {
        match self {
            Self::Command | Self::Cover | Self::Transaction | Self::CrossShard { .. } => 1,
            Self::Split(parts) => parts.count as usize,
            Self::Block | Self::Cancel { .. } | Self::Listen => 0,
        }
    }
}

/// How a read is sent, and what has become of it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadState {
    /// Whether it was handed over as one that follows unanswered writes.
    pub after_writes: bool,
    /// Whether it was handed over as a `strong` one.
    pub strong: bool,
    /// Whether it goes through the log.
    pub logging: Logging,
    /// How many nodes fell silent that had it, if it may have been the reason.
    pub nodes_lost: u8,
}

/// A request as nodes see it.
#[derive(Debug)]
pub struct RaftRequest {
    /// The next in its queue.
    pub next_in_queue: RequestKey,
    /// The one before it in its queue.
    pub previous_in_queue: RequestKey,
    /// Whether it has keys of more than one slot.
    pub many: bool,
    /// The node that it was handed to.
    pub node: NodeIndex,
    /// How many changes of the routing table there were then.
    pub handed_at: u64,
    /// Where its frame begins in that node's output.
    pub position: u64,
    /// What it is.
    pub kind: PendingKind,
    /// Whether nobody wants its reply: it finds out where its slot is.
    pub probe: bool,
    /// What is known of it as a read.
    pub read: ReadState,
    /// Whether its deadline was extended since a node last reported it as passed.
    pub is_extended: bool,
    /// Whether all else of its client waits for its answer.
    pub holds: bool,
    /// Whether a follower refused it, so that only the leader is asked from now on.
    pub leader_only: bool,
    /// Whether its client is to hear when the keys change that it reads.
    pub is_tracked: bool,
    /// Its name for ever, where it has one: it may be sent again.
    pub identity: Option<Identity>,
    /// How often it was handed over under its name.
    pub hands: u8,
    /// Whether it was sent and nobody said what became of it: it may have taken effect.
    pub maybe_taken: bool,
    /// The last refusal.
    pub refused: Option<RefusalReason>,
    /// Whether it has followed its slot to another shard.
    pub has_moved: bool,
    /// Which slots are left, of a command over all keys.
    pub cover: Option<Box<Cover>>,
}

impl Default for RaftRequest {
    fn default() -> Self {
        Self {
            next_in_queue: RequestKey::NONE,
            previous_in_queue: RequestKey::NONE,
            many: false,
            node: NodeIndex(0),
            handed_at: 0,
            position: 0,
            kind: PendingKind::Command,
            probe: false,
            read: ReadState::default(),
            is_extended: false,
            holds: false,
            leader_only: false,
            is_tracked: false,
            identity: None,
            hands: 0,
            maybe_taken: false,
            refused: None,
            has_moved: false,
            cover: None,
        }
    }
}

impl Request {
    /// The name of a write that is handed over. If it has none it gets one; when it was born, in log time, is known only then.
    #[inline]
    pub fn name(&mut self, session: SessionId, names: &mut WriteIds, log_time: LogTime) -> Option<Named> {
        if !self.write {
            return None;
        }
        let it = &mut self.backend;
        let identity = match &mut it.identity {
            Some(identity) => identity,
            None => {
                let id = WriteId { session, sequence: names.take(it.kind.names()) };
                it.hands = 0;
                it.identity.insert(Identity { id, low: 0, born: LogTime(0) })
            }
        };
        if !it.kind.is_blocking() {
            identity.low = names.low();
        }
        if it.hands == 0 {
            identity.born = log_time;
        }
        it.hands = it.hands.saturating_add(1);
        Some(Named { identity: *identity, retried: it.maybe_taken })
    }

    /// What its node sees it as, under the name that it is handed over with: each write has one.
    #[inline]
    pub const fn kind(&self, named: Option<Named>) -> RequestKind {
        let it = &self.backend;
        let Some(named) = named else {
            if matches!(it.kind, PendingKind::Listen) {
                return RequestKind::Listen;
            }
            let covers = matches!(it.kind, PendingKind::Cover);
            return RequestKind::Read(ReadKind { after_writes: it.read.after_writes, covers });
        };
        RequestKind::Write(match it.kind {
            PendingKind::CrossShard { is_transaction } => {
                return RequestKind::CrossShard(TxnKind { named, is_transaction });
            }
            PendingKind::Command | PendingKind::Listen => WriteKind::Command(Some(named)),
            PendingKind::Cover => WriteKind::Cover(Some(named)),
            PendingKind::Split(_) => WriteKind::Split(named),
            PendingKind::Transaction => WriteKind::Transaction(Some(named)),
            PendingKind::Block => WriteKind::Block(named),
            PendingKind::Cancel { slot, how } => WriteKind::Cancel { named, slot, how },
        })
    }

    /// Numbers the parts from zero on, for another name; their numbers of before.
    pub fn renumber(&mut self) -> Vec<u32> {
        let (mut rest, mut spans, mut ordinals, mut body) = (self.body(), Vec::new(), Vec::new(), Vec::new());
        while let Some(part) = next_part(&mut rest, &mut spans) {
            put_ordinal(&mut body, ordinals.len() as u32);
            body.extend_from_slice(part.request);
            ordinals.push(part.ordinal);
        }
        if let PendingKind::Split(parts) = &mut self.backend.kind {
            parts.recut = false;
        }
        if self.large.is_some() {
            self.large = Some(Bytes::from(body));
        } else {
            self.bytes = body;
        }
        ordinals
    }

    /// Replaces `slots` by those that it is about, first the one that its record belongs to. One may be there several times.
    ///
    /// Where there is one, as nearly always, it is known. The others are read again when slots move, and only then.
    pub fn find_slots(&self, spans: &mut Vec<Span>, slots: &mut Vec<Slot>) {
        slots.clear();
        if !self.backend.many {
            return slots.extend(self.slot);
        }
        self.parsed_body().put_slots(self.selection, spans, slots);
    }

    /// Its bytes as what they are.
    pub fn parsed_body(&self) -> RequestBody<'_> {
        match self.backend.kind {
            PendingKind::Cover => RequestBody::Cover(self.body()),
            PendingKind::Split(_) => RequestBody::Split(self.body()),
            _ if self.is_transaction() => RequestBody::Transaction(self.body()),
            _ => RequestBody::Command(self.body()),
        }
    }

    /// Whether its bytes are a transaction.
    pub const fn is_transaction(&self) -> bool {
        matches!(self.backend.kind, PendingKind::Transaction | PendingKind::CrossShard { is_transaction: true })
    }

    /// Makes it one that its shard coordinates. It has no name.
    pub const fn make_cross_shard(&mut self) {
        let is_transaction = matches!(self.answer, Answer::Exec(_));
        (self.write, self.backend.many, self.backend.kind) = (true, false, PendingKind::CrossShard { is_transaction });
    }

    /// Whether its node has no work with it: a blocked client may wait there for days, and is asked for again.
    pub const fn is_idle(&self) -> bool {
        matches!(self.backend.kind, PendingKind::Block | PendingKind::Listen)
    }

    /// Whether it is a read that can keep a node busy for so long that it is taken for dead.
    pub fn may_take_long(&self) -> bool {
        if self.write || self.is_idle() {
            return false;
        }
        if self.backend.kind == PendingKind::Cover || self.body().len() > LIGHT_BYTES_MAX {
            return true;
        }
        let mut spans = Vec::new();
        let is_fast = |args| resolve(args).is_ok_and(|spec| spec.flags.has(Flag::Fast));
        parse_array(self.body(), &mut spans).is_ok() && !is_fast(Args::new(self.body(), &spans))
    }

    /// Whether it was handed over as one that only a leader answers.
    pub const fn needs_leader(&self) -> bool {
        self.write || self.backend.read.after_writes || self.backend.leader_only
    }
}
