//! The commands of Redis's search module. A proxy adds an argument to each, so no arity is exact.

use crate::protocol::command::Flag::{DenyOom, NoMulti, NoScript, Read, Write};
use crate::protocol::command::flags::Flags;
use crate::protocol::command::table::command;
use crate::protocol::command::{Category, CommandGroup, CommandSpec, Cost, Flag, Route, Work};
use crate::topology::history::{SEARCH_EXTENSIONS_FROM, SEARCH_FROM};

const READS: &[Flag] = &[Read, NoScript, NoMulti];
const ADDS: &[Flag] = &[Write, DenyOom, NoScript, NoMulti];
const REMOVES: &[Flag] = &[Write, NoScript, NoMulti];

/// Searches are metered as they run, so they need no estimate.
const fn row(name: &'static str, arity: i8, flags: &[Flag], summary: &'static str) -> CommandSpec {
    let spec = command(name, arity)
        .flags(flags)
        .categories(&[Category::Search])
        .level(SEARCH_FROM)
        .does(Work::Little)
        .costs(Cost::Constant)
        .not_repeatable();
    CommandSpec { route: Route::Search, ..spec.docs(CommandGroup::Search, "8.0.0", "Depends on the index.", summary) }
}

/// As in Redis, these only read, but are not in `@read`.
const fn inspects(name: &'static str, arity: i8, summary: &'static str) -> CommandSpec {
    CommandSpec { flags: Flags::of(READS), ..row(name, arity, &[], summary) }
}

pub(in crate::protocol::command::table) const SEARCH: &[CommandSpec] = &[
    inspects("ft._list", -1, "Lists the indexes."),
    row("ft.aggregate", -3, READS, "Groups, computes and sorts the values of matching documents."),
    row("ft.aliasadd", -3, ADDS, "Gives an index another name."),
    row("ft.aliasdel", -2, REMOVES, "Removes an alias.").frees(),
    row("ft.aliasupdate", -3, ADDS, "Adds an alias, or points it at another index."),
    row("ft.alter", -5, ADDS, "Adds fields to an index."),
    row("ft.create", -3, ADDS, "Creates an index over hashes or JSON documents."),
    row("ft.cursor", -4, READS, "Reads or deletes the remaining rows of an aggregation."),
    row("ft.dropindex", -2, REMOVES, "Removes an index, and optionally its documents.").frees(),
    row("ft.hybrid", -7, READS, "Fuses the results of a text search and a vector search.")
        .level(SEARCH_EXTENSIONS_FROM),
    inspects("ft.info", -2, "Describes an index."),
    row("ft.search", -3, READS, "Returns the documents that match a query."),
    inspects("ft.tagvals", -3, "Returns the distinct tags of a field."),
];
