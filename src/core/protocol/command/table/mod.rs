//! The rows of the command table, and the builder functions that define them.
//!
//! Each row matches Redis 7.2's `COMMAND INFO`, or for newer commands that of Redis 8.8 or Valkey 9.1, because clients
//! and proxies route by it.
//!
//! A row states where the keys are, whether the command writes, and how it is routed. Give a new one `.level(Level(n))`
//! with an unreleased feature level, which older nodes lack. Also check these points for a new command
//! (docs/internals/architecture.md has the steps):
//! - Take time, random numbers and limits from the call. Reset any thread-local state after a panic
//!   (docs/internals/poison.md).
//! - If its work grows with the data, say how on its row, with the kinds in `protocol/command/effort.rs`.
//!   `.does(Work::…)` sets its price in a script (docs/internals/scripts.md), and `.costs(Cost::…)` decides when it
//!   runs on a fork (docs/internals/threads.md). By default, a `fast` command counts as constant work, and any other as
//!   its worst case.
//! - If it is a write whose reply contains stored values, as `LPOP`'s does, add `.returns_values()`, so that the proxy
//!   allows for a large reply.
//! - If it never reads the current values of its keys, add `.ignores_values()`, so that cold ones stay on disk.
//! - If it uses keys that it does not name, list them in `keyspace/tier/needs.rs`, so that they are fetched
//!   (docs/internals/disk.md) first.
//! - If it can add data, give it `DenyOom`. The growth test (docs/internals/memory.md) checks that, and what the
//!   command costs.
//! - If it adds nothing but its cached reply, add `.frees()`, so that a critical node still runs it
//!   (docs/internals/containers.md).
//! - Add its line to `tests/compat/interfaces/command-costs.txt`. Apply stops requests by a command's `Work`, its exact
//!   `Cost`, `returns_values` and `DenyOom`. Once the command is released, changing any of these needs a feature level.
//!   The same holds for the working memory that it needs, which `tests/compat/interfaces/work-limits.txt` records for a
//!   sample of requests.
//! - A command whose keys can span shards needs a `Merge` (`protocol/command/mod.rs`) that combines the partial
//!   replies. A command over all keys also needs an arm in `keyspace/apply/covering.rs`, and one that accesses keys
//!   without naming them needs an arm in `protocol/access/keys.rs`. Tests fail without these arms. Both kinds also need
//!   support in transactions (docs/internals/transactions.md) and script proofs (docs/internals/scripts.md).
//! - A test compares the row with a real server's description of the command, so put that line into its file in
//!   `protocol/command/table/samples`. If no server has the command, list it in `NOT_REDIS` instead.
//! - Add a new file's `COMMANDS` to the list in its folder's `mod.rs`.

mod blocking;
mod cluster;
mod connection;
mod extensions;
pub(super) mod foreign;
mod geo;
mod hashes;
mod hyperloglog;
pub(super) mod keys;
mod lists;
mod messages;
mod numbered;
mod replication;
pub(super) mod scripting;
mod server;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod transactions;

pub(super) use extensions::internal::INTERNAL;
pub(super) use numbered::{COMMANDS, SUBCOMMAND_COUNT};

use super::flags::Category::{
    Bitmap, Connection, Dangerous, Hash, Keyspace, List, Set as SetCategory, Slow, SortedSet, String, Transaction,
};
use super::flags::Flag::*;
use super::flags::KeyFlag::*;
use super::flags::{Categories, Category, Flag, Flags, KeyFlag, KeyFlags};
use super::{
    CommandGroup, CommandId, CommandRow, CommandSpec, Cost, KeyPlace, KeySpec, Merge, QueueHandling, Route, Taking,
    WaiterEffect, Work,
};
use crate::topology::Level;

const TABLES: &[&[CommandSpec]] = &[
    strings::STRINGS,
    extensions::memcached::MEMCACHED,
    extensions::beanstalk::BEANSTALK,
    lists::LISTS,
    sets::SETS,
    hashes::HASHES,
    sorted_sets::SORTED_SETS,
    geo::GEO,
    hyperloglog::HYPERLOGLOG,
    streams::STREAMS,
    extensions::tasks::TASKS,
    extensions::groups::GROUPS,
    blocking::BLOCKING,
    keys::KEYS,
    connection::CONNECTION,
    messages::MESSAGES,
    scripting::SCRIPTING,
    server::SERVER,
    cluster::CLUSTER,
    replication::REPLICATION,
    replication::SENTINEL,
    transactions::TRANSACTIONS,
    extensions::modules::JSON,
    extensions::modules::BLOOM,
    extensions::search::SEARCH,
    // These come last, so that the others are a prefix.
    INTERNAL,
];

