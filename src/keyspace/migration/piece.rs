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

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::blocking::Waiter;
use super::super::value::{StreamPlace, Value};
use crate::keyspace::apply::reply_cache::{CachedAnswer, Kept, Reply, SessionState};
use crate::keyspace::commands::keys::SlotHolds;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::{ExpireAt, Record};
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

/// What is wrong with a piece.
pub type Fault = &'static str;

/// The hash that identifies a cursor.
pub fn mark_of(cursor: &[u8]) -> u64 {
    if cursor.is_empty() { 0 } else { xxhash_rust::xxh3::xxh3_64(cursor) }
}

/// Builds a piece from its items and the hash of the cursor at which it starts.
pub fn after(mark: u64, items: &[u8]) -> Vec<u8> {
    [&mark.to_le_bytes()[..], items].concat()
}

/// A key's metadata, which precedes its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHead<'a> {
    /// The form of the value's stream.
    pub form: u8,
    /// Its version.
    pub version: u64,
    /// When it expires.
    pub expire_at: Option<ExpireAt>,
    /// The key.
    pub key: FullKey<'a>,
    /// The size of the value's stream.
    pub size: u64,
}

impl<'a> KeyHead<'a> {
    /// Builds the header for a key and its value.
    pub fn new(key: FullKey<'a>, version: u64, expire_at: Option<ExpireAt>, value: &Value) -> Self {
        Self { form: value.stream_form(), version, expire_at, key, size: value.stream_size() }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.form);
        out.extend_from_slice(&self.version.to_le_bytes());
        out.extend_from_slice(&self.expire_at.map_or(0, |at| at.get()).to_le_bytes());
        self.key.put(out);
        out.extend_from_slice(&self.size.to_le_bytes());
    }
}

