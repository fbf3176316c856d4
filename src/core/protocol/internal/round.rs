//! Rounds: how a proxy's worker has several shards execute its clients' commands in order, and atomically (docs/internals/rounds.md).
//!
//! The worker sends each shard a [`Stage`] with its *part*, a list of [items](Item). The shard logs them and locks their keys. The worker
//! then sends all shards one *verdict*, which lists a [`Choice`] for each shard that has to execute something.

use super::identity::Identity;
use super::key_locks::{KeyLock, names_all_keys};
use crate::protocol::command::{CommandGroup, CommandSpec, Cost, Flag, Merge, Route};
use crate::protocol::resp::request::Args;
use crate::protocol::wire::{Wire, put_varint, take_varint, wire_enum, wire_struct};
use crate::topology::{Database, Selection, ShardId, Slot};

/// A command with more arguments may add so much that it has to be held to a grant.
const ARGUMENTS_MAX: usize = 1024;

/// Precedes the replies to a part's chosen items, each of which has its length in front.
pub const RAN: u8 = 1;
/// The reply to a verdict that came after the shard's fence.
pub const FENCED: &[u8] = &[2];
/// Precedes [`Staged`].
const STAGED: u8 = 3;

/// Whether a command can be staged: it names all its keys, and its cost follows from their sizes, so that it never has to be rolled back.
///
/// Streams are left out because new IDs depend on the time, and a backup's cut may run a part earlier than its shard did.
#[inline]
pub fn can_be_staged(spec: &CommandSpec, args: Args<'_>, database: Database) -> bool {
    let is_bounded = match (spec.route, spec.cost()) {
        (Route::Split(merge), _) => matches!(merge, Merge::AllOk | Merge::Sum | Merge::Interleave),
        (Route::OneShard, Cost::Constant) => args.len() <= ARGUMENTS_MAX,
        (Route::OneShard, Cost::Passes | Cost::Seeks | Cost::ListRange | Cost::SortedRange | Cost::Pops) => {
            !spec.flags.has(Flag::DenyOom)
        }
        _ => false,
    };
    is_bounded
        && (spec.is_write() || spec.flags.has(Flag::Read))
        && !spec.is_blocking()
        && !spec.is_of_queues()
        && !spec.flags.has(Flag::NoMulti)
        && !matches!(spec.group, CommandGroup::Transactions | CommandGroup::Stream)
        && names_all_keys(spec, database)
        && spec.key_positions(args).next().is_some()
}

wire_struct! {
    /// One command for one shard.
    pub struct Item<'a> {
        /// Its position in the part that the proxy has sent.
        pub number: u16,
        /// A set of the constants of this type.
        pub flags: u8,
        /// The slot of its first key.
        pub slot: Slot,
        pub selection: Selection,
        pub request: &'a [u8],
    }
}

impl Item<'_> {
    pub const RESP3: u8 = 1;
    /// It belongs to the same client as the item before it, and cannot be chosen without that.
    pub const FOLLOWS: u8 = 2;
    /// It belongs to the same request as the item before it, so no blocked client is served between them.
    pub const CONTINUES: u8 = 4;
    /// Its request has further items, here or in other shards.
    pub const SHARE: u8 = 8;

    pub const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

wire_struct! {
    /// The body of a request to stage a part.
    pub struct Stage<'a> {
        /// The round's write ID. Its first-sent time is in this shard's log time.
        pub identity: Identity,
        /// All shards of the round.
        pub shards: &'a [u8],
        pub settled: Settled,
        /// What the replies to its items may add up to.
        pub reply_bytes_max: u32,
        pub items: &'a [u8],
    }
}

wire_struct! {
    /// A range of a session's rounds whose verdicts no shard needs any more.
    pub struct Settled {
        pub from: u64,
        pub until: u64,
    }
}

