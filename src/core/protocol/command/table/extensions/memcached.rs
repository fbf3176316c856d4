//! Commands on strings with memcached's flags: two for clients of Redis, and those that [memcached's requests](crate::protocol::memcached)
//! become.

use crate::protocol::command::table::*;

const READS: &[KeySpec] = &[key(1, &[Ro, Access])];
const CHANGES: &[KeySpec] = &[key(1, &[Rw, Access, Update])];
const STORES: &[KeySpec] = &[key(1, &[Rw, Update])];
const READS_ALL: &[KeySpec] = &[key(1, &[Ro, Access]).through(-1, 1)];
const TOUCHES_ALL: &[KeySpec] = &[key(1, &[Rw, Access, Update]).through(-1, 2)];

// Their replies are of no use to scripts and transactions.
const READ: &[Flag] = &[Read, Fast, NoScript, NoMulti];
const WRITE: &[Flag] = &[Write, Fast, NoScript, NoMulti];
const GROW: &[Flag] = &[Write, DenyOom, Fast, NoScript, NoMulti];

const fn row(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    keys: &'static [KeySpec],
    summary: &'static str,
) -> CommandSpec {
    let row = command(name, arity).flags(flags).level(Level(1)).keys(keys).one_shard().categories(&[String]);
    row.docs(CommandGroup::String, "7.2.0", "O(1) for each key", summary)
}

#[rustfmt::skip]
pub(in crate::protocol::command::table) const MEMCACHED: &[CommandSpec] = &[
    row("mc.add", 5, &[Write, DenyOom, Fast], &[key(1, &[Ow, Insert])], "Sets a key with memcached's flags, if it does not exist."),
    row("mc.flags", 2, &[Read, Fast], READS, "Returns the flags that memcached's clients gave a key."),
    row("mc.get", -2, READ, READS_ALL, "Internal: memcached's get.").split(Merge::Interleave),
    row("mc.gets", -2, READ, READS_ALL, "Internal: memcached's gets.").split(Merge::Interleave),
    row("mc.gat", -3, WRITE, TOUCHES_ALL, "Internal: memcached's gat.").split(Merge::Concatenate).returns_values(),
    row("mc.gats", -3, WRITE, TOUCHES_ALL, "Internal: memcached's gats.").split(Merge::Concatenate).returns_values(),
    row("mc.store", -6, GROW, STORES, "Internal: memcached's set, add, replace, append, prepend and cas."),
    row("mc.delete", 2, WRITE, &[key(1, &[Rm, Delete])], "Internal: memcached's delete.").frees().ignores_values().only_removes(),
    row("mc.touch", 3, WRITE, STORES, "Internal: memcached's touch."),
    row("mc.incr", 3, GROW, CHANGES, "Internal: memcached's incr."),
    row("mc.decr", 3, GROW, CHANGES, "Internal: memcached's decr."),
    row("mc.mg", 3, READ, READS, "Internal: memcached's mg, read-only part."),
    row("mc.win", 5, WRITE, STORES, "Internal: sets the marker that memcached's mg requires."),
    row("mc.mgt", 3, WRITE, CHANGES, "Internal: memcached's mg with T.").returns_values(),
    row("mc.mgn", 3, GROW, CHANGES, "Internal: memcached's mg with N.").returns_values(),
    row("mc.ms", 4, GROW, STORES, "Internal: memcached's ms."),
    row("mc.md", 3, WRITE, &[key(1, &[Rw, Update, Delete])], "Internal: memcached's md."),
    row("mc.ma", 3, GROW, CHANGES, "Internal: memcached's ma."),
    row("mc.me", 3, READ, READS, "Internal: memcached's me."),
];
