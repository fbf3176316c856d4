//! What a command receives: its arguments, its reply writer, and the state, which it changes only through a [`KeyWriter`].
//!
//! This file has those contexts, and the types that register handlers. `scope` describes the entry that runs a command, and `meter` counts
//! its work. `keys` and `replace` change keys, which `undo`, `events` and `changed_keys` record. `clocks` and `origin` move values between
//! slots.

pub(super) mod changed_keys;
pub(super) mod clocks;
pub(super) mod events;
pub(super) mod keys;
pub(super) mod meter;
pub(super) mod origin;
pub(super) mod replace;
pub(super) mod scope;
pub(super) mod undo;

use std::borrow::Cow;

use keys::OtherType;
use scope::Caller;

use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{Collection, ItemOrder, Text, Value};
use crate::keyspace::{KeyWriter, Keyspace};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::random::Random;
use crate::topology::{LogTime, Selection};

/// An error reply, starting with its error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorReply {
    Text(Cow<'static, str>),
    /// A message followed by bytes that the client sent.
    Quoting(&'static str, Vec<u8>),
}

impl ErrorReply {
    /// An error that ends by quoting the client's input. As in Redis, the quote stops at the first zero byte and has no line ends.
    pub fn quoting(before: &'static str, quoted: &[u8]) -> Self {
        let mut quoted: Vec<u8> = quoted.iter().copied().take_while(|&byte| byte != 0).collect();
        while quoted.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
        Self::Quoting(before, quoted)
    }

    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Text(text) => reply.error(text),
            Self::Quoting(before, quoted) => {
                let mut error = Vec::new();
                errors::write_quoting(&mut error, before, quoted, "");
                reply.raw(&error);
            }
        }
    }
}

impl From<&'static str> for ErrorReply {
    fn from(text: &'static str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }
}

impl From<OtherType> for ErrorReply {
    fn from(_: OtherType) -> Self {
        errors::WRONG_TYPE.into()
    }
}

impl From<String> for ErrorReply {
    fn from(text: String) -> Self {
        Self::Text(Cow::Owned(text))
    }
}

/// The error for a command that shards do not execute, or that was dispatched as the wrong kind, such as a read as a write.
pub const NOT_OF_A_SHARD: &str = "ERR this command is not one of a shard";

/// A handler either writes its reply, or returns an error and writes nothing.
pub type CommandResult = Result<(), ErrorReply>;

#[derive(Clone, Copy, Debug)]
pub enum Handler {
    Write(fn(&mut WriteCall<'_>) -> CommandResult),
    Read(fn(&mut ReadCall<'_>) -> CommandResult),
    /// A blocking write: modifies state as soon as data is available.
    Block(&'static BlockingCommand),
    /// A blocking read: goes through the log only in order to wait.
    ReadOrBlock(fn(&mut ReadCall<'_>) -> CommandResult, &'static BlockingCommand),
}

pub use Handler::{Block, Read, ReadOrBlock, Write};

/// The handlers of one file, by command name. All other command metadata is in the command table (`protocol/command/table`).
pub type Commands = &'static [(&'static str, Handler)];

/// The type of value that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitedType {
    List,
    SortedSet,
    Stream,
    Task,
    /// A place in a group.
    Place,
    /// The next round of a group.
    Round,
}

/// A command whose client may have to wait.
#[derive(Debug)]
pub struct BlockingCommand {
    /// Executes the command if data is available. Otherwise it writes no reply, changes nothing and returns false.
    pub attempt: fn(&mut WriteCall<'_>) -> Result<bool, ErrorReply>,
    /// What its client waits for.
    pub awaited: AwaitedType,
    /// Whether it moves an element from its first key to its second. If so, it waits only for the first key, and its reply is not an array.
    pub moves: bool,
}

/// The context of a write command. Its keys are owned, and none of them is expired.
#[derive(Debug)]
pub struct WriteCall<'a> {
    pub keyspace: KeyWriter<'a>,
    pub args: Args<'a>,
    pub reply: ReplyWriter<'a>,
    /// Random choices, the same on all replicas.
    pub random: Random,
    /// The current time in the slot of the first key.
    pub time: SlotTime,
}

impl WriteCall<'_> {
    /// The time against which the command checks expiries.
    pub const fn now_ms(&self) -> u64 {
        self.time.now_ms
    }

    /// The order of a small hash or set that the command adds to.
    pub fn item_order(&self) -> ItemOrder {
        ItemOrder::of_level(self.keyspace.level())
    }

    pub fn find(&self, key: &[u8]) -> Option<&Record> {
        let record = self.keyspace.peek(key)?;
        record.touch(self.keyspace.log_time().get());
        Some(record)
    }

    pub fn text(&self, key: &[u8]) -> Result<Option<&Text>, ErrorReply> {
        self.find(key).map(text_of).transpose()
    }

    pub fn collection<C: Collection>(&self, key: &[u8]) -> Result<Option<&C>, ErrorReply> {
        self.find(key).map(collection_of).transpose()
    }

    /// Changes the collection that a key holds (see [`KeyWriter::edit_collection`]); another type is an error.
    #[inline]
    pub fn edit<C: Collection, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut C) -> (Changed, R),
    ) -> Result<R, ErrorReply> {
        let mut change = Some(change);
        let mut once =
            |collection: &mut C| change.take().map(|change| change(collection)).expect("called once at most");
        if let Some(result) = self.keyspace.edit_present(key, &mut once)? {
            return Ok(result);
        }
        Ok(self.keyspace.edit_collection(key, &mut once as &mut dyn FnMut(&mut C) -> (Changed, R)))
    }

