//! The format of a data shard's log entries. Little endian: `u8 feature level + 1 | u8 kind | u64 log time | payload`.
//!
//! | kind | payload |
//! | --- | --- |
//! | 1 write | `u64 seed`, `u8 flags` (1: RESP3, 2: with an identity, 4: with what was seen, 8: with a selection, from level 1 on), identity, `u64 seen`, [selection](Selection::encode), the request as one RESP array |
//! | 2 tick | |
//! | 3 sweep | `u16 slot`, `u32 keys at most` |
//! | 4 exec | as 1, a [transaction](crate::protocol::internal::transaction) instead of the request |
//! | 5 split | as 1, always with an identity, a [split command](crate::protocol::internal::split) instead of the request |
//! | 6 reject | `u8 transaction`, identity, for each part `u32 ordinal`, `u16 slot` |
//! | 8 block | from level 2 on `u32` [connection](WaiterLink); then as 1, always with an identity |
//! | 9 cancel | `u8 how`, `u8 flags`, `u16 slot`, identity |
//! | 10 cover | as 1, a [slot set and a request](crate::protocol::internal::coverage) instead of the request |
//! | 11 pack | a [batch of entries](pack) |
//! | 12 clock | `i64 milliseconds`; from level 1 on |
//! | 13 evict | [victims](crate::keyspace::Victim); from level 1 on |
//! | 16 mark | `u64 id` |
//! | 17 source | `u8 replaces all`, the source; from level 1 on |
//! | 18 script sum | `u64 index`, `u64 sum`; from level 1 on |
//! | 20 cross-shard | a [two-phase commit step](crate::protocol::internal::txn::TxnStep); from level 1 on |
//! | 21 queue | a [step for queues](crate::keyspace::QueueStep); from level 1 on |
//! | 22 detach | `u32` [connection](WaiterLink), or nothing for all; from level 2 on |
//! | 23 guard | `u64 sequence number`, `u16 slot`, identity; from level 2 on |
//! | 24 tier | nothing; from level 2 on |
//! | 25 expire | [addresses](crate::keyspace::Address); from level 2 on |
//! | 26 ceiling | a [`Ceiling`]; from level 4 on, with its grant from level 5 on, and with its limits on work and replies from level 6 on |
//! | 27 resume | nothing; from level 4 on |
//! | 32 to 40 | [slot migration steps](crate::keyspace::entry::Step) |
//!
//! A client's entry records the [ownership](crate::keyspace::Keyspace::ownership) counter that the leader had seen when it proposed the
//! entry. Slots gained later refuse the entry, so that it cannot overtake an earlier request that was refused.
//!
//! Entries outlive the release that wrote them. An unknown [feature level](Level) or kind stops the replica and is never skipped. The
//! feature level also determines how the entry is applied: see [`Store::level`](crate::keyspace::Store::level).

mod move_step;
pub(super) mod pack;
mod victim;

use crate::keyspace::error::EntryError;
use crate::keyspace::store::address::Address;
use crate::keyspace::store::ceiling::Ceiling;
use crate::keyspace::store::fields::put_numbers;
use crate::protocol::errors::SizeLimit;
use crate::protocol::internal::identity::{CancelHow, IDENTITY_BYTES, Identity};
use crate::protocol::internal::request_kind::{Named, WriteKind};
use crate::protocol::reports::verification::MarkId;
use crate::topology::history::{CEILINGS_FROM, DETACHING_FROM, TIERED_FROM};
use crate::topology::{Level, LogIndex, LogTime, Selection, Slot};

pub use move_step::{ExportEndHow, Step};
use move_step::{KIND_FIRST, KIND_LAST};
#[cfg(test)]
pub(super) use victim::VICTIM_BYTES;
pub use victim::Victim;

const KIND_WRITE: u8 = 1;
const KIND_TICK: u8 = 2;
const KIND_SWEEP: u8 = 3;
const KIND_EXEC: u8 = 4;
const KIND_SPLIT: u8 = 5;
const KIND_REJECT: u8 = 6;
const KIND_MARK: u8 = 16;
const KIND_SOURCE: u8 = 17;
const KIND_SCRIPT_SUM: u8 = 18;
const KIND_CROSS_SHARD: u8 = 20;
const KIND_QUEUE: u8 = 21;
const KIND_DETACH: u8 = 22;
const KIND_GUARD: u8 = 23;
const KIND_TIER: u8 = 24;
const KIND_EXPIRE: u8 = 25;
const KIND_CEILING: u8 = 26;
const KIND_RESUME: u8 = 27;
const KIND_BLOCK: u8 = 8;
const KIND_CANCEL: u8 = 9;
const KIND_COVER: u8 = 10;
pub(super) const KIND_PACK: u8 = 11;
const KIND_CLOCK: u8 = 12;
const KIND_EVICT: u8 = 13;
const FLAG_RESP3: u8 = 1;
const FLAG_IDENTITY: u8 = 2;
const FLAG_SEEN: u8 = 4;
const FLAG_SELECTION: u8 = 8;