/// A command that needs no shard, unless the row says otherwise.
const fn command(name: &'static str, arity: i8) -> CommandSpec {
    CommandSpec {
        id: CommandId::Foreign,
        subcommand_row: None,
        name,
        arity,
        flags: Flags::of(&[]),
        keys: &[],
        route: Route::Connection,
        queue: None,
        waiter_effect: WaiterEffect::MayTake,
        may_create_list: false,
        work: None,
        cost: None,
        returns_values: false,
        ignores_values: false,
        taking: None,
        only_removes: false,
        frees: false,
        is_repeatable: true,
        takes_pairs: false,
        categories: Categories::of(&[Slow]),
        tips: &[],
        group: CommandGroup::Generic,
        since: "",
        complexity: "",
        summary: "",
        deprecated: None,
        subcommands: &[],
        level: Level::FIRST,
    }
}

impl CommandSpec {
    const fn flags(mut self, flags: &[Flag]) -> Self {
        self.flags = Flags::of(flags);
        self.categories = Categories::implied_by(self.flags);
        self
    }

    const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        self
    }

    const fn one_shard(mut self) -> Self {
        self.route = Route::OneShard;
        self
    }

    const fn split(mut self, merge: Merge) -> Self {
        self.route = Route::Split(merge);
        self
    }

    const fn every_shard(mut self, merge: Merge) -> Self {
        self.route = Route::EveryShard(merge);
        self
    }

    const fn queue(mut self, handling: QueueHandling) -> Self {
        self.queue = Some(handling);
        self
    }

    const fn may_create_list(mut self) -> Self {
        self.may_create_list = true;
        self
    }

    const fn waiter_effect(mut self, effect: WaiterEffect) -> Self {
        self.waiter_effect = effect;
        self
    }

    const fn does(mut self, work: Work) -> Self {
        self.work = Some(work);
        self
    }

    const fn costs(mut self, cost: Cost) -> Self {
        self.cost = Some(cost);
        self
    }

    const fn returns_values(mut self) -> Self {
        self.returns_values = true;
        self
    }

    const fn ignores_values(mut self) -> Self {
        self.ignores_values = true;
        self
    }

    const fn takes(mut self, taking: Taking) -> Self {
        self.taking = Some(taking);
        self
    }

    const fn only_removes(mut self) -> Self {
        self.only_removes = true;
        self
    }

    const fn frees(mut self) -> Self {
        self.frees = true;
        self
    }

    const fn not_repeatable(mut self) -> Self {
        self.is_repeatable = false;
        self
    }

    const fn takes_pairs(mut self) -> Self {
        self.takes_pairs = true;
        self
    }

    const fn cursor(mut self) -> Self {
        self.route = Route::Cursor;
        self
    }

    /// Adds to the categories that follow from the flags.
    const fn categories(mut self, categories: &[Category]) -> Self {
        self.categories = self.categories.and(Categories::of(categories));
        self
    }

    const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    const fn docs(
        mut self,
        group: CommandGroup,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        self.group = group;
        self.since = since;
        self.complexity = complexity;
        self.summary = summary;
        self
    }

    const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Self {
        self.deprecated = Some((since, replaced_by));
        self
    }

    /// Sets the feature level from which a command exists; see [`Level`].
    const fn level(mut self, level: Level) -> Self {
        self.level = level;
        self
    }

    const fn subcommands(mut self, subcommands: &'static [CommandSpec]) -> Self {
        self.subcommands = subcommands;
        self
    }
}

/// One key, at this position.
const fn key(first: u8, flags: &[KeyFlag]) -> KeySpec {
    KeySpec { place: KeyPlace::Run { first, last: 0, step: 1 }, flags: KeyFlags::of(flags), note: None }
}

/// The argument at this position gives the number of keys that follow it.
const fn counted_keys(number: u8, flags: &[KeyFlag]) -> KeySpec {
    KeySpec { place: KeyPlace::Counted { number, step: 1 }, flags: KeyFlags::of(flags), note: None }
}

