//! Numeric command IDs, with constants for the commands that code handles specially.

use std::fmt;

use super::table::{COMMANDS, SUBCOMMAND_COUNT};

/// A command's row number in the table. A subcommand has its container's ID.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CommandId(u16);

/// Identifies a command or subcommand. Unlike with `CommandId`, each subcommand has its own number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandRow {
    id: CommandId,
    number: u16,
}

impl CommandRow {
    /// The length of an array indexed by row number.
    pub const COUNT: usize = CommandId::COUNT + SUBCOMMAND_COUNT;

    /// The number, below [`COUNT`](Self::COUNT).
    #[inline]
    pub const fn number(self) -> usize {
        self.number as usize
    }

    /// The command, or the subcommand's container.
    pub const fn id(self) -> CommandId {
        self.id
    }

    /// The row of the subcommand at this index among all subcommands.
    pub(super) const fn of_subcommand(id: CommandId, place: usize) -> Self {
        Self { id, number: (CommandId::COUNT + place) as u16 }
    }
}

impl CommandId {
    /// See `CommandSpec::returns_values`.
    #[inline]
    pub fn returns_values(self) -> bool {
        COMMANDS.get(self.number()).is_some_and(|spec| spec.returns_values)
    }

    /// Whether a replica without a leader may answer it, for a task queue with `ORPHAN yes`.
    pub const fn may_run_orphaned(self) -> bool {
        matches!(self, Self::TaskTake | Self::TaskRelease | Self::TaskGet)
    }

    /// Defined by hand, like those below, because the command's name is not a Rust identifier.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const RestoreAsking: Self = Self::named("restore-asking");
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportHeld: Self = Self::named("import.held");
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportHold: Self = Self::named("import.hold");
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportHolder: Self = Self::named("import.holder");
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportRelease: Self = Self::named("import.release");
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const JsonDebug: Self = Self::named("json.debug");
    /// beanstalkd's `reserve`, where it may wait.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const BsReserve: Self = Self::named("bs.reserve");
    /// memcached's `mg` as a read.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const McMg: Self = Self::named("mc.mg");
    /// The write that an `mg` may trigger.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const McWin: Self = Self::named("mc.win");
    /// The two steps of a [hosted read](crate::protocol::internal::hosted).
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ReadCopy: Self = Self::named("read.copy");
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ReadHost: Self = Self::named("read.host");
    /// The shared ID of all commands that only Redis servers implement.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const Foreign: Self = Self(0);
    /// The length of an array indexed by command ID.
    pub const COUNT: usize = COMMANDS.len() + 1;

    /// The number, below [`COUNT`](Self::COUNT).
    #[inline]
    pub const fn number(self) -> usize {
        self.0 as usize
    }

    /// The row of the command itself.
    #[inline]
    pub const fn row(self) -> CommandRow {
        CommandRow { id: self, number: self.0 }
    }

    /// Whether it is one of those that only Redis servers know.
    pub(super) const fn is_foreign(self) -> bool {
        self.0 == Self::Foreign.0
    }

    /// The command in this row.
    pub(super) const fn of_row(row: usize) -> Self {
        Self(row as u16 + 1)
    }

    /// Looks up a command at compile time, ignoring case. An unknown name fails to compile.
    pub const fn named(name: &str) -> Self {
        let mut row = 0;
        while row < COMMANDS.len() {
            if COMMANDS[row].name.eq_ignore_ascii_case(name) {
                return COMMANDS[row].id;
            }
            row += 1;
        }
        panic!("{}", name)
    }
}

impl fmt::Debug for CommandId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(super::by_id(*self).map_or("foreign", |spec| spec.name))
    }
}

macro_rules! told_apart {
    ($($name:ident)*) => {
        #[allow(non_upper_case_globals, missing_docs, reason = "each is the name of its row")]
        impl CommandId {
            $(pub const $name: Self = Self::named(stringify!($name));)*
        }
    };
}

// Most commands need no constant, because a shard dispatches them by number.
told_apart! {
    // Answered without a shard.
    Acl Auth Client Cluster Command Config Debug Discard Echo Exec Function Hello Info LastSave Latency Lolwut Memory Module Multi Object
    PfSelfTest Ping Quit ReadOnly ReadWrite Reset Role Save Select Shutdown SlowLog SwapDb Time Unwatch Wait Watch
    Asking BgRewriteAof BgSave Failover Migrate Monitor PSync ReplConf ReplicaOf SlaveOf Sync WaitAof CommandLog Sentinel
    // Its place in a transaction matters.
    Once
    // Special key or timeout arguments.
    BitField BLMove BLMPop BRPopLPush BZMPop DelEx Move Set
    // Proxies count their hits.
    Get MGet
    // The size of the resulting value matters.
    BitOp Copy PfMerge SetBit SetRange SUnionStore ZUnionStore
    // Shards run them over all keys.
    DbSize FlushAll FlushDb Keys RandomKey Scan
    // Relayed by a node.
    Publish PubSub SPublish
    // They differ in how they name a script.
    Eval Eval_Ro FCall FCall_Ro Script
    // They wait for entries, or are answered without a shard.
    XGroup XInfo XRead XReadGroup
    // An import rewrites it.
    XAdd
    // Their patterns name further keys.
    Sort Sort_Ro
    // Special undo handling.
    Append
}

#[allow(non_upper_case_globals, missing_docs, reason = "each is the name of its row, which has a dot")]
impl CommandId {
    pub const TaskPut: Self = Self::named("task.put");
    pub const TaskGet: Self = Self::named("task.get");
    pub const TaskRelease: Self = Self::named("task.release");
    pub const GroupJoin: Self = Self::named("group.join");
    pub const TaskTake: Self = Self::named("task.take");
    pub const FtAggregate: Self = Self::named("ft.aggregate");
    pub const FtAliasAdd: Self = Self::named("ft.aliasadd");
    pub const FtAliasDel: Self = Self::named("ft.aliasdel");
    pub const FtAliasUpdate: Self = Self::named("ft.aliasupdate");
    pub const FtAlter: Self = Self::named("ft.alter");
    pub const FtCreate: Self = Self::named("ft.create");
    pub const FtCursor: Self = Self::named("ft.cursor");
    pub const FtDropIndex: Self = Self::named("ft.dropindex");
    pub const FtHybrid: Self = Self::named("ft.hybrid");
    pub const FtInfo: Self = Self::named("ft.info");
    pub const FtList: Self = Self::named("ft._list");
    pub const FtSearch: Self = Self::named("ft.search");
    pub const FtTagVals: Self = Self::named("ft.tagvals");
}
