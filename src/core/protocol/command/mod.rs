//! The command table: each command's name, arity, key positions and routing.
//!
//! One table serves routing, `COMMAND` and apply. A command that is not in it does not exist.

mod blocking;
mod effort;
pub mod flags;
mod id;
mod keys;
pub mod lookup;
mod slots;
mod sort_pattern;
mod stream_read;
mod swap;
mod table;
mod task_take;
pub mod unsupported;

pub use blocking::{ASK_AGAIN, blocking_timeout, timeout_position};
pub use effort::{Cost, Work};
pub use flags::{Category, Flag, KeyFlag};
pub use id::{CommandId, CommandRow};
pub use keys::{KeyPlace, KeyPositions, KeySpec, set_reads_value};
pub use lookup::{
    CommandError, all, all_with_foreign, by_id, command_of, lookup, lookup_full, resolve, resolve_at,
    resolve_replicated, resolve_with_foreign,
};
pub use slots::KeySlots;
pub use sort_pattern::SortPattern;
pub use stream_read::StreamRead;
pub use swap::swapped_databases;
pub use task_take::TakeRequest;

use super::resp::request::Args;
use crate::topology::Level;

/// Where a command is executed, and how partial replies are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The process that has the client's connection.
    Connection,
    /// One shard, which owns all keys of the command.
    OneShard,
    /// Scatter-gather over the shards of its keys; the proxy merges the replies.
    Split(Merge),
    /// Every shard; the proxy merges the replies.
    EveryShard(Merge),
    /// The shard of the slot that the cursor names.
    Cursor,
    /// One shard, after the process that has the connection has [prepared it](crate::protocol::script).
    Script,
    /// A proxy, which turns it into [tasks](crate::protocol::search::Task) for all shards, or a change of the list of indexes.
    Search,
}

/// How the replies to the parts of a request are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// Arrays, one value per key, back in the order of the keys (MGET).
    Interleave,
    /// `+OK` from all (MSET, FLUSHALL).
    AllOk,
    /// The sum of integers (DEL, EXISTS, DBSIZE).
    Sum,
    /// Arrays one after the other (KEYS).
    Concatenate,
    /// One of the non-null replies (RANDOMKEY).
    AnyOne,
    /// The element-wise minimum of integer arrays (SCRIPT EXISTS).
    Least,
    /// Queue statistics, combined into one map (TASK.INFO). Fields are summed up to [`Self::FIRST_MAXIMUM`].
    Counts,
}

impl Merge {
    /// The line of [`Self::Counts`] from which fields use the maximum: the age of the oldest task, and the settings that all parts share.
    pub const FIRST_MAXIMUM: &[u8] = b"oldest\r\n";
}

/// What a task queue command needs before it is routed. Such a command may access keys that it does not name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueHandling {
    /// A request to a partitioned queue is rewritten into requests to its [parts](super::queue_parts).
    Plain,
    /// Like `Plain`, and its `TZ` option is validated.
    ChecksTimeZone,
    /// Like `Plain`. With queues on several shards, it tries one shard at a time.
    TakesInTurn,
    /// It is internal to the beanstalkd port, and refused on any other.
    BeanstalkOnly,
}

/// What a write can do to the elements that earlier writes added to its key for blocked clients. Group commit needs to know, because
/// these clients are served only after the whole group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaiterEffect {
    /// It may take or displace them.
    MayTake,
    /// It leaves them if the time to live in its second argument is positive.
    SetsTimeToLive,
    /// It adds at most one stream entry, and removes entries only as `MAXLEN` or `MINID` directs.
    TrimsStream,
    /// It sets scores, so without `INCR` an exact repetition changes nothing.
    SetsScores,
    /// It displaces them only for clients that pop from this end of the list.
    Pushes { is_left: bool },
}

/// How a command takes from its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taking {
    /// From the first non-empty key.
    First,
    /// From the first key, pushing the element to the second.
    Moving,
    /// From each stream that has something.
    Streams,
}

/// One command, or one subcommand of a command.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    /// The command's ID. A subcommand has its container's ID.
    pub id: CommandId,
    /// The subcommand's row, if this is a subcommand in the table.
    subcommand_row: Option<CommandRow>,
    /// In lower case; a subcommand's is `container|subcommand`.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative value gives the minimum.
    pub arity: i8,
    pub flags: flags::Flags,
    pub keys: &'static [KeySpec],
    pub route: Route,
    /// `None` unless it is a task queue command.
    pub queue: Option<QueueHandling>,
    pub waiter_effect: WaiterEffect,
    /// If so, it can wake a blocked `BLMOVE`, which writes to a key that this command does not name.
    pub may_create_list: bool,
    /// `None` follows from the flags; see [`Self::work`] and [`Self::cost`].
    work: Option<Work>,
    cost: Option<Cost>,
    /// Whether it is a write whose reply holds stored values, and so may be much larger than its request.
    pub returns_values: bool,
    /// Whether it never looks at the present values of its keys, so that cold ones stay on disk.
    pub ignores_values: bool,
    /// If it has one, it is executed key by key across shards, so that no value travels between them.
    pub taking: Option<Taking>,
    /// Whether it removes whole keys and changes no value.
    pub only_removes: bool,
    /// Whether it adds nothing but its cached reply, so that a node that is critically short of memory still runs it.
    pub frees: bool,
    /// Whether an import can repeat it and get Redis's result. Not if it reads undeclared keys, or its last bits depend on the platform.
    pub is_repeatable: bool,
    /// Whether its arguments come in pairs, which an arity cannot express.
    takes_pairs: bool,
    pub categories: flags::Categories,
    /// Hints for clients that route.
    pub tips: &'static [&'static str],
    /// The documentation group. The transactions group also selects the commands that `proxy/clients/transaction/` handles.
    pub group: CommandGroup,
    /// The Redis version that introduced it.
    pub since: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
    /// The Redis version that deprecated it, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    pub subcommands: &'static [CommandSpec],
    /// The feature level that introduces it.
    pub level: Level,
}

