//! What a script pays for a command from feature level 2 on: the work that the command does, whatever the size of its values.
//!
//! Work that follows from the request and a few lengths is charged here, in advance. Work that depends on the data is reported by the
//! command itself ([`meter`]). A command that is neither `fast` nor known here pays its [worst case](prices::of_command), as all do at
//! feature level 1.

use super::prices::{self, MATCHED_BYTES, PLACE_STEPS, SEARCH_STEPS, items, of_stored_bytes};
use crate::keyspace::call::meter;
use crate::keyspace::call::meter::as_u64::ITEM_STEPS;
use crate::keyspace::commands::streams;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Collection, Stream, Value};
use crate::keyspace::{Apply, Store};
use crate::protocol::command::{CommandSpec, Flag, Work};
use crate::protocol::glob;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::topology::history::WORK_PRICED_FROM;
use crate::topology::{Database, Level, SLOT_COUNT};

/// `COPY` shares its value. But the copy counts as memory and is written to snapshots, so a script can add only a few GiB that way.
const SHARED_BYTES_PER_STEP: u64 = 256;
/// The cost of moving a key to another database.
const MOVED_KEY_STEPS: u64 = 150;
/// The cost of iterating over a set of slots, apart from its members.
pub const SLOT_SET_STEPS: u64 = SLOT_COUNT as u64 / 64;

/// A command that a script calls.
#[derive(Clone, Copy)]
pub struct PricedCommand<'a> {
    pub database: Database,
    pub spec: &'a CommandSpec,
    pub args: Args<'a>,
}

/// Prices the commands of one run, at the feature level of the store.
#[derive(Clone, Debug, Default)]
pub struct CommandPrices {
    /// The highest memory usage that a `COPY` has paid for.
    peak_bytes: u64,
    /// The bytes of strings that now share their buffer with another key or with the undo log. The first change in place copies such a
    /// string, and pays for that. Reference counts cannot tell, because they differ between replicas.
    shared_bytes: u64,
}

impl CommandPrices {
    /// The cost charged before a command runs.
    pub fn before(&mut self, store: &Store, command: PricedCommand<'_>) -> u64 {
        let PricedCommand { database, spec, args } = command;
        let work = if store.level() >= WORK_PRICED_FROM { self.known_work(store, command) } else { None };
        match work {
            Some(work) => work.saturating_add(SEARCH_STEPS * (args.len() as u64 - 1)),
            None => prices::of_command(store, database, spec, args),
        }
    }

    /// The cost charged after a command has run. `before` is the memory usage before it.
    pub fn after(&mut self, store: &Store, command: PricedCommand<'_>, before: u64, reply: &[u8]) -> u64 {
        let (PricedCommand { database, spec, args }, now) = (command, store.usage().bytes);
        if store.level() < WORK_PRICED_FROM {
            return prices::of_change(store, database, spec, args, before, reply);
        }
        match spec.name {
            "copy" => {
                let paid = self.peak_bytes.max(before);
                self.peak_bytes = paid.max(now);
                now.saturating_sub(paid) / SHARED_BYTES_PER_STEP
            }
            // The new value may have replaced one of equal size.
            "restore" | "restore-asking" if !is_error(reply) => {
                command.value(store, 1).map_or(0, |value| of_stored_bytes(value.heap_bytes() as u64))
            }
            "sort" => {
                let stored = SortWork::of(args).target.and_then(|at| command.value(store, at));
                stored.map_or(0, |list| of_stored_bytes(list.heap_bytes() as u64))
            }
            _ => of_stored_bytes(now.saturating_sub(before)),
        }
    }

