//! Script metering (gas): the step budget of an entry, and the cost of each command. A step takes about 20 ns at worst.
//!
//! Costs depend only on the request and the state, so all replicas stop a script at the same point. They are part of an entry's meaning, so
//! changing them requires a new feature level.
//!
//! Every command is charged for its arguments, its reply, and the data that it adds. Any further work is charged in advance. A command that
//! is neither `fast` nor given a kind of work in the command table is charged for the full contents of its keys. These are the prices of feature level 1, and estimates of
//! the worst case. From level 2 on, a script pays for the work that is actually done (`work`).

use crate::keyspace::Store;
use crate::keyspace::call::meter::as_u64::{BUILD_STEPS, ITEM_STEPS};
use crate::keyspace::commands::{geo, hyperloglog, streams};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Collection, Stream, Value};
use crate::protocol::command::{CommandId, CommandSpec, Work};
use crate::protocol::numbers::{digits_written_out, parse_i64};
use crate::protocol::resp::reply_scan::integer;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, SLOT_COUNT};

/// The step budget of one entry or one read, unless its calls carry another.
pub const STEPS_MAX: u64 = crate::topology::config::SCRIPT_STEPS_DEFAULT;
/// The memory limit of one run.
pub const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The same in one shard, from feature level 4.
pub const MEMORY_BYTES_ON_FORK: usize = 256 << 20;
/// No result grows beyond what the steps of a script in place can pay for.
pub const RESULT_BYTES_MAX: usize = crate::topology::config::SCRIPT_STEPS_MAX as usize * 16;
/// The cost of starting a run.
pub const RUN_STEPS: u64 = 100;
/// The base cost of a command.
pub const CALL_STEPS: u64 = 30;
/// The cost of looking up an item.
pub const SEARCH_STEPS: u64 = 20;
/// The cost of computing a geo member's distance or formatting its coordinates.
pub const PLACE_STEPS: u64 = 100;
/// The cost of reading or writing all registers of a HyperLogLog.
const REGISTERS_STEPS: u64 = 5000;
/// The cost of saving a key in the undo log, and possibly restoring it.
pub const KEPT_KEY_STEPS: u64 = 100;
/// The bytes matched against a pattern per step.
pub const MATCHED_BYTES: u64 = 4;

/// The cost of compiling a source.
pub const fn of_source(source: &[u8]) -> u64 {
    source.len() as u64 * 4
}

/// The cost of a message, which is buffered and copied for each subscribed worker. An entry can publish at most 44 MB.
pub const fn of_message(bytes: u64) -> u64 {
    bytes / 2
}

/// The cost of writing bytes to memory that may be newly allocated.
pub const fn of_stored_bytes(bytes: u64) -> u64 {
    bytes / 16
}

/// The worst-case cost of a command, charged before it runs.
pub fn of_command(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
    let values = || {
        let records = spec.key_positions(args).filter_map(|at| store.record(FullKey::new(database, args.get(at))));
        records.map(|record| &record.value)
    };
    let held = |per_item: u64, per_kib: u64| {
        let price = |value| items(value).saturating_mul(per_item) + value.heap_bytes() as u64 * per_kib / 1024;
        values().map(price).fold(0, u64::saturating_add)
    };
    let number = |at: usize| args.from(at).next().and_then(parse_i64);
    let (count, slots) = (args.len() as u64, if database.is_whole() { 1 } else { SLOT_COUNT as u64 });
    let keys = || store.keys_of(database).all;
    let work = match spec.work() {
        Work::Little => 0,
        Work::Arithmetic => {
            let stored = values().next().map_or(0, |value| match value {
                Value::String(text) => text.with_bytes(digits),
                Value::Hash(hash) => hash.get(args.get(2)).map_or(0, |field| digits(field.value)),
                _ => 0,
            });
            100 + 8 * (stored + digits(args.get(args.len() - 1)))
        }
        Work::Passes => held(1, 16),
        Work::Combines => held(BUILD_STEPS + count, 128),
        Work::Sorts => held(SEARCH_STEPS * count, 128),
        Work::Draws => {
            let drawn = number(2).unwrap_or(1);
            let most = if drawn < 0 { STEPS_MAX } else { held(1, 0) };
            drawn.unsigned_abs().min(most) * SEARCH_STEPS
        }
        Work::Scans => {
            let asked = (2..args.len()).filter(|at| args.is(*at, "count")).filter_map(|at| number(at + 1)).max();
            let asked = asked.map_or(10, i64::unsigned_abs).min(STEPS_MAX);
            if spec.id == CommandId::Scan {
                // The fewer keys there are, the more slots must be skipped between them.
                (asked.min(keys()) + slots.min(asked * slots / keys().max(1))) * ITEM_STEPS
            } else {
                // A small collection is scanned in full.
                asked.max(512).min(held(1, 0)) * ITEM_STEPS
            }
        }
        Work::Compares => values().map(|value| value.stream_size() + 1).fold(1, u64::saturating_mul) / 2,
        Work::Decodes => args.get(3).len() as u64 * ITEM_STEPS,
        Work::Locates => (count - 2) * PLACE_STEPS / if spec.is_write() { 3 } else { 1 },
        Work::Searches => (1 + geo::candidates(store, database, spec, args)) * PLACE_STEPS,
        Work::Observes => count * hyperloglog::sparse_bytes(values().next(), args.len()) as u64 / 2,
        Work::Unites => count * REGISTERS_STEPS,
        Work::Slots => SLOT_COUNT as u64 / 16 + store.occupied().len() as u64 * ITEM_STEPS + keys() / 16,
        Work::Keys => slots + keys() * ITEM_STEPS,
        Work::Tasks => {
            let is_count = |at: &usize| args.is(at - 1, "count") || spec.name == "task.retry";
            let asked = (2..args.len()).filter(is_count).filter_map(number).max().map_or(1, i64::unsigned_abs);
            let counted = if spec.name == "task.info" { held(1, 0) / 8 } else { 0 };
            (asked.min(held(1, 0)) + count + 8) * PLACE_STEPS + counted
        }
        Work::Streams => {
            let find = |key: &[u8]| Stream::of(&store.record(FullKey::new(database, key))?.value);
            streams::searches(spec, args, store.level(), find).saturating_mul(SEARCH_STEPS)
        }
    };
    work.saturating_add(SEARCH_STEPS * (count - 1))
}

/// The cost charged after a command has run. `before` is the keyspace's memory usage before it.
pub fn of_change(
    store: &Store,
    database: Database,
    spec: &CommandSpec,
    args: Args<'_>,
    before: u64,
    reply: &[u8],
) -> u64 {
    let built = |value: &Value| items(value) * BUILD_STEPS + of_stored_bytes(value.heap_bytes() as u64);
    match spec.name {
        // The new value may have replaced one of equal size, so net growth would undercharge.
        "restore" | "restore-asking" | "zrangestore" => {
            store.record(FullKey::new(database, args.get(1))).map_or(0, |record| built(&record.value))
        }
        name if name.starts_with("zremrange") => integer(reply).map_or(0, i64::unsigned_abs) * BUILD_STEPS,
        // These iterate over what they remove.
        "xadd" | "xtrim" | "xgroup|destroy" => of_stored_bytes(store.usage().bytes.abs_diff(before)),
        _ => of_stored_bytes(store.usage().bytes.saturating_sub(before)),
    }
}

fn digits(text: &[u8]) -> u64 {
    digits_written_out(text) as u64
}

pub fn items(value: &Value) -> u64 {
    if matches!(value, Value::String(_)) { 1 } else { value.stream_size() }
}