/// One entry of a data shard's log. Fields of the same name mean the same in all variants:
///
/// - `time`: the leader's proposal for log time.
/// - `seed`: the randomness that the request may use.
/// - `resp3`: whether the client speaks RESP3.
/// - `identity`: the write ID, for exactly-once execution. `None` if the sender never retries.
/// - `seen`: the ownership counter that the leader had seen.
/// - `selection`: the client's database.
/// - `request`: one RESP array.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// A client's request.
    Write {
        time: LogTime,
        seed: u64,
        resp3: bool,
        identity: Option<Identity>,
        seen: u64,
        selection: Selection,
        request: &'a [u8],
    },
    /// A multi-slot request, as a [split command](crate::protocol::internal::split) with one write per slot. `identity` is that of part
    /// zero. Each other part adds its ordinal to the sequence number.
    Split { time: LogTime, seed: u64, resp3: bool, identity: Identity, seen: u64, selection: Selection, body: &'a [u8] },
    /// A client's [transaction](crate::protocol::internal::transaction), with its watched keys: all or nothing.
    Exec {
        time: LogTime,
        seed: u64,
        resp3: bool,
        identity: Option<Identity>,
        seen: u64,
        selection: Selection,
        body: &'a [u8],
    },
    /// A request or transaction rejected for lack of memory. The leader decides this, never apply (docs/internals/consistency.md: pure
    /// apply, R6). The error is cached under the write ID, so that a retry cannot execute after the writes that followed the request.
    /// `identity` is that of part zero, and [`put_rejected`] writes the `parts`.
    Reject { time: LogTime, transaction: bool, limit: SizeLimit, identity: Identity, parts: &'a [u8] },
    /// Directly precedes the write with this `identity`, whose first key is in `slot`. Unless the session's write `after` has taken effect,
    /// it caches [`SKIPPED`](crate::protocol::internal::txn::SKIPPED) as the write's reply, so that the write is never executed.
    Guard { time: LogTime, after: u64, slot: Slot, identity: Identity },
    /// Only advances log time, so that reads can see keys expire.
    Tick { time: LogTime },
    /// Sets how far the wall clock is ahead of log time, which is used to convert absolute times.
    Clock { time: LogTime, distance_ms: i64 },
    /// Removes at most `keys_max` expired keys from a slot. Does nothing in a tiered shard.
    Sweep { time: LogTime, slot: Slot, keys_max: u32 },
    /// Makes the shard tiered for good: its replicas may keep keys on disk. Also sets the most that one script's values may total.
    Tier { time: LogTime, working_set_bytes: u64 },
    /// Removes the keys and fields that have expired at these addresses. [`Address::encode`] writes them.
    Expire { time: LogTime, addresses: &'a [u8] },
    /// Sets how large the shard may grow. It does not end a pause of writes.
    Ceiling { time: LogTime, ceiling: Ceiling },
    /// Ends the pause of writes that began when the shard outgrew its ceiling.
    Resume { time: LogTime },
    /// Evicts keys to free memory, except those written since the leader chose them. [`Victim::encode`] writes the `victims`.
    Evict { time: LogTime, victims: &'a [u8] },
    /// Marks a log position at which all replicas freeze their state for comparison. `id` identifies the verification request.
    Mark { time: LogTime, id: MarkId },
    /// The source of a script or a library, which later calls reference by its SHA. `replaces_all` drops all earlier ones.
    Source { time: LogTime, replaces_all: bool, source: &'a [u8] },
    /// The leader's [script checksum](crate::keyspace::Keyspace::script_sum) at `index`, the previous such entry, for replicas to compare.
    ScriptSum { time: LogTime, index: LogIndex, sum: u64 },
    /// A blocking command, executed now or when data becomes available. `link` is the proxy connection that holds the request.
    Block {
        time: LogTime,
        seed: u64,
        resp3: bool,
        identity: Identity,
        link: WaiterLink,
        seen: u64,
        selection: Selection,
        request: &'a [u8],
    },
    /// A keyspace-wide request, restricted to a set of slots, in the [coverage format](crate::protocol::internal::coverage).
    Cover {
        time: LogTime,
        seed: u64,
        resp3: bool,
        identity: Option<Identity>,
        seen: u64,
        selection: Selection,
        body: &'a [u8],
    },
    /// A step of a slot migration.
    Move { time: LogTime, step: Step<'a> },
    /// An encoded [step](crate::protocol::internal::txn::TxnStep) of a cross-shard transaction (two-phase commit).
    CrossShard { time: LogTime, step: &'a [u8] },
    /// An encoded [task queue step](crate::keyspace::QueueStep), initiated by the leader.
    Queue { time: LogTime, step: &'a [u8] },
    /// Detaches the blocked clients of one connection, or of all: they are not served until their proxies resend the requests.
    Detach { time: LogTime, link: Option<WaiterLink> },
    /// Cancels the wait of the request with this `identity`, whose first key is in `slot`.
    Cancel { time: LogTime, how: CancelHow, resp3: bool, slot: Slot, identity: Identity },
}

impl<'a> Entry<'a> {
    /// Builds the entry for a client's write. `seen` is the ownership counter that the leader has seen.
    pub fn of_write(
        kind: &WriteKind,
        bytes: &'a [u8],
        time: LogTime,
        seed: u64,
        resp3: bool,
        seen: u64,
        selection: Selection,
    ) -> Self {
        let name = |named: Option<Named>| named.map(|named| named.identity);
        match *kind {
            WriteKind::Command(named) => {
                Self::Write { time, seed, resp3, identity: name(named), seen, selection, request: bytes }
            }
            WriteKind::Transaction(named) => {
                Self::Exec { time, seed, resp3, identity: name(named), seen, selection, body: bytes }
            }
            WriteKind::Cover(named) => {
                Self::Cover { time, seed, resp3, identity: name(named), seen, selection, body: bytes }
            }
            WriteKind::Split(Named { identity, .. }) => {
                Self::Split { time, seed, resp3, identity, seen, selection, body: bytes }
            }
            WriteKind::Block(Named { identity, .. }) => {
                Self::Block { time, seed, resp3, identity, link: WaiterLink::UNKNOWN, seen, selection, request: bytes }
            }
            WriteKind::Cancel { named: Named { identity, .. }, slot, how } => {
                Self::Cancel { time, how, resp3, slot, identity }
            }
        }
    }

    /// The leader's proposal for log time.
    pub const fn time(&self) -> LogTime {
        match self {
            Self::Write { time, .. }
            | Self::Exec { time, .. }
            | Self::Split { time, .. }
            | Self::Reject { time, .. }
            | Self::Guard { time, .. }
            | Self::Tick { time }
            | Self::Clock { time, .. }
            | Self::Sweep { time, .. }
            | Self::Tier { time, .. }
            | Self::Expire { time, .. }
            | Self::Ceiling { time, .. }
            | Self::Resume { time }
            | Self::Evict { time, .. }
            | Self::Block { time, .. }
            | Self::Cancel { time, .. }
            | Self::Detach { time, .. }
            | Self::Cover { time, .. }
            | Self::Source { time, .. }
            | Self::ScriptSum { time, .. }
            | Self::Move { time, .. }
            | Self::CrossShard { time, .. }
            | Self::Queue { time, .. }
            | Self::Mark { time, .. } => *time,
        }
    }

    /// The size of the client request or requests in this entry.
    pub const fn request_bytes(&self) -> usize {
        match self {
            Self::Write { request, .. } | Self::Block { request, .. } => request.len(),
            Self::Exec { body, .. } | Self::Split { body, .. } | Self::CrossShard { step: body, .. } => body.len(),
            _ => 0,
        }
    }

    /// The ID of a client's write that its sender retries if it is refused.
    pub const fn retriable_write(&self) -> Option<Identity> {
        match *self {
            Self::Write { identity, .. } | Self::Exec { identity, .. } | Self::Cover { identity, .. } => identity,
            Self::Split { identity, .. } | Self::Block { identity, .. } => Some(identity),
            _ => None,
        }
    }

    /// The client's database, or the default if this is not a client request.
    pub const fn selection(&self) -> Selection {
        match self {
            Self::Write { selection, .. }
            | Self::Exec { selection, .. }
            | Self::Split { selection, .. }
            | Self::Block { selection, .. }
            | Self::Cover { selection, .. } => *selection,
            _ => Selection::DEFAULT,
        }
    }

    /// The ownership counter that the leader had seen, or `u64::MAX` if the entry is not subject to that check.
    pub const fn seen(&self) -> u64 {
        match self {
            Self::Write { seen, .. }
            | Self::Exec { seen, .. }
            | Self::Split { seen, .. }
            | Self::Block { seen, .. }
            | Self::Cover { seen, .. } => *seen,
            Self::Tick { .. }
            | Self::Clock { .. }
            | Self::Sweep { .. }
            | Self::Tier { .. }
            | Self::Expire { .. }
            | Self::Ceiling { .. }
            | Self::Resume { .. }
            | Self::Evict { .. }
            | Self::Reject { .. }
            | Self::Guard { .. }
            | Self::Cancel { .. }
            | Self::Detach { .. }
            | Self::Source { .. }
            | Self::ScriptSum { .. }
            | Self::Move { .. }
            | Self::CrossShard { .. }
            | Self::Queue { .. }
            | Self::Mark { .. } => u64::MAX,
        }
    }

    /// Appends the entry to `out`, to be applied at feature level `level`.
    pub fn encode(&self, level: Level, out: &mut Vec<u8>) {
        let kind = match self {
            Self::Write { .. } => KIND_WRITE,
            Self::Exec { .. } => KIND_EXEC,
            Self::Split { .. } => KIND_SPLIT,
            Self::Reject { .. } => KIND_REJECT,
            Self::Guard { .. } => KIND_GUARD,
            Self::Tick { .. } => KIND_TICK,
            Self::Clock { .. } => KIND_CLOCK,
            Self::Sweep { .. } => KIND_SWEEP,
            Self::Tier { .. } => KIND_TIER,
            Self::Expire { .. } => KIND_EXPIRE,
            Self::Ceiling { .. } => KIND_CEILING,
            Self::Resume { .. } => KIND_RESUME,
            Self::Evict { .. } => KIND_EVICT,
            Self::Mark { .. } => KIND_MARK,
            Self::Source { .. } => KIND_SOURCE,
            Self::ScriptSum { .. } => KIND_SCRIPT_SUM,
            Self::Block { .. } => KIND_BLOCK,
            Self::Cancel { .. } => KIND_CANCEL,
            Self::Detach { .. } => KIND_DETACH,
            Self::Cover { .. } => KIND_COVER,
            Self::CrossShard { .. } => KIND_CROSS_SHARD,
            Self::Queue { .. } => KIND_QUEUE,
            Self::Move { step, .. } => step.kind(),
        };
        out.extend_from_slice(&[first_byte(level), kind]);
        out.extend_from_slice(&self.time().get().to_le_bytes());
        match self {
            Self::Write { seed, resp3, identity, seen, selection, request: bytes, .. }
            | Self::Exec { seed, resp3, identity, seen, selection, body: bytes, .. }
            | Self::Cover { seed, resp3, identity, seen, selection, body: bytes, .. } => {
                put_named(out, *seed, *resp3, identity.as_ref(), *seen, *selection, bytes);
            }
            Self::Split { seed, resp3, identity, seen, selection, body: bytes, .. } => {
                put_named(out, *seed, *resp3, Some(identity), *seen, *selection, bytes);
            }
            Self::Block { seed, resp3, identity, link, seen, selection, request, .. } => {
                if level >= DETACHING_FROM {
                    out.extend_from_slice(&link.0.to_le_bytes());
                }
                put_named(out, *seed, *resp3, Some(identity), *seen, *selection, request);
            }
            Self::Detach { link, .. } => out.extend(link.iter().flat_map(|link| link.0.to_le_bytes())),
            Self::Reject { transaction, limit, identity, parts, .. } => {
                out.push(u8::from(*transaction) | (*limit as u8) << 1);
                identity.encode(out);
                out.extend_from_slice(parts);
            }
            Self::Guard { after, slot, identity, .. } => {
                out.extend_from_slice(&after.to_le_bytes());
                out.extend_from_slice(&slot.number().to_le_bytes());
                identity.encode(out);
            }
            Self::Move { step, .. } => step.encode(out),
            Self::Tick { .. } | Self::Resume { .. } => {}
            Self::Ceiling { ceiling, .. } => ceiling.put(level, out),
            Self::Tier { working_set_bytes, .. } => out.extend_from_slice(&working_set_bytes.to_le_bytes()),
            Self::Clock { distance_ms, .. } => out.extend_from_slice(&distance_ms.to_le_bytes()),
            Self::Sweep { slot, keys_max, .. } => {
                out.extend_from_slice(&slot.number().to_le_bytes());
                out.extend_from_slice(&keys_max.to_le_bytes());
            }
            Self::Evict { victims: bytes, .. }
            | Self::Expire { addresses: bytes, .. }
            | Self::CrossShard { step: bytes, .. }
            | Self::Queue { step: bytes, .. } => out.extend_from_slice(bytes),
            Self::Mark { id, .. } => out.extend_from_slice(&id.0.to_le_bytes()),
            Self::ScriptSum { index, sum, .. } => put_numbers(out, &[index.0, *sum]),
            Self::Source { replaces_all, source, .. } => {
                out.push(u8::from(*replaces_all));
                out.extend_from_slice(source);
            }
            Self::Cancel { how, resp3, slot, identity, .. } => {
                out.extend_from_slice(&[*how as u8, if *resp3 { FLAG_RESP3 } else { 0 }]);
                out.extend_from_slice(&slot.number().to_le_bytes());
                identity.encode(out);
            }
        }
    }

    /// Whether the encoded entry is a slot migration step. Only the kind is checked.
    pub fn is_move(bytes: &[u8]) -> bool {
        bytes.get(1).is_some_and(|kind| (KIND_FIRST..=KIND_LAST).contains(kind))
    }

    /// The payload of the encoded entry, if it is a cross-shard transaction step.
    #[inline]
    pub fn cross_shard_step(bytes: &'a [u8]) -> Option<&'a [u8]> {
        if bytes.get(1) == Some(&KIND_CROSS_SHARD) { bytes.get(2 + size_of::<LogTime>()..) } else { None }
    }

    /// Decodes one entry, which must span all of `bytes`.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let [first, kind, rest @ ..] = bytes else { return Err(EntryError::Malformed("shorter than its header")) };
        let level = level_of(*first)?;
        let (time, rest) = take(rest)?;
        let time = LogTime(u64::from_le_bytes(time));
        match *kind {
            KIND_WRITE | KIND_EXEC | KIND_SPLIT | KIND_BLOCK | KIND_COVER => {
                let (link, rest) =
                    if *kind == KIND_BLOCK && level >= DETACHING_FROM { take(rest)? } else { ([0; 4], rest) };
                let (seed, rest) = take(rest)?;
                let ([flags], rest) = take(rest)?;
                if flags & !(FLAG_RESP3 | FLAG_IDENTITY | FLAG_SEEN | FLAG_SELECTION) != 0 {
                    return Err(EntryError::Malformed("unknown flags"));
                }
                let (identity, rest) = take_identity(rest, flags)?;
                let (seen, rest) = take_seen(rest, flags)?;
                let (selection, bytes) = take_selection(rest, flags)?;
                let (seed, resp3) = (u64::from_le_bytes(seed), flags & FLAG_RESP3 != 0);
                let named = identity.ok_or(EntryError::Malformed("a write without its required write ID"));
                Ok(match *kind {
                    KIND_EXEC => Self::Exec { time, seed, resp3, identity, seen, selection, body: bytes },
                    KIND_SPLIT => Self::Split { time, seed, resp3, identity: named?, seen, selection, body: bytes },
                    KIND_BLOCK => {
                        let link = WaiterLink(u32::from_le_bytes(link));
                        Self::Block { time, seed, resp3, identity: named?, link, seen, selection, request: bytes }
                    }
                    KIND_COVER => Self::Cover { time, seed, resp3, identity, seen, selection, body: bytes },
                    _ => Self::Write { time, seed, resp3, identity, seen, selection, request: bytes },
                })
            }
            KIND_REJECT => {
                let ([flags], rest) = take(rest)?;
                let (identity, parts) = take::<IDENTITY_BYTES>(rest)?;
                let limit = SizeLimit::ALL.get(usize::from(flags >> 1));
                let Some(&limit) = limit.filter(|_| rejected(parts).all(|part| part.is_some())) else {
                    return Err(EntryError::Malformed("a rejection of nothing"));
                };
                let identity = Identity::decode(&identity);
                Ok(Self::Reject { time, transaction: flags & 1 == 1, limit, identity, parts })
            }
            KIND_GUARD => {
                let (after, rest) = take(rest)?;
                let (number, rest) = take(rest)?;
                let slot = Slot::new(u16::from_le_bytes(number)).ok_or(EntryError::Malformed("no such slot"))?;
                let (identity, rest) = take::<IDENTITY_BYTES>(rest)?;
                end(
                    rest,
                    Self::Guard { time, after: u64::from_le_bytes(after), slot, identity: Identity::decode(&identity) },
                )
            }
            KIND_FIRST..=KIND_LAST => Ok(Self::Move { time, step: Step::decode(*kind, rest)? }),
            KIND_CROSS_SHARD => Ok(Self::CrossShard { time, step: rest }),
            KIND_TICK => end(rest, Self::Tick { time }),
            KIND_CLOCK => {
                let (distance, rest) = take(rest)?;
                end(rest, Self::Clock { time, distance_ms: i64::from_le_bytes(distance) })
            }
            KIND_SWEEP => {
                let (number, rest) = take(rest)?;
                let (keys_max, rest) = take(rest)?;
                let slot = Slot::new(u16::from_le_bytes(number)).ok_or(EntryError::Malformed("no such slot"))?;
                end(rest, Self::Sweep { time, slot, keys_max: u32::from_le_bytes(keys_max) })
            }
            KIND_DETACH if rest.is_empty() => Ok(Self::Detach { time, link: None }),
            KIND_DETACH => {
                let (link, rest) = take(rest)?;
                end(rest, Self::Detach { time, link: Some(WaiterLink(u32::from_le_bytes(link))) })
            }
            KIND_QUEUE => Ok(Self::Queue { time, step: rest }),
            KIND_EVICT if Victim::decode_all(rest).all(|victim| victim.is_some()) => {
                Ok(Self::Evict { time, victims: rest })
            }
            KIND_EVICT => Err(EntryError::Malformed("no such victim")),
            KIND_TIER if level >= TIERED_FROM => {
                let (bytes, rest) = take(rest)?;
                end(rest, Self::Tier { time, working_set_bytes: u64::from_le_bytes(bytes) })
            }
            KIND_EXPIRE if level >= TIERED_FROM => match Address::decode_all(rest).all(|address| address.is_some()) {
                true => Ok(Self::Expire { time, addresses: rest }),
                false => Err(EntryError::Malformed("no such address")),
            },
            KIND_CEILING if level >= CEILINGS_FROM => {
                let mut rest = rest;
                let ceiling = Ceiling::take(level, &mut rest).ok_or(EntryError::Malformed("not a ceiling"))?;
                end(rest, Self::Ceiling { time, ceiling })
            }
            KIND_RESUME if level >= CEILINGS_FROM => end(rest, Self::Resume { time }),
            KIND_MARK => {
                let (id, rest) = take(rest)?;
                end(rest, Self::Mark { time, id: MarkId(u64::from_le_bytes(id)) })
            }
            KIND_SCRIPT_SUM => {
                let (index, rest) = take(rest)?;
                let (sum, rest) = take(rest)?;
                end(
                    rest,
                    Self::ScriptSum { time, index: LogIndex(u64::from_le_bytes(index)), sum: u64::from_le_bytes(sum) },
                )
            }
            KIND_SOURCE => match take(rest)? {
                ([flag @ 0..=1], source) => Ok(Self::Source { time, replaces_all: flag == 1, source }),
                _ => Err(EntryError::Malformed("unknown flags")),
            },
            KIND_CANCEL => {
                let ([how], rest) = take(rest)?;
                let how = CancelHow::from_byte(how).ok_or(EntryError::Malformed("no such reason to cancel"))?;
                let (resp3, rest) = take_resp3(rest)?;
                let (number, rest) = take(rest)?;
                let slot = Slot::new(u16::from_le_bytes(number)).ok_or(EntryError::Malformed("no such slot"))?;
                let (identity, rest) = take::<IDENTITY_BYTES>(rest)?;
                end(rest, Self::Cancel { time, how, resp3, slot, identity: Identity::decode(&identity) })
            }
            kind => Err(EntryError::Kind(kind)),
        }
    }
}

/// Encodes a feature level as an entry's first byte.
pub(super) const fn first_byte(level: Level) -> u8 {
    level.0 + 1
}

/// Decodes the feature level from an entry's first byte. Fails if this release does not support that level.
pub fn level_of(first: u8) -> Result<Level, EntryError> {
    match first.checked_sub(1).map(Level) {
        Some(level) if level <= Level::NEWEST => Ok(level),
        _ => Err(EntryError::Version(first)),
    }
}

/// Appends one part of a rejected request.
pub fn put_rejected(out: &mut Vec<u8>, ordinal: u32, slot: Slot) {
    out.extend_from_slice(&ordinal.to_le_bytes());
    out.extend_from_slice(&slot.number().to_le_bytes());
}

/// Decodes the parts of a rejected request, yielding `None` for a malformed part.
pub(super) fn rejected(parts: &[u8]) -> impl Iterator<Item = Option<(u32, Slot)>> {
    parts.chunks(6).map(|part| {
        let [a, b, c, d, e, f]: [u8; 6] = part.try_into().ok()?;
        Some((u32::from_le_bytes([a, b, c, d]), Slot::new(u16::from_le_bytes([e, f]))?))
    })
}

fn put_named(
    out: &mut Vec<u8>,
    seed: u64,
    resp3: bool,
    identity: Option<&Identity>,
    seen: u64,
    selection: Selection,
    bytes: &[u8],
) {
    let flag = |flag, is_set| if is_set { flag } else { 0 };
    out.extend_from_slice(&seed.to_le_bytes());
    let flags = flag(FLAG_RESP3, resp3) | flag(FLAG_IDENTITY, identity.is_some()) | flag(FLAG_SEEN, seen > 0);
    out.push(flags | flag(FLAG_SELECTION, !selection.is_default()));
    identity.into_iter().for_each(|identity| identity.encode(out));
    if seen > 0 {
        out.extend_from_slice(&seen.to_le_bytes());
    }
    if !selection.is_default() {
        out.extend_from_slice(&selection.encode());
    }
    out.extend_from_slice(bytes);
}

fn take_identity(bytes: &[u8], flags: u8) -> Result<(Option<Identity>, &[u8]), EntryError> {
    if flags & FLAG_IDENTITY == 0 {
        return Ok((None, bytes));
    }
    let (identity, rest) = take::<IDENTITY_BYTES>(bytes)?;
    Ok((Some(Identity::decode(&identity)), rest))
}

/// The field is omitted if the leader had not seen any slot arrive.
fn take_seen(bytes: &[u8], flags: u8) -> Result<(u64, &[u8]), EntryError> {
    if flags & FLAG_SEEN == 0 {
        return Ok((0, bytes));
    }
    let (seen, rest) = take(bytes)?;
    match u64::from_le_bytes(seen) {
        0 => Err(EntryError::Malformed("the `seen` flag with a value of zero")),
        seen => Ok((seen, rest)),
    }
}

fn take_selection(bytes: &[u8], flags: u8) -> Result<(Selection, &[u8]), EntryError> {
    if flags & FLAG_SELECTION == 0 {
        return Ok((Selection::DEFAULT, bytes));
    }
    let (selection, rest) = take(bytes)?;
    Ok((Selection::decode(selection).ok_or(EntryError::Malformed("no such database"))?, rest))
}

fn take_resp3(bytes: &[u8]) -> Result<(bool, &[u8]), EntryError> {
    let ([flags], rest) = take(bytes)?;
    if flags & !FLAG_RESP3 != 0 { Err(EntryError::Malformed("unknown flags")) } else { Ok((flags == FLAG_RESP3, rest)) }
}

fn take<const N: usize>(bytes: &[u8]) -> Result<([u8; N], &[u8]), EntryError> {
    let (head, rest) = bytes.split_first_chunk().ok_or(EntryError::Malformed("shorter than its kind needs"))?;
    Ok((*head, rest))
}

fn end<'a>(rest: &[u8], entry: Entry<'a>) -> Result<Entry<'a>, EntryError> {
    if rest.is_empty() { Ok(entry) } else { Err(EntryError::Malformed("longer than its kind needs")) }
}

/// Identifies one of a leader's proxy connections. It is valid for one term: the next leader detaches all waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterLink(pub u32);

impl WaiterLink {
    /// Stands for every connection below `DETACHING_FROM`, where the log does not record it.
    pub const UNKNOWN: Self = Self(0);
}

#[cfg(test)]
mod tests;