    /// The work that can be charged in advance, or `None` if the price of feature level 1 applies.
    fn known_work(&mut self, store: &Store, command: PricedCommand<'_>) -> Option<u64> {
        let PricedCommand { database, spec, args } = command;
        let first = || command.value(store, 1);
        let string_bytes = || first().filter(|it| matches!(it, Value::String(_))).map_or(0, Value::stream_size);
        let (len, keys) = (|| first().map_or(0, items), || store.keys_of(database).all);
        let slots =
            || if database.is_whole() { 1 } else { SLOT_SET_STEPS + store.occupied().len() as u64 * ITEM_STEPS };
        Some(match (spec.work(), spec.name) {
            (_, "copy" | "move" | "rename" | "renamenx") => {
                self.shared_bytes += string_bytes();
                0
            }
            (_, "append" | "bitfield" | "setbit" | "setrange") if self.shared_bytes > 0 => {
                let copied = string_bytes().min(self.shared_bytes);
                self.shared_bytes -= copied;
                of_stored_bytes(copied)
            }
            (_, "swapdb") => {
                let is_named = |it: &Database| args.from(1).any(|number| parse_i64(number) == Some(it.number().into()));
                Database::all().filter(is_named).map(|it| store.keys_of(it).all * MOVED_KEY_STEPS).sum()
            }
            (Work::Passes, "hgetall" | "hkeys" | "hvals" | "smembers") => len(),
            (Work::Combines, "dump") => first().map_or(0, |it| 2 * ITEM_STEPS * items(it) + it.heap_bytes() as u64 / 8),
            // There is nothing to draw from, or the count is negative and the command reports its draws.
            (Work::Draws, _)
                if len() == 0 || args.len() > 2 && parse_i64(args.get(2)).is_some_and(i64::is_negative) =>
            {
                0
            }
            (Work::Draws, _) if args.len() > 2 && parse_i64(args.get(2)) >= Some(len().cast_signed()) => len(),
            (Work::Sorts, _) => first().map_or(0, |value| SortWork::of(args).steps(value)),
            // It skips a table's chunks, which hold at least some dozens of keys.
            (Work::Slots, "randomkey") => slots() + keys() / 256,
            (Work::Slots, _) => store.price_of_flush(),
            (Work::Scans, "scan") if !database.is_whole() => SLOT_SET_STEPS,
            (Work::Keys, _) => slots() + keys() * ITEM_STEPS,
            (Work::Streams, _) => {
                let find = |key: &[u8]| Stream::of(&store.record(FullKey::new(database, key))?.value);
                streams::certain_searches(spec, args, store.level(), find).saturating_mul(SEARCH_STEPS)
            }
            // It counts the tasks that are due by the buckets of their index.
            (Work::Tasks, "task.info") if args.len() == 2 => 10 * PLACE_STEPS + len() / 32,
            (Work::Tasks | Work::Searches, _) => (args.len() as u64 + 8) * PLACE_STEPS,
            (Work::Combines, name) if name.starts_with("group.") => 8 * PLACE_STEPS,
            (Work::Little | Work::Passes | Work::Compares | Work::Scans | Work::Decodes | Work::Observes, _)
            | (Work::Unites, "pfcount" | "pfmerge")
            | (
                _,
                "bitop" | "sdiff" | "sdiffstore" | "sinter" | "sintercard" | "sinterstore" | "sunion" | "sunionstore",
            )
            | (_, "zdiff" | "zdiffstore" | "zinter" | "zintercard" | "zinterstore" | "zunion" | "zunionstore") => 0,
            _ => return None,
        })
    }
}

impl PricedCommand<'_> {
    /// The value of the key in an argument.
    fn value(self, store: &Store, at: usize) -> Option<&Value> {
        Some(&store.record(FullKey::new(self.database, self.args.from(at).next()?))?.value)
    }
}

/// Runs a command with at most `steps_max` for its patterns and for the work that it reports. Returns the steps that it took.
pub fn metered<R>(level: Level, steps_max: u64, command: impl FnOnce() -> R) -> (R, u64) {
    let ((result, reported), matched) =
        glob::metered(steps_max.saturating_add(1).saturating_mul(MATCHED_BYTES), || {
            if level >= WORK_PRICED_FROM { meter::metered(steps_max, command) } else { (command(), 0) }
        });
    (result, reported.saturating_add(matched / MATCHED_BYTES))
}

impl Store {
    pub(in crate::keyspace) fn price_of_flush(&self) -> u64 {
        SLOT_SET_STEPS + self.occupied().len() as u64 * SEARCH_STEPS
    }

    /// The part of a command's cost that is known before it runs.
    pub(in crate::keyspace) fn price_in_advance(&self, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
        CommandPrices::default().before(self, PricedCommand { database, spec, args })
    }
}

