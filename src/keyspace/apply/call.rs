//! What a command is handed: its arguments, the state, and where its reply goes; and how its function is
//! registered.

use std::borrow::Cow;

use crate::keyspace::blocking::AwaitedType;
use crate::keyspace::random::Random;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::store::{Keyspace, OtherType};
use crate::keyspace::value::{Collection, ItemOrder, Text, Value};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::{LogTime, Selection};

/// The error that a client gets, code first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorReply {
    /// A text of ours.
    Text(Cow<'static, str>),
    /// A text of ours, and then what the client sent.
    Quoting(&'static str, Vec<u8>),
}

impl ErrorReply {
    /// An error that ends with what the client sent: up to the first zero byte and without line ends, as in Redis.
    pub fn quoting(before: &'static str, quoted: &[u8]) -> Self {
        let mut quoted: Vec<u8> = quoted.iter().copied().take_while(|&byte| byte != 0).collect();
        while quoted.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
        Self::Quoting(before, quoted)
    }

    /// Appends the error.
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

/// A command that no shard carries out, or as what it is not: a read as a write.
pub const NOT_OF_A_SHARD: &str = "ERR this command is not one of a shard";

/// What a command returns: its reply is written, or it is this error and nothing else.
pub type CommandResult = Result<(), ErrorReply>;

/// What carries out a command.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// It changes state.
    Write(fn(&mut WriteCall<'_>) -> CommandResult),
    /// It changes nothing.
    Read(fn(&mut ReadCall<'_>) -> CommandResult),
    /// It changes state as soon as there is something for it.
    Block(&'static BlockingCommand),
    /// It changes nothing, and is in the log only to wait there.
    ReadOrBlock(fn(&mut ReadCall<'_>) -> CommandResult, &'static BlockingCommand),
}

pub use Handler::{Block, Read, ReadOrBlock, Write};

/// The functions of one file, each with the name of its command. The rest of what a command is stands in its row of the table
/// (`protocol/command/table`).
pub type Commands = &'static [(&'static str, Handler)];

/// A command whose client may have to wait.
#[derive(Debug)]
pub struct BlockingCommand {
    /// Carries it out if there is something for it; else it writes nothing and takes nothing.
    pub attempt: fn(&mut WriteCall<'_>) -> Result<bool, ErrorReply>,
    /// What its client waits for.
    pub awaited: AwaitedType,
    /// Whether it moves an element from its first key to its second: it does not wait for that one, and answers no array.
    pub moves: bool,
}

/// A command that changes state. Its keys are owned, and none of them is expired.
#[derive(Debug)]
pub struct WriteCall<'a> {
    /// The state.
    pub keyspace: &'a mut Keyspace,
    /// The arguments.
    pub args: Args<'a>,
    /// The reply.
    pub reply: ReplyWriter<'a>,
    /// Random choices, the same on all replicas.
    pub random: Random,
    /// The present, in the slot of the first key.
    pub time: SlotTime,
}

impl WriteCall<'_> {
    /// The time that the command lives in.
    pub const fn now_ms(&self) -> u64 {
        self.time.now_ms
    }

    /// The order of a small hash or set that the command adds to.
    pub const fn item_order(&self) -> ItemOrder {
        ItemOrder::of_level(self.keyspace.level)
    }

    /// The record of a key.
    pub fn find(&self, key: &[u8]) -> Option<&Record> {
        let record = self.keyspace.peek(key)?;
        record.touch(self.keyspace.log_time.get());
        Some(record)
    }

    /// The string that a key holds.
    pub fn text(&self, key: &[u8]) -> Result<Option<&Text>, ErrorReply> {
        self.find(key).map(text_of).transpose()
    }

    /// The collection that a key holds.
    pub fn collection<C: Collection>(&self, key: &[u8]) -> Result<Option<&C>, ErrorReply> {
        self.find(key).map(collection_of).transpose()
    }

    /// Changes the collection that a key holds (see [`Keyspace::edit_collection`]); another type is an error.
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
        Ok(self.keyspace.edit_collection(key, once))
    }

    /// Notes that those who wait for a key that was changed in place may find something now.
    #[inline]
    pub fn note_ready(&mut self, key: &[u8]) {
        let key = self.keyspace.selected(key);
        self.keyspace.blocking.note_ready(key);
    }

    /// An error if a string of `length` bytes is too long.
    pub fn check_length(&self, length: u64) -> CommandResult {
        if length > u64::from(self.keyspace.limits.value_bytes_max) {
            return Err(errors::STRING_TOO_LONG.into());
        }
        Ok(())
    }

    /// An error if an argument from `position` on is too long to be stored.
    pub fn check_lengths(&self, position: usize) -> CommandResult {
        self.args.from(position).try_for_each(|bytes| self.check_length(bytes.len() as u64))
    }

    /// The argument at `position` as a string value to be stored.
    pub fn value(&self, position: usize) -> Result<Value, ErrorReply> {
        let bytes = self.args.get(position);
        self.check_length(bytes.len() as u64)?;
        Ok(Value::String(Text::encode(bytes)))
    }
}

/// A command that reads. Keys that are expired at `clock` are absent.
#[derive(Debug)]
pub struct ReadCall<'a> {
    /// The state.
    pub keyspace: &'a Keyspace,
    /// The client's database.
    pub selection: Selection,
    /// The arguments.
    pub args: Args<'a>,
    /// The reply.
    pub reply: ReplyWriter<'a>,
    /// Log time, or later where no answer depends on the difference.
    pub clock: LogTime,
    /// The present then, in the slot of the first key.
    pub time: SlotTime,
    /// The randomness of the entry, for a read in the log: its reply is remembered, so all replicas must give the same.
    pub logged: Option<u64>,
}

impl<'a> ReadCall<'a> {
    /// The time that the command lives in.
    pub const fn now_ms(&self) -> u64 {
        self.time.now_ms
    }

    /// The record of a key, without noting the access.
    pub fn peek(&self, key: &[u8]) -> Option<&'a Record> {
        self.keyspace.live(FullKey::new(self.selection.database, key), self.clock)
    }

    /// The record of a key.
    pub fn find(&self, key: &[u8]) -> Option<&'a Record> {
        let record = self.peek(key)?;
        self.keyspace.note_read(self.selection.database, record, self.clock, self.logged.is_some());
        Some(record)
    }

    /// The string that a key holds.
    pub fn text(&self, key: &[u8]) -> Result<Option<&'a Text>, ErrorReply> {
        self.find(key).map(text_of).transpose()
    }

    /// The collection that a key holds.
    pub fn collection<C: Collection>(&self, key: &[u8]) -> Result<Option<&'a C>, ErrorReply> {
        self.find(key).map(collection_of).transpose()
    }

    /// Random choices: of the entry, or such that no two replicas need to make alike.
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

