//! The commands of the JSON and Bloom filter modules that come with Redis 8.

use crate::protocol::command::table::Category::{Bloom, Json};
use crate::protocol::command::table::*;
use crate::topology::history::{JSON_8_8_FROM, MODULE_TYPES_FROM};

const READS: &[KeySpec] = &[key(1, &[Ro, Access])];
/// Every write depends on the present value, and most return something about it.
const UPDATES: &[KeySpec] = &[key(1, &[Rw, Access, Update])];
const INSERTS: &[KeySpec] = &[key(1, &[Rw, Access, Insert])];
const DELETES: &[KeySpec] = &[key(1, &[Rw, Access, Delete])];

/// The commands report their own work to scripts. An import fetches their keys again instead of repeating them, because a server's settings
/// and version affect what they store.
const fn row(name: &'static str, arity: i8, flags: &[Flag], keys: &'static [KeySpec]) -> CommandSpec {
    command(name, arity)
        .flags(flags)
        .keys(keys)
        .one_shard()
        .level(MODULE_TYPES_FROM)
        .does(Work::Little)
        .not_repeatable()
}

const fn json(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    keys: &'static [KeySpec],
    summary: &'static str,
) -> CommandSpec {
    let spec = row(name, arity, flags, keys).categories(&[Json]).costs(Cost::Documents);
    spec.docs(CommandGroup::Json, "8.0.0", "O(N) where N is the size of the document.", summary)
}

const fn bloom(
    name: &'static str,
    arity: i8,
    flags: &[Flag],
    keys: &'static [KeySpec],
    summary: &'static str,
) -> CommandSpec {
    let spec = row(name, arity, flags, keys).categories(&[Bloom]).costs(Cost::Filters);
    spec.docs(
        CommandGroup::Bloom,
        "8.0.0",
        "O(K) for each item, where K is the number of hashes in all layers.",
        summary,
    )
}

const ADDS: &[Flag] = &[Write, DenyOom];

#[rustfmt::skip]
pub(in crate::protocol::command::table) const JSON: &[CommandSpec] = &[
    json("json.arrappend", -4, ADDS, INSERTS, "Appends values to arrays."),
    json("json.arrindex", -4, &[Read], READS, "Returns the first index of a value in arrays."),
    json("json.arrinsert", -5, ADDS, INSERTS, "Inserts values into arrays."),
    json("json.arrlen", -2, &[Read], READS, "Returns the lengths of arrays."),
    json("json.arrpop", -2, &[Write], DELETES, "Removes and returns an element of arrays.").frees().returns_values(),
    json("json.arrtrim", 5, &[Write], DELETES, "Keeps only a range of arrays.").frees(),
    json("json.clear", -2, &[Write], DELETES, "Empties arrays and objects, and sets numbers to zero.").frees(),
    command("json.debug", -2).level(MODULE_TYPES_FROM).does(Work::Little).costs(Cost::Documents)
        .docs(CommandGroup::Json, "8.0.0", "Depends on subcommand.", "Inspects a document.")
        .subcommands(&[
            command("json.debug|help", 2).flags(&[Loading, Stale]).categories(&[Json]).level(MODULE_TYPES_FROM)
                .docs(CommandGroup::Json, "8.0.0", "O(1)", "Lists the subcommands."),
            json("json.debug|memory", -3, &[Read], &[key(2, &[Ro, Access])], "Returns the sizes of values."),
        ]),
    json("json.del", -2, &[Write], DELETES, "Removes values.").frees(),
    json("json.forget", -2, &[Write], DELETES, "Removes values.").frees(),
    json("json.get", -2, &[Read], READS, "Returns values as JSON text."),
    json("json.merge", 4, ADDS, UPDATES, "Applies a merge patch to values."),
    json("json.mget", -3, &[Read], &[key(1, &[Ro, Access]).through(-2, 1)], "Returns the values at a path in several documents.")
        .split(Merge::Interleave),
    json("json.mset", -4, ADDS, &[key(1, &[Rw, Access, Update]).through(-1, 3)], "Sets values in several documents atomically."),
    json("json.numincrby", 4, ADDS, UPDATES, "Adds to numbers.").returns_values(),
    json("json.nummultby", 4, ADDS, UPDATES, "Multiplies numbers.").returns_values(),
    json("json.numpowby", 4, ADDS, UPDATES, "Raises numbers to a power.").returns_values().level(JSON_8_8_FROM),
    json("json.objkeys", -2, &[Read], READS, "Returns the names in objects."),
    json("json.objlen", -2, &[Read], READS, "Returns the numbers of members in objects."),
    json("json.resp", -2, &[Read], READS, "Returns values as nested arrays."),
    json("json.set", -4, ADDS, UPDATES, "Sets a document, or values in it."),
    json("json.strappend", -3, ADDS, INSERTS, "Appends to strings."),
    json("json.strlen", -2, &[Read], READS, "Returns the lengths of strings."),
    json("json.toggle", -2, ADDS, UPDATES, "Inverts booleans."),
    json("json.type", -2, &[Read], READS, "Returns the types of values."),
];

#[rustfmt::skip]
pub(in crate::protocol::command::table) const BLOOM: &[CommandSpec] = &[
    bloom("bf.add", 3, &[Write, DenyOom, Fast], INSERTS, "Adds an item to a filter."),
    bloom("bf.card", 2, &[Read, Fast], READS, "Returns the number of items that were added to a filter."),
    bloom("bf.exists", 3, &[Read, Fast], READS, "Tests whether an item may be in a filter."),
    bloom("bf.info", -2, &[Read, Fast], READS, "Returns the capacity and size of a filter."),
    bloom("bf.insert", -4, ADDS, INSERTS, "Adds items to a filter, with options for creating it."),
    bloom("bf.madd", -3, ADDS, INSERTS, "Adds items to a filter."),
    bloom("bf.mexists", -3, &[Read], READS, "Tests whether items may be in a filter."),
    bloom("bf.reserve", -4, ADDS, INSERTS, "Creates a filter with an error rate and a capacity."),
];
