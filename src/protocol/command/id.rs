//! Commands as numbers, and names for those that code tells apart.

use std::fmt;

use super::table::{COMMANDS, SUBCOMMAND_COUNT};

/// Which command: the number of its row in the table. A subcommand has that of its container.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CommandId(u16);

/// Which command or subcommand: each has a number of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandRow {
    id: CommandId,
    number: u16,
}

impl CommandRow {
    /// The length of an array with a place for each number.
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

    /// The subcommand in this place among those of all commands.
    pub(super) const fn of_subcommand(id: CommandId, place: usize) -> Self {
        Self { id, number: (CommandId::COUNT + place) as u16 }
    }
}

impl CommandId {
    /// Its name is no identifier.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const RestoreAsking: Self = Self::named("restore-asking");
    /// Its name is no identifier.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportHeld: Self = Self::named("import.held");
    /// Its name is no identifier.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportHold: Self = Self::named("import.hold");
    /// Its name is no identifier.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportHolder: Self = Self::named("import.holder");
    /// Its name is no identifier.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const ImportRelease: Self = Self::named("import.release");
    /// beanstalkd's `reserve`, where it may wait.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const BsReserve: Self = Self::named("bs.reserve");
    /// memcached's `mg` as a read.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const McMg: Self = Self::named("mc.mg");
    /// The write that may follow from that.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const McWin: Self = Self::named("mc.win");
    /// What only Redis servers know, all together.
    #[allow(non_upper_case_globals, reason = "as the names below")]
    pub const Foreign: Self = Self(0);
    /// The length of an array with a place for each number.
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

    /// The command with this name, in whatever case. For constants: a name that is in no row does not compile.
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
        let row = self.number().checked_sub(1).and_then(|row| COMMANDS.get(row));
        f.write_str(row.map_or("foreign", |spec| spec.name))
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

// Most commands need no name here: a shard finds their functions by their numbers.
told_apart! {
    // Answered without a shard.
    Acl Auth Client Cluster Command Config Debug Discard Echo Exec Function Hello Info LastSave Latency Lolwut Memory Module Multi Object
    PfSelfTest Ping Quit ReadOnly ReadWrite Reset Role Save Select Shutdown SlowLog SwapDb Time Unwatch Wait Watch
    Asking BgRewriteAof BgSave Failover Migrate Monitor PSync ReplConf ReplicaOf SlaveOf Sync WaitAof
    // By how they name keys and time-outs.
    BitField BLMove BLMPop BRPopLPush BZMPop Move MSet MSetNx Set
    // By proxies, which count what they find.
    Get MGet
    // By how long a value they make.
    BitOp Copy PfMerge SetBit SetRange SUnionStore ZUnionStore
    // By shards, as commands on all keys.
    DbSize FlushAll FlushDb Keys RandomKey Scan
    // By the node that relays them.
    Publish PubSub SPublish
    // By how they name a script.
    Eval Eval_Ro FCall FCall_Ro Script
    // By how they wait for entries, or are answered without a shard.
    XGroup XInfo XRead XReadGroup
    // By how they are undone.
    Append
}

#[allow(non_upper_case_globals, missing_docs, reason = "each is the name of its row, which has a dot")]
impl CommandId {
    pub const TaskPut: Self = Self::named("task.put");
    pub const TaskGet: Self = Self::named("task.get");
    pub const TaskRelease: Self = Self::named("task.release");
    pub const GroupJoin: Self = Self::named("group.join");
    pub const TaskTake: Self = Self::named("task.take");
}
