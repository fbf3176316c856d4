//! Commands that only proxies send, for [hosted reads](crate::protocol::internal::hosted). No feature level has them, so clients and
//! scripts can neither call them nor list them.

use crate::protocol::command::table::*;

const NO_LEVEL: Level = Level(u8::MAX);

const fn row(name: &'static str, arity: i8, keys: &'static [KeySpec], summary: &'static str) -> CommandSpec {
    let row = command(name, arity).flags(&[Read, NoScript, NoMulti]).level(NO_LEVEL).keys(keys).one_shard();
    row.docs(CommandGroup::Generic, "8.8.0", "O(N)", summary)
}

pub(in crate::protocol::command) const INTERNAL: &[CommandSpec] = &[
    row("read.copy", -3, &[key(1, &[Ro, Access]).through(-2, 1)], "Returns copies of values.")
        .split(Merge::Interleave)
        .costs(Cost::Copies),
    row("read.host", -4, &[key(3, &[Ro, Access]).through(-1, 1)], "Runs a read with copies of other shards' values.")
        .costs(Cost::Hosts),
];

impl CommandSpec {
    /// Whether only proxies send it.
    pub const fn is_internal(&self) -> bool {
        self.level.0 == NO_LEVEL.0
    }
}