impl KeySpec {
    /// Several keys: up to `last` (relative to the first, or from the end if negative), one in every `step` arguments.
    const fn through(mut self, last: i8, step: u8) -> Self {
        let KeyPlace::Run { first, .. } = self.place else { panic!("only a run has a last key") };
        self.place = KeyPlace::Run { first, last, step };
        self
    }

    /// Keys in a place that cannot be told from their number or position.
    const fn at(mut self, place: KeyPlace) -> Self {
        self.place = place;
        self
    }

    const fn note(mut self, note: &'static str) -> Self {
        self.note = Some(note);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What redis-server 7.2.6 says in `COMMAND INFO`: name, arity, flags, range of keys, categories, tips, runs of keys.
    const REDIS: &str = include_str!("samples/redis_7_2.txt");
    /// What valkey-server 9.1.2 says of its commands that Redis 7.2 does not have.
    const VALKEY: &str = include_str!("samples/valkey_9_1.txt");
    /// What redis-server 8.8.0 says of its new commands.
    const REDIS_8: &str = include_str!("samples/redis_8_8.txt");
    /// Pontoon's own, besides those for memcached and `SENTINEL`, which a Redis server does not have.
    const NOT_REDIS: [&str; 9] = [
        "client|import-source",
        "client|maint_notifications",
        "client|order",
        "client|reads",
        "import.held",
        "import.hold",
        "import.holder",
        "import.release",
        "once",
    ];

    fn row(spec: &CommandSpec) -> std::string::String {
        let joined = |words: Vec<&str>, separator: &str| {
            if words.is_empty() { "-".to_owned() } else { words.join(separator) }
        };
        let runs = spec.keys.iter().map(|keys| {
            let place = match keys.place {
                KeyPlace::Run { first, last, step } => format!("{first}..{last}/{step}"),
                KeyPlace::Counted { number, .. } => format!("{number}#"),
                _ => "?".to_owned(),
            };
            format!("{place}:{}", joined(keys.flags.names().collect(), ","))
        });
        let runs: Vec<_> = runs.collect();
        let categories: Vec<_> = spec.categories.names().map(|name| format!("@{name}")).collect();
        let (first, last, step) = spec.key_range();
        format!(
            "{} {} {} {first},{last},{step} {} {} {}",
            spec.name,
            spec.arity,
            joined(spec.flags.names().collect(), ","),
            categories.join(","),
            joined(spec.tips.to_vec(), ","),
            joined(runs.iter().map(|run| run.as_str()).collect(), ";"),
        )
    }

    #[test]
    fn every_row_is_what_redis_says() {
        let specs = crate::protocol::command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let (known, mut checked) = (|| [REDIS, VALKEY, REDIS_8].into_iter().flat_map(str::lines), 0);
        for spec in specs
            .filter(|spec| !NOT_REDIS.contains(&spec.name) && spec.id != CommandId::Sentinel)
            .filter(|spec| !spec.name.starts_with("mc.") && !spec.is_of_queues() && !spec.is_of_modules())
        {
            let expected = known().find(|line| line.split(' ').next() == Some(spec.name));
            let expected = expected.map(|line| match spec.name {
                // Ours does not write its count into the key.
                "pfcount" => line.replace("RW", "RO"),
                // Of `STORE` and `STOREDIST` only the last counts, so they are one place here.
                _ => line.replace("?:OW,update;?:OW,update", "?:OW,update"),
            });
            assert_eq!(Some(row(spec)), expected);
            checked += 1;
        }
        assert_eq!(checked, known().count());
    }

    #[test]
    fn every_row_is_documented_and_routed() {
        for spec in &COMMANDS {
            for spec in std::iter::once(spec).chain(spec.subcommands) {
                assert!(!spec.summary.is_empty() && !spec.since.is_empty(), "{}", spec.name);
                let to_one_shard = matches!(spec.route, Route::OneShard | Route::Split(_));
                let has_own_way = matches!(spec.route, Route::Script | Route::Search)
                    || spec.group == CommandGroup::PubSub
                    || matches!(spec.id, CommandId::Migrate | CommandId::SwapDb);
                assert!(has_own_way || to_one_shard != spec.keys.is_empty(), "{}", spec.name);
            }
        }
    }
}