/// A decoded item.
#[derive(Debug)]
pub enum PieceItem<'a> {
    /// The following items belong to this slot.
    Slot(Slot),
    /// A key. Its value follows, and the caller must consume it.
    Key(KeyHead<'a>),
    /// A patch against version `base` of a key. The patch follows, and the caller must consume it.
    Patch { base: u64, head: KeyHead<'a> },
    /// The continuation of an unfinished value follows, and the caller must consume it.
    More,
    /// The key was deleted.
    Removed(FullKey<'a>),
    /// This database was flushed.
    Reset(Database),
    /// A session.
    Session(SessionState),
    /// A cached answer of a session that was sent earlier.
    Answer { id: WriteId, answer: CachedAnswer },
    /// The source's `forgotten_until`.
    Forgotten(LogTime),
    /// How far the slot's time is ahead of its shard's log time.
    Shift(i64),
    /// The slot's paused lease clock.
    LeaseTime(i64),
    /// The databases whose expiry is held.
    Holds(SlotHolds),
    /// A blocked client.
    Waiter { id: WriteId, mode: u8, request: &'a [u8] },
}

/// Writes the slot to which the following items belong.
pub fn put_slot(out: &mut Vec<u8>, slot: Slot) {
    out.push(SLOT);
    out.extend_from_slice(&slot.number().to_le_bytes());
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
    out.extend_from_slice(&base.to_le_bytes());
    head.put(out);
}

/// Writes the tag that continues a value or a patch.
pub fn put_more_follows(out: &mut Vec<u8>) {
    out.push(MORE);
}

/// Writes the deletion of a key.
pub fn put_removed(out: &mut Vec<u8>, key: FullKey<'_>) {
    out.push(REMOVED);
    key.put(out);
}

/// Writes the flush of a database.
pub fn put_reset(out: &mut Vec<u8>, database: Database) {
    if database.is_first() { out.push(RESET) } else { out.extend_from_slice(&[RESET_OTHER, database.byte()]) }
}

/// Writes a session's metadata.
pub fn put_session(out: &mut Vec<u8>, session: SessionState) {
    out.push(SESSION);
    out.extend_from_slice(&session.id.0.to_le_bytes());
    for number in [session.low, session.heard.get(), session.born.get()] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Writes an answer.
pub fn put_answer(out: &mut Vec<u8>, session: SessionId, kept: &Kept) {
    put_id(out, ANSWER, WriteId { session, sequence: kept.sequence });
    match &kept.answer {
        CachedAnswer::Gone => out.extend_from_slice(&[0; 5]),
        CachedAnswer::Reply(reply) => {
            out.push(1);
            put_bytes(out, reply);
        }
    }
}

/// Writes the reply cache's `forgotten_until`.
pub fn put_forgotten(out: &mut Vec<u8>, until: LogTime) {
    out.push(FORGOTTEN);
    out.extend_from_slice(&until.get().to_le_bytes());
}

/// Writes the slot's clock shift and lease time, each unless it is zero.
pub fn put_times(out: &mut Vec<u8>, frozen: &crate::keyspace::store::slot_data::SlotData) {
    for (kind, ms) in
        [(SHIFT, frozen.shift_ms), (LEASE_TIME, frozen.lease_lag_ms)].into_iter().filter(|(_, ms)| *ms != 0)
    {
        out.push(kind);
        out.extend_from_slice(&ms.to_le_bytes());
    }
}

/// Writes the slot's expiry holds.
pub fn put_holds(out: &mut Vec<u8>, holds: SlotHolds) {
    out.push(HOLDS);
    out.extend_from_slice(&holds.to_le_bytes());
}

/// Writes a blocked client.
pub fn put_waiter(out: &mut Vec<u8>, waiter: &Waiter) {
    put_id(out, WAITER, waiter.id);
    out.push(waiter.mode());
    put_bytes(out, &waiter.request);
}

fn put_id(out: &mut Vec<u8>, tag: u8, id: WriteId) {
    out.push(tag);
    out.extend_from_slice(&id.session.0.to_le_bytes());
    out.extend_from_slice(&id.sequence.to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// The items of a piece.
#[derive(Debug)]
pub struct Items<'a>(pub &'a [u8]);

impl<'a> Items<'a> {
    /// The next item; none at the end.
    ///
    /// # Errors
    /// The item is malformed.
    pub fn next(&mut self) -> Result<Option<PieceItem<'a>>, Fault> {
        let Some((tag, rest)) = self.0.split_first() else { return Ok(None) };
        self.0 = rest;
        Ok(Some(match *tag {
            SLOT => PieceItem::Slot(Slot::new(u16::from_le_bytes(self.array()?)).ok_or("no such slot")?),
            KEY => PieceItem::Key(self.head()?),
            PATCH => PieceItem::Patch { base: self.u64()?, head: self.head()? },
            MORE => PieceItem::More,
            REMOVED => PieceItem::Removed(FullKey::take(&mut self.0)?),
            RESET => PieceItem::Reset(Database::FIRST),
            RESET_OTHER => PieceItem::Reset(u8::from_le_bytes(self.array()?).try_into()?),
            SESSION => {
                let id = SessionId(u128::from_le_bytes(self.array()?));
                let (low, heard, born) = (self.u64()?, LogTime(self.u64()?), LogTime(self.u64()?));
                PieceItem::Session(SessionState { id, low, heard, born })
            }
            ANSWER => {
                let (id, [form], reply) = (self.id()?, self.array()?, self.bytes()?);
                let answer = match form {
                    0 => CachedAnswer::Gone,
                    1 => CachedAnswer::Reply(Reply::new(reply)),
                    _ => return Err("an answer of unknown form"),
                };
                PieceItem::Answer { id, answer }
            }
            FORGOTTEN => PieceItem::Forgotten(LogTime(self.u64()?)),
            SHIFT => PieceItem::Shift(i64::from_le_bytes(self.array()?)),
            LEASE_TIME => PieceItem::LeaseTime(i64::from_le_bytes(self.array()?)),
            HOLDS => PieceItem::Holds(SlotHolds::from_le_bytes(self.array()?)),
            WAITER => {
                let (id, [mode]) = (self.id()?, self.array()?);
                PieceItem::Waiter { id, mode, request: self.bytes()? }
            }
            _ => return Err("an item of unknown kind"),
        }))
    }

    fn head(&mut self) -> Result<KeyHead<'a>, Fault> {
        let ([form], version) = (self.array()?, self.u64()?);
        let (expire_at, key) = (ExpireAt::new(self.u64()?), FullKey::take(&mut self.0)?);
        Ok(KeyHead { form, version, expire_at, key, size: self.u64()? })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let (head, rest) = self.0.split_first_chunk().ok_or("an item that is cut")?;
        self.0 = rest;
        Ok(*head)
    }

    fn u64(&mut self) -> Result<u64, Fault> {
        self.array().map(u64::from_le_bytes)
    }

    fn bytes(&mut self) -> Result<&'a [u8], Fault> {
        let length = u32::from_le_bytes(self.array()?) as usize;
        let (head, rest) = self.0.split_at_checked(length).ok_or("an item that is cut")?;
        self.0 = rest;
        Ok(head)
    }

    fn id(&mut self) -> Result<WriteId, Fault> {
        let session = SessionId(u128::from_le_bytes(self.array()?));
        Ok(WriteId { session, sequence: self.u64()? })
    }
}

/// Hashes a record's key and metadata. The value's bytes are not needed, because a slot never reuses a version, so neither end has to read
/// values. Their integrity is covered by the checksums of the log and of network frames.
pub fn record_digest(database: Database, record: &Record) -> u64 {
    const ODD: [u64; 4] = [0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb, 0xd6e8_feb8_6659_fd93];
    let expire_at = record.expire_at.map_or(0, |at| at.get());
    let known = [record.version, expire_at, u64::from(record.value.stream_form()), record.value.stream_size()];
    let seed =
        known.iter().zip(ODD).fold(0_u64, |seed, (number, odd)| (seed ^ number.wrapping_add(1)).wrapping_mul(odd));
    xxh3_64_with_seed(record.key.as_bytes(), seed ^ u64::from(database.byte()))
}