/// An option's word in capitals, without allocation. Longer words are no option's, and become nothing.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    letters: [u8; WORD_BYTES_MAX],
    length: usize,
}

const WORD_BYTES_MAX: usize = 16;

impl Word {
    /// The word that an argument is.
    pub fn of(argument: &[u8]) -> Self {
        let mut letters = [0; WORD_BYTES_MAX];
        let length = if argument.len() <= WORD_BYTES_MAX { argument.len() } else { 0 };
        letters[..length].copy_from_slice(&argument[..length]);
        letters.make_ascii_uppercase();
        Self { letters, length }
    }

    /// Its letters.
    pub fn as_slice(&self) -> &[u8] {
        &self.letters[..self.length]
    }
}

/// What a reply with repeated members may take at most; Redis has no limit here but its memory.
const REPEATED_BYTES_MAX: u64 = 1 << 30;
/// What frames a member in a reply.
const FRAME_BYTES: u64 = 16;

/// A client's number must not end the process: an error if so many members of a collection that takes `heap_bytes`, some of them more than
/// once, would take too much memory.
pub fn check_repeated(heap_bytes: u64, length: usize, count: u64) -> Result<(), ErrorReply> {
    let each = heap_bytes / length.max(1) as u64 + FRAME_BYTES;
    if count.saturating_mul(each) > REPEATED_BYTES_MAX {
        return Err(errors::OUT_OF_RANGE.into());
    }
    Ok(())
}

/// The argument at `position` as an integer.
pub fn integer(args: Args<'_>, position: usize) -> Result<i64, ErrorReply> {
    parse_i64(args.get(position)).ok_or_else(|| errors::NOT_AN_INTEGER.into())
}