    /// Signals that a key modified in place may now satisfy blocked clients.
    #[inline]
    pub fn note_ready(&mut self, key: &[u8]) {
        self.keyspace.note_ready(self.keyspace.selected(key));
    }

    /// An error if a string of `length` bytes is too long.
    pub fn check_length(&self, length: u64) -> CommandResult {
        if length > u64::from(self.keyspace.limits().value_bytes_max) {
            return Err(errors::STRING_TOO_LONG.into());
        }
        Ok(())
    }

    /// An error if an argument from `position` on is too long to be stored.
    pub fn check_lengths(&self, position: usize) -> CommandResult {
        self.args.from(position).try_for_each(|bytes| self.check_length(bytes.len() as u64))
    }

    /// The argument at `position` as a string value to be stored.
    #[inline(always)]
    pub fn value(&self, position: usize) -> Result<Value, ErrorReply> {
        let bytes = self.args.get(position);
        self.check_length(bytes.len() as u64)?;
        Ok(Value::String(Text::encode(bytes)))
    }
}

/// The context of a read command. Keys that are expired at `clock` count as absent.
#[derive(Debug)]
pub struct ReadCall<'a> {
    pub keyspace: &'a Keyspace,
    /// The client's database.
    pub selection: Selection,
    pub args: Args<'a>,
    pub reply: ReplyWriter<'a>,
    /// Log time, or a later time if the difference cannot affect the reply.
    pub clock: LogTime,
    /// The time at `clock` in the slot of the first key.
    pub time: SlotTime,
    /// The entry's seed, for a logged read. Its reply is cached, so all replicas must produce the same one.
    pub logged: Option<u64>,
    pub caller: Caller,
}

impl<'a> ReadCall<'a> {
    /// The time against which the command checks expiries.
    pub const fn now_ms(&self) -> u64 {
        self.time.now_ms
    }

    /// The record of a key, without noting the access.
    pub fn peek(&self, key: &[u8]) -> Option<&'a Record> {
        self.keyspace.live(FullKey::new(self.selection.database, key), self.clock)
    }

    pub fn find(&self, key: &[u8]) -> Option<&'a Record> {
        let record = self.peek(key)?;
        self.note_read(record);
        Some(record)
    }

    /// Notes an access to a record, for eviction.
    #[inline]
    pub fn note_read(&self, record: &Record) {
        let Keyspace { eviction, store, .. } = self.keyspace;
        eviction.note_read(store, self.selection.database, record, self.clock, self.logged.is_some());
    }

    /// The string that a key holds.
    pub fn text(&self, key: &[u8]) -> Result<Option<&'a Text>, ErrorReply> {
        self.find(key).map(text_of).transpose()
    }

    /// The collection that a key holds.
    pub fn collection<C: Collection>(&self, key: &[u8]) -> Result<Option<&'a C>, ErrorReply> {
        self.find(key).map(collection_of).transpose()
    }

    /// A random generator: seeded by the entry for a logged read, and otherwise local to this replica.
    pub fn random(&self) -> Random {
        Random::new(self.logged.unwrap_or_else(|| self.keyspace.draw()))
    }
}

/// The string of a record; any other type is an error.
pub fn text_of(record: &Record) -> Result<&Text, ErrorReply> {
    match &record.value {
        Value::String(text) => Ok(text),
        _ => Err(errors::WRONG_TYPE.into()),
    }
}

/// The collection of a record; any other type is an error.
pub fn collection_of<C: Collection>(record: &Record) -> Result<&C, ErrorReply> {
    C::of(&record.value).ok_or_else(|| errors::WRONG_TYPE.into())
}

/// An option keyword in upper case, without allocation. An argument too long to be a keyword becomes the empty word.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    letters: [u8; WORD_BYTES_MAX],
    length: usize,
}

const WORD_BYTES_MAX: usize = 16;

impl Word {
    pub fn of(argument: &[u8]) -> Self {
        let mut letters = [0; WORD_BYTES_MAX];
        let length = if argument.len() <= WORD_BYTES_MAX { argument.len() } else { 0 };
        letters[..length].copy_from_slice(&argument[..length]);
        letters.make_ascii_uppercase();
        Self { letters, length }
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.letters[..self.length]
    }
}

/// The maximum size of a reply with repeated members. Redis is limited here only by its memory.
const REPEATED_BYTES_MAX: u64 = 1 << 30;
/// The RESP framing overhead per member.
const FRAME_BYTES: u64 = 16;

/// Fails if `count` members, possibly repeated, of a collection of size `heap_bytes` would make too large a reply. A client-supplied count
/// must not be able to exhaust the process's memory.
pub fn check_repeated(heap_bytes: u64, length: usize, count: u64) -> Result<(), ErrorReply> {
    let each = heap_bytes / length.max(1) as u64 + FRAME_BYTES;
    if count.saturating_mul(each) > REPEATED_BYTES_MAX {
        return Err(errors::OUT_OF_RANGE.into());
    }
    Ok(())
}

pub fn integer(args: Args<'_>, position: usize) -> Result<i64, ErrorReply> {
    parse_i64(args.get(position)).ok_or_else(|| errors::NOT_AN_INTEGER.into())
}
