//! Commands on streams.

use super::Category::{Blocking as Blocks, Stream};
use super::*;
use crate::topology::history::{REDIS_8_FROM, STREAMS_FROM};

const VARIES: &[&str] = &["nondeterministic_output"];
const READS: &[KeySpec] = &[key(1, &[Ro, Access])];
const UPDATES: &[KeySpec] = &[key(1, &[Rw, Update])];
const DELETES: &[KeySpec] = &[key(1, &[Rw, Delete])];
const ADDS: &[KeySpec] = &[UPDATES[0].note("It may trim too, so it updates.")];
const LISTED: &[KeySpec] = &[READS[0].at(KeyPlace::Streams)];
const ACKNOWLEDGES: &[KeySpec] = &[key(1, &[Rw, Update, Delete])];
const SECOND_READ: &[KeySpec] = &[key(2, &[Ro, Access])];
const SECOND_INSERT: &[KeySpec] = &[key(2, &[Rw, Insert])];
const SECOND_DELETE: &[KeySpec] = &[key(2, &[Rw, Delete])];

const fn row(name: &'static str, arity: i8, flags: &[Flag], keys: &'static [KeySpec]) -> CommandSpec {
    command(name, arity).flags(flags).keys(keys).one_shard().categories(&[Stream])
}

const fn help(name: &'static str) -> CommandSpec {
    command(name, 2).flags(&[Loading, Stale]).categories(&[Stream]).about("5.0.0", "O(1)", "Lists the subcommands.")
}

impl CommandSpec {
    const fn about(self, since: &'static str, complexity: &'static str, summary: &'static str) -> Self {
        self.level(STREAMS_FROM).docs(CommandGroup::Stream, since, complexity, summary)
    }
}

const ONE: &str = "O(log(N))";
const EACH: &str = "O(M*log(N)) for M entries";
const RUN: &str = "O(log(N)+M) for M entries";

#[rustfmt::skip]
pub(super) const STREAMS: &[CommandSpec] = &[
    row("xack", -4, &[Write, Fast], UPDATES).frees().about("5.0.0", EACH, "Acknowledges entries that were delivered to a group.")
        .does(Work::Streams),
    row("xackdel", -6, &[Write, Fast], ACKNOWLEDGES).frees().about("8.2.0", EACH, "Acknowledges entries, and deletes them.")
        .level(REDIS_8_FROM).does(Work::Streams).costs(Cost::Streams),
    row("xadd", -5, &[Write, DenyOom, Fast], ADDS).tips(VARIES).waiter_effect(WaiterEffect::TrimsStream)
        .about("5.0.0", ONE, "Appends an entry to a stream.").does(Work::Streams).costs(Cost::Streams),
    row("xautoclaim", -6, &[Write, Fast], DELETES).tips(VARIES)
        .about("6.2.0", EACH, "Gives a consumer the entries that have been pending for long.")
        .does(Work::Streams).costs(Cost::Streams).returns_values(),
    row("xcfgset", -2, &[Write, Fast], UPDATES).about("8.6.0", "O(N) for N remembered messages", "Sets how a stream remembers messages.")
        .level(REDIS_8_FROM).does(Work::Streams),
    row("xclaim", -6, &[Write, Fast], UPDATES).tips(VARIES).about("5.0.0", EACH, "Gives pending entries to another consumer.")
        .does(Work::Streams).returns_values(),
    row("xdel", -3, &[Write, Fast], DELETES).frees().about("5.0.0", EACH, "Deletes entries of a stream.").does(Work::Streams),
    row("xdelex", -5, &[Write, Fast], DELETES).frees().about("8.2.0", EACH, "Deletes entries, with regard to the groups.")
        .level(REDIS_8_FROM).does(Work::Streams).costs(Cost::Streams),
    command("xgroup", -2).about("5.0.0", "Depends on subcommand.", "Changes consumer groups.").subcommands(&[
        row("xgroup|create", -5, &[Write, DenyOom], SECOND_INSERT).about("5.0.0", ONE, "Creates a consumer group."),
        row("xgroup|createconsumer", 5, &[Write, DenyOom], SECOND_INSERT).about("6.2.0", ONE, "Creates a consumer."),
        row("xgroup|delconsumer", 5, &[Write], SECOND_DELETE).frees().about("5.0.0", EACH, "Deletes a consumer and its pending entries."),
        row("xgroup|destroy", 4, &[Write], SECOND_DELETE).frees().about("5.0.0", RUN, "Deletes a consumer group."),
        help("xgroup|help"),
        row("xgroup|setid", -5, &[Write], &[key(2, &[Rw, Update])]).about("5.0.0", ONE, "Sets the last delivered id of a consumer group."),
    ]).does(Work::Streams).costs(Cost::Streams),
    row("xidmprecord", 5, &[Write, DenyOom, Fast], UPDATES).about("8.6.2", ONE, "Remembers the message of an existing entry.")
        .level(REDIS_8_FROM).does(Work::Streams),
    command("xinfo", -2).about("5.0.0", "Depends on subcommand.", "Describes a stream.").subcommands(&[
        row("xinfo|consumers", 4, &[Read], SECOND_READ).tips(VARIES).about("5.0.0", ONE, "Describes the consumers of a group."),
        row("xinfo|groups", 3, &[Read], SECOND_READ).about("5.0.0", ONE, "Describes the consumer groups of a stream."),
        help("xinfo|help"),
        row("xinfo|stream", -3, &[Read], SECOND_READ).about("5.0.0", ONE, "Describes a stream."),
    ]).does(Work::Streams).costs(Cost::Streams),
    row("xlen", 2, &[Read, Fast], &[key(1, &[Ro])]).about("5.0.0", ONE, "Counts the entries of a stream."),
    row("xnack", -7, &[Write, Fast], UPDATES).about("8.8.0", EACH, "Releases pending entries for other consumers.")
        .level(REDIS_8_FROM).does(Work::Streams),
    row("xpending", -3, &[Read], READS).tips(VARIES).about("5.0.0", EACH, "Lists the pending entries of a group.")
        .does(Work::Streams).costs(Cost::Streams),
    row("xrange", -4, &[Read], READS).about("5.0.0", RUN, "Returns the entries in a range of ids.")
        .does(Work::Streams).costs(Cost::Streams),
    row("xread", -4, &[Read, Blocking, MovableKeys], LISTED).categories(&[Blocks]).takes(Taking::Streams)
        .about("5.0.0", RUN, "Returns the entries of streams after given ids, blocking until one is available.")
        .does(Work::Streams).costs(Cost::Streams),
    row("xreadgroup", -7, &[Write, Blocking, MovableKeys], LISTED).categories(&[Blocks]).takes(Taking::Streams)
        .about("5.0.0", EACH, "Delivers entries to a consumer of a group, blocking until one is available.")
        .does(Work::Streams).costs(Cost::Streams).returns_values(),
    row("xrevrange", -4, &[Read], READS).about("5.0.0", RUN, "Returns the entries in a range of ids, the last first.")
        .does(Work::Streams).costs(Cost::Streams),
    row("xsetid", -3, &[Write, DenyOom, Fast], UPDATES).about("5.0.0", ONE, "Sets the last id of a stream."),
    row("xtrim", -4, &[Write], DELETES).frees().tips(VARIES).waiter_effect(WaiterEffect::TrimsStream)
        .about("5.0.0", RUN, "Deletes the oldest entries of a stream.").does(Work::Streams).costs(Cost::Streams),
];
