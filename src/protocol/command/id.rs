//! Commands as numbers, and names for those that code tells apart.

use std::fmt;

use super::table::COMMANDS;

/// Which command: the number of its row in the table. A subcommand has that of its container.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CommandId(u16);

impl CommandId {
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
    Ping Quit ReadOnly ReadWrite Reset Role Save Select Shutdown SlowLog SwapDb Time Unwatch Wait Watch
    // By how they name keys and time-outs.
    BitField BLMove BLMPop BRPopLPush BZMPop Move MSet MSetNx Set
    // By proxies, which count what they find.
    Get MGet
    // By how long a value they make.
    BitOp Copy SetBit SetRange SUnionStore ZUnionStore
    // By shards, as commands on all keys.
    DbSize FlushAll FlushDb Keys RandomKey Scan
    // By the node that relays them.
    Publish PubSub SPublish
    // By how they name a script.
    Eval Eval_Ro FCall FCall_Ro Script
    // By how they are undone.
    Append
}