impl CommandSpec {
    /// The row under which statistics count it.
    #[inline]
    pub const fn row(&self) -> CommandRow {
        match self.subcommand_row {
            Some(row) => row,
            None => self.id.row(),
        }
    }

    /// Whether it changes data, so that it goes through the log.
    pub const fn is_write(&self) -> bool {
        self.flags.has(Flag::Write)
    }

    /// Whether it is one of Pontoon's task queue or group commands.
    pub const fn is_of_queues(&self) -> bool {
        matches!(self.group, CommandGroup::Task | CommandGroup::Group)
    }

    /// Whether Redis implements it in a module.
    pub const fn is_of_modules(&self) -> bool {
        matches!(self.group, CommandGroup::Json | CommandGroup::Bloom | CommandGroup::Search)
    }

    /// Whether a wait that times out returns an empty array instead of null, because task workers iterate over the result.
    pub fn times_out_empty(&self) -> bool {
        self.queue == Some(QueueHandling::TakesInTurn)
    }

    /// Whether it sends a message.
    pub const fn publishes(&self) -> bool {
        matches!(self.id, CommandId::Publish | CommandId::SPublish)
    }

    /// The last part of the name: `get` of `config|get`.
    pub fn own_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, own)| own)
    }

    /// The subcommand with this name, in whatever case; the command itself, if it has none.
    pub fn subcommand(&'static self, name: &[u8]) -> Option<&'static Self> {
        if self.subcommands.is_empty() {
            return Some(self);
        }
        self.subcommands.iter().find(|subcommand| subcommand.own_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Whether a request of `count` arguments, the name included, has the right number of them.
    pub const fn accepts(&self, count: usize) -> bool {
        if self.arity >= 0 { count == self.arity as usize } else { count >= self.arity.unsigned_abs() as usize }
    }

    /// The legacy first key, last key and step of `COMMAND`. Only `Run` specifications count, and adjacent ones are merged.
    pub fn key_range(&self) -> (i64, i64, i64) {
        let mut range = (0, 0, 0);
        for spec in self.keys {
            let KeyPlace::Run { first, last, step } = spec.place else { continue };
            let end = if last < 0 { last.into() } else { i64::from(first) + i64::from(last) };
            if range.2 == 0 {
                range = (first.into(), end, step.into());
            } else if range.1 == i64::from(first) - 1 {
                range.1 = end;
            }
        }
        range
    }

    /// The distance of one key to the next, in commands whose keys are one run.
    pub fn key_step(&self) -> usize {
        match self.keys.first().map(|spec| spec.place) {
            Some(KeyPlace::Run { step, .. }) => step.into(),
            _ => 1,
        }
    }

    /// The number of arguments that follow such a run and apply to all its keys, like the path of `JSON.MGET`.
    pub fn trailing_arguments(&self) -> usize {
        match self.keys.first().map(|spec| spec.place) {
            Some(KeyPlace::Run { last: last @ ..0, .. }) => usize::from(last.unsigned_abs()) - 1,
            _ => 0,
        }
    }

    /// Whether the reply to a request depends only on the keys that it names.
    #[inline]
    pub fn reads_named_keys(&self, args: Args<'_>) -> bool {
        matches!(self.route, Route::OneShard | Route::Split(Merge::Interleave | Merge::Sum))
            && self.flags.has(Flag::Read)
            && !self.is_write()
            && !self.is_sort()
            && !self.is_of_queues()
            && !self.may_wait(args)
            && self.id != CommandId::Watch
            && self.key_positions(args).next().is_some()
    }

    /// Where the keys are in a request, in order. Positions are never past the end.
    pub const fn key_positions<'a>(&self, args: Args<'a>) -> KeyPositions<'a> {
        KeyPositions::new(self.keys, args)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the words are Redis's")]
pub enum CommandGroup {
    Bitmap,
    Bloom,
    Cluster,
    Connection,
    Generic,
    Geo,
    Group,
    Hash,
    HyperLogLog,
    Json,
    List,
    PubSub,
    Scripting,
    Search,
    Server,
    Set,
    SortedSet,
    Stream,
    String,
    Task,
    Transactions,
}

impl CommandGroup {
    /// The word in `COMMAND DOCS`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bitmap => "bitmap",
            Self::Bloom => "bf",
            Self::Cluster => "cluster",
            Self::Connection => "connection",
            Self::Generic => "generic",
            Self::Geo => "geo",
            Self::Group => "group",
            Self::Hash => "hash",
            Self::HyperLogLog => "hyperloglog",
            Self::Json => "json",
            Self::List => "list",
            Self::PubSub => "pubsub",
            Self::Scripting => "scripting",
            Self::Search => "search",
            Self::Server => "server",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::String => "string",
            Self::Task => "task",
            Self::Transactions => "transactions",
        }
    }
}
