//! The format of a migration piece: a sequence of items, little endian.
//!
//! | tag | item |
//! | --- | --- |
//! | 1 slot | `u16 slot` to which the following items belong |
//! | 2 key | `u8 form`, `u64 version`, `u64 expiry or 0`, [key](FullKey), `u64 value size`, value ([`codec`](super::super::value)); where the piece ends before the value does, the value goes on in the next |
//! | 3 more | first in a piece: more of the value, or of the patch, that the piece before left unfinished |
//! | 4 removed | [key](FullKey): the key was deleted |
//! | 5 reset | the slot's first database was flushed |
//! | 12 reset | `u8 database` that was flushed; from level 1 on |
//! | 6 session | `u128 session`, `u64 low`, `u64 heard`, `u64 born` |
//! | 7 answer | `u128 session`, `u64 sequence`, `u8` 1 for a reply or 0 for gone, `u32 length`, reply; of the slot |
//! | 8 forgotten | `u64 log time` until which sessions were forgotten |
//! | 10 patch | `u64` version of the value that the target has, then as a key; a patch in the place of the value |
//! | 11 shift | `i64 milliseconds` by which the slot's time is ahead of its shard's log time, if it is; from level 1 on |
//! | 55 holds | `u32`, a bit for each database whose expiry is held, and `u32 holder`, if any is; from level 1 on |
//! | 13 lease time | `i64 milliseconds`: the paused lease clock of its queues, if it has any; from level 1 on |
//! | 9 waiter | `u128 session`, `u64 sequence`, `u8` [mode](Waiter::mode), `u32 length`, request |
//!
//! An unfinished value is dropped unless the next item continues it. So is an unfinished patch, together with its key.
//!
//! The items are preceded by the hash of the cursor at which the piece starts (`u64`, zero at the beginning). Two leaders of the source may
//! split the same data at different points. If a new leader's piece does not start where the last accepted piece ended, it could leave a
//! gap, so it is refused.

use super::super::blocking::Waiter;
use super::super::value::{StreamPlace, Value};
use crate::keyspace::reply_cache::{CachedAnswer, Kept, Reply, SessionState};
use crate::keyspace::store::fields::{Fault, Fields, KeyHead, put_numbers};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::protocol::wire::Wire;
use crate::topology::{Database, LogTime, SessionId, Slot, WriteId};

const SLOT: u8 = 1;
const KEY: u8 = 2;
const MORE: u8 = 3;
const REMOVED: u8 = 4;
const RESET: u8 = 5;
const SESSION: u8 = 6;
const ANSWER: u8 = 7;
const FORGOTTEN: u8 = 8;
const WAITER: u8 = 9;
const PATCH: u8 = 10;
const SHIFT: u8 = 11;
const RESET_OTHER: u8 = 12;
const LEASE_TIME: u8 = 13;
const HOLDS: u8 = 55;

/// The hash that identifies a cursor.
pub fn mark_of(cursor: &[u8]) -> u64 {
    if cursor.is_empty() { 0 } else { xxhash_rust::xxh3::xxh3_64(cursor) }
}

/// Builds a piece from its items and the hash of the cursor at which it starts.
pub fn after(mark: u64, items: &[u8]) -> Vec<u8> {
    [&mark.to_le_bytes()[..], items].concat()
}