wire_struct! {
    /// A part as its shard logs and stores it.
    pub struct StagedPart<'a> {
        pub identity: Identity,
        /// The randomness that its items may use.
        pub seed: u64,
        /// The round's other shards.
        pub others: &'a [u8],
        /// The [locks](KeyLock) of its items.
        pub locks: &'a [u8],
        /// The items that the leader has taken.
        pub items: &'a [u8],
    }
}

impl<'a> StagedPart<'a> {
    pub fn others(&self) -> impl Iterator<Item = ShardId> + use<'a> {
        ShardId::all_in(self.others)
    }

    pub fn locks(&self) -> impl Iterator<Item = KeyLock> + use<'a> {
        KeyLock::all_in(self.locks)
    }

    /// The slots of its keys, in order and without duplicates.
    pub fn slots(&self) -> Vec<Slot> {
        let mut slots = Vec::from_iter(self.locks().map(KeyLock::slot));
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    pub fn items(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        Item::all_in(self.items)
    }

    /// The items whose bits are set in [`Choice::chosen`].
    pub fn chosen(&self, chosen: &'a [u8]) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let is_chosen = |item: &Item<'_>| {
            chosen.get(usize::from(item.number / 8)).is_some_and(|byte| byte >> (item.number % 8) & 1 == 1)
        };
        self.items().filter(is_chosen)
    }
}

/// What a shard has done with an item. The discriminants are the wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Receipt {
    Staged = 0,
    /// Another round has locked one of its keys.
    Conflict = 1,
    /// A later round may succeed.
    Later = 2,
    /// It has to be sent without a round.
    Unfit = 3,
}

impl Wire<'_> for Receipt {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        [Self::Staged, Self::Conflict, Self::Later, Self::Unfit].get(usize::from(u8::take(rest)?)).copied()
    }
}

/// The reply to a [`Stage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Staged {
    /// The number of the part's lock, if the shard holds one.
    pub lock: Option<u64>,
    /// One for each item.
    pub receipts: Vec<Receipt>,
}

impl Wire<'_> for Staged {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(STAGED);
        self.lock.put(out);
        self.receipts.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        u8::take(rest).filter(|tag| *tag == STAGED)?;
        Some(Self { lock: Wire::take(rest)?, receipts: Wire::take(rest)? })
    }
}

/// The items that one shard has to execute. Its numbers are varints, because every shard logs and keeps the choices of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice<'a> {
    pub shard: ShardId,
    /// The number of its part's lock.
    pub lock: u64,
    /// One bit for each item, the lowest first. See [`choose`].
    pub chosen: &'a [u8],
}

impl<'a> Wire<'a> for Choice<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        [self.shard.0, self.lock, self.chosen.len() as u64].into_iter().for_each(|number| put_varint(out, number));
        out.extend_from_slice(self.chosen);
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let (shard, lock, length) = (ShardId(take_varint(rest)?), take_varint(rest)?, take_varint(rest)?);
        Some(Self { shard, lock, chosen: rest.split_off(..length as usize)? })
    }
}

/// Sets an item's bit in [`Choice::chosen`].
pub fn choose(chosen: &mut Vec<u8>, number: u16) {
    let at = usize::from(number / 8);
    chosen.resize(chosen.len().max(at + 1), 0);
    chosen[at] |= 1 << (number % 8);
}

/// The items that a verdict chooses in a shard. Empty if it chooses none.
pub fn chosen_in(verdict: &[u8], shard: ShardId) -> &[u8] {
    Choice::all_in(verdict).find(|choice| choice.shard == shard).map_or(&[], |choice| choice.chosen)
}

wire_enum! {
    /// The body of a worker's other requests about rounds.
    pub enum RoundRequest<'a> {
        /// Executes the chosen items and unlocks the part. `counts` says that a fence no longer matters, because another shard has
        /// committed the verdict, or because it chooses nothing here.
        Verdict { identity: Identity, counts: bool, verdict: &'a [u8] } = 0,
        /// Is answered once no other worker has the turn.
        BeginTurn = 1,
        EndTurn = 2,
    }
}
