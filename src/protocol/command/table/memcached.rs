//! Commands on strings with memcached's flags.

use super::*;

#[rustfmt::skip]
pub(super) const MEMCACHED: &[CommandSpec] = &[
    command("mc.add", 5).flags(&[Write, DenyOom, Fast]).level(Level(1))
        .keys(&[key(1, &[Ow, Insert])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "7.2.0", "O(1)", "Sets a key with memcached's flags, if it does not exist."),
    command("mc.flags", 2).flags(&[Read, Fast]).level(Level(1))
        .keys(&[key(1, &[Ro, Access])]).one_shard().categories(&[String])
        .docs(CommandGroup::String, "7.2.0", "O(1)", "Returns the flags that memcached's clients gave a key."),
];