#[derive(Debug)]
pub enum PieceItem<'a> {
    /// The following items belong to this slot.
    Slot(Slot),
    /// A key. Its value follows, and the caller must consume it.
    Key(KeyHead<'a>),
    /// A patch against version `base` of a key. The patch follows, and the caller must consume it.
    Patch {
        base: u64,
        head: KeyHead<'a>,
    },
    /// The continuation of an unfinished value follows, and the caller must consume it.
    More,
    /// The key was deleted.
    Removed(FullKey<'a>),
    /// This database was flushed.
    Reset(Database),
    Session(SessionState),
    /// A cached answer of a session that was sent earlier.
    Answer {
        id: WriteId,
        answer: CachedAnswer,
    },
    /// The source's `forgotten_until`.
    Forgotten(LogTime),
    /// How far the slot's time is ahead of its shard's log time.
    Shift(i64),
    /// The slot's paused lease clock.
    LeaseTime(i64),
    /// The databases whose expiry is held.
    Holds(SlotHolds),
    /// A blocked client.
    Waiter {
        id: WriteId,
        mode: u8,
        request: &'a [u8],
    },
}

pub fn put_slot(out: &mut Vec<u8>, slot: Slot) {
    out.push(SLOT);
    slot.put(out);
}

/// Writes a key and as much of its value as fits in about `room` bytes. Returns where to resume if the value is unfinished.
pub fn put_key(out: &mut Vec<u8>, head: KeyHead<'_>, value: &Value, room: usize) -> Option<StreamPlace> {
    let start = out.len();
    out.push(KEY);
    head.put(out);
    let room = room.saturating_sub(out.len() - start);
    value.write_stream(StreamPlace::default(), room, out)
}

/// Writes more of a value.
pub fn put_more(out: &mut Vec<u8>, value: &Value, from: StreamPlace, room: usize) -> Option<StreamPlace> {
    out.push(MORE);
    value.write_stream(from, room, out)
}

/// Writes the header of a patch against version `base`.
pub fn put_patch(out: &mut Vec<u8>, base: u64, head: KeyHead<'_>) {
    out.push(PATCH);
    base.put(out);
    head.put(out);
}

/// Writes the tag that continues a value or a patch.
pub fn put_more_follows(out: &mut Vec<u8>) {
    out.push(MORE);
}

pub fn put_removed(out: &mut Vec<u8>, key: FullKey<'_>) {
    out.push(REMOVED);
    key.put(out);
}

pub fn put_reset(out: &mut Vec<u8>, database: Database) {
    if database.is_first() { out.push(RESET) } else { out.extend_from_slice(&[RESET_OTHER, database.byte()]) }
}

pub fn put_session(out: &mut Vec<u8>, session: SessionState) {
    out.push(SESSION);
    session.id.put(out);
    put_numbers(out, &[session.low, session.heard.get(), session.born.get()]);
}

pub fn put_answer(out: &mut Vec<u8>, session: SessionId, kept: &Kept) {
    out.push(ANSWER);
    WriteId { session, sequence: kept.sequence }.put(out);
    match &kept.answer {
        CachedAnswer::Gone => out.extend_from_slice(&[0; 5]),
        CachedAnswer::Reply(reply) => {
            out.push(1);
            (&reply[..]).put(out);
        }
    }
}

pub fn put_forgotten(out: &mut Vec<u8>, until: LogTime) {
    out.push(FORGOTTEN);
    until.put(out);
}

/// Writes the slot's clock shift and lease time, each unless it is zero.
pub fn put_times(out: &mut Vec<u8>, frozen: &SlotData) {
    for (kind, ms) in
        [(SHIFT, frozen.shift_ms), (LEASE_TIME, frozen.lease_lag_ms)].into_iter().filter(|(_, ms)| *ms != 0)
    {
        out.push(kind);
        ms.put(out);
    }
}

pub fn put_holds(out: &mut Vec<u8>, holds: SlotHolds) {
    out.push(HOLDS);
    out.extend_from_slice(&holds.to_le_bytes());
}

pub fn put_waiter(out: &mut Vec<u8>, waiter: &Waiter) {
    out.push(WAITER);
    waiter.put(out);
}

impl<'a> PieceItem<'a> {
    pub fn read(fields: &mut Fields<'a>) -> Result<Self, Fault> {
        Ok(match fields.get()? {
            SLOT => Self::Slot(fields.get()?),
            KEY => Self::Key(KeyHead::read(fields)?),
            PATCH => Self::Patch { base: fields.get()?, head: KeyHead::read(fields)? },
            MORE => Self::More,
            REMOVED => Self::Removed(fields.key()?),
            RESET => Self::Reset(Database::FIRST),
            RESET_OTHER => Self::Reset(fields.get()?),
            SESSION => {
                let id = fields.get()?;
                let (low, heard, born) = (fields.get()?, fields.get()?, fields.get()?);
                Self::Session(SessionState { id, low, heard, born })
            }
            ANSWER => {
                let (id, [form], reply) = (fields.get()?, fields.array()?, fields.get()?);
                let answer = match form {
                    0 => CachedAnswer::Gone,
                    1 => CachedAnswer::Reply(Reply::new(reply)),
                    _ => return Err("an answer of unknown form"),
                };
                Self::Answer { id, answer }
            }
            FORGOTTEN => Self::Forgotten(fields.get()?),
            SHIFT => Self::Shift(fields.get()?),
            LEASE_TIME => Self::LeaseTime(fields.get()?),
            HOLDS => Self::Holds(SlotHolds::from_le_bytes(fields.array()?)),
            WAITER => Self::Waiter { id: fields.get()?, mode: fields.get()?, request: fields.get()? },
            _ => return Err("an item of unknown kind"),
        })
    }
}