impl Apply<'_> {
    /// Runs one command of a cross-shard script through `run`, and returns its cost. If that exceeds `steps_max`, the reply is an error and
    /// the command may have run in part, so the script must be stopped.
    pub(in crate::keyspace) fn priced(
        &mut self,
        prices: &mut CommandPrices,
        command: PricedCommand<'_>,
        steps_max: u64,
        out: &mut Vec<u8>,
        run: impl FnOnce(&mut Self, &mut Vec<u8>),
    ) -> u64 {
        let (start, before) = (out.len(), self.usage().bytes);
        let mut steps = prices.before(self, command);
        if let Some(left) = steps_max.checked_sub(steps) {
            steps = steps.saturating_add(metered(self.level(), left, || run(self, out)).1);
            steps = steps.saturating_add(prices.after(self, command, before, &out[start..]));
        }
        if steps > steps_max {
            out.truncate(start);
            ReplyWriter::new(out, false).error(meter::CUT_SHORT);
        }
        steps
    }

    /// Runs one command of a transaction through `run`, and returns its work, including that of its reply. Without `prices`, only what the
    /// command reports and adds is counted.
    pub(in crate::keyspace) fn work_of(
        &mut self,
        prices: Option<&mut CommandPrices>,
        command: PricedCommand<'_>,
        out: &mut Vec<u8>,
        run: impl FnOnce(&mut Self, &mut Vec<u8>),
    ) -> u64 {
        let start = out.len();
        let bytes_before = self.usage().bytes;
        // The commands that scripts cannot call have no price, and would be charged for all of their keys.
        let mut prices = prices.filter(|_| !command.spec.is_blocking() && !command.spec.flags.has(Flag::NoScript));
        let known = prices.as_mut().map_or(0, |prices| prices.before(self, command));
        let reported = self.reported_work(None, |apply| run(apply, out));
        let stored = match prices {
            Some(prices) => prices.after(self, command, bytes_before, &out[start..]),
            None => of_stored_bytes(self.usage().bytes.saturating_sub(bytes_before)),
        };
        known.saturating_add(reported).saturating_add(stored + of_stored_bytes((out.len() - start) as u64))
    }

    /// Calls `run`, and returns the work that it reports. Without a limit, it is never cut short.
    pub(in crate::keyspace) fn reported_work(&mut self, steps_max: Option<u32>, run: impl FnOnce(&mut Self)) -> u64 {
        let level = self.level();
        match steps_max {
            Some(steps_max) => metered(level, steps_max.into(), || run(self)).1,
            None => meter::metered(u64::MAX, || run(self)).1,
        }
    }
}

/// The options of `SORT` that determine its work.
#[derive(Default)]
struct SortWork {
    /// Whether a `BY` pattern has no star, so that the key's own order is kept.
    is_unsorted: bool,
    has_weights: bool,
    gets: u64,
    count: Option<u64>,
    /// The position of the key to store the result in.
    target: Option<usize>,
}

impl SortWork {
    fn of(args: Args<'_>) -> Self {
        let (mut work, mut at) = (Self::default(), 2);
        while at + 1 < args.len() {
            if args.is(at, "limit") && at + 2 < args.len() {
                work.count = parse_i64(args.get(at + 2)).and_then(|count| u64::try_from(count).ok());
                at += 1;
            } else if args.is(at, "by") {
                work.has_weights = true;
                work.is_unsorted |= !args.get(at + 1).contains(&b'*');
            } else if args.is(at, "get") {
                work.gets += 1;
            } else if args.is(at, "store") {
                work.target = Some(at + 1);
            } else {
                at += 1;
                continue;
            }
            at += 2;
        }
        work
    }

    fn steps(&self, value: &Value) -> u64 {
        let (len, per_byte) = (items(value), meter::of_bytes(value.heap_bytes()) as u64);
        // A script gets the members of a set in sorted order, as in Redis.
        let sorting = if self.is_unsorted && !matches!(value, Value::Set(_)) {
            0
        } else {
            let weighing = if self.has_weights && !self.is_unsorted { SEARCH_STEPS } else { ITEM_STEPS };
            len * weighing + meter::of_sorting(len as usize) as u64 + per_byte * 4
        };
        let results = self.count.map_or(len, |count| count.min(len));
        let each = ITEM_STEPS + self.gets * (SEARCH_STEPS + per_byte / len.max(1));
        results.saturating_mul(each).saturating_add(sorting)
    }
}
