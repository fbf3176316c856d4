//! What an entry's scripts may spend, and what their commands cost. A step is about 20 ns at worst.
//!
//! Prices follow from request and state alone, so all replicas stop a script at the same place. They are part of what an entry means: other
//! prices need a new level.
//!
//! Every command pays for its arguments, for its reply, and for what it adds. One whose work is more than that pays for it before it
//! begins. A command that is not `fast` and not listed here pays for all that its keys hold.

use super::super::store::Keyspace;
use super::super::value::{Collection, Stream, Value};
use crate::keyspace::commands::{geo, hyperloglog, streams};
use crate::keyspace::store::full_key::FullKey;
use crate::protocol::command::{CommandId, CommandSpec, Flag};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply_scan::integer;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, SLOT_COUNT};

/// Of one entry, or one read.
pub const STEPS_MAX: u64 = 15_000_000;
/// Of one run.
pub const MEMORY_BYTES_MAX: usize = 64 << 20;
/// Beginning a run.
pub const RUN_STEPS: u64 = 100;
/// Any command.
pub const CALL_STEPS: u64 = 30;
/// A value that is converted, or an item that is passed.
pub const ITEM_STEPS: u64 = 4;
/// An item that is looked for.
const SEARCH_STEPS: u64 = 20;
/// An item that goes into a collection, or out of one.
const BUILD_STEPS: u64 = 40;
/// A place whose distance is computed, or whose coordinates are printed.
const PLACE_STEPS: u64 = 100;
/// The registers of a HyperLogLog, read or written.
const REGISTERS_STEPS: u64 = 5000;
/// No number that `INCRBYFLOAT` takes has more digits.
const DIGITS_MAX: usize = 5120;
/// A key that is kept for undo, and perhaps put back.
pub const KEPT_KEY_STEPS: u64 = 100;
/// Bytes that a pattern is compared with in one step.
pub const MATCHED_BYTES: u64 = 4;

/// Compiling a source.
pub const fn of_source(source: &[u8]) -> u64 {
    source.len() as u64 * 4
}

/// A message of so many bytes: it is kept, and copied for each worker that listens. So an entry publishes 30 MB at most.
pub const fn of_message(bytes: u64) -> u64 {
    bytes / 2
}

/// Bytes that are written to memory which may be new.
pub const fn of_stored_bytes(bytes: u64) -> u64 {
    bytes / 16
}

/// What a command does beyond reading its arguments and writing its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// Nothing to speak of.
    Little,
    /// It computes with long numbers.
    Arithmetic,
    /// It may pass all that its keys hold.
    Passes,
    /// It sorts, combines or builds anew what its keys hold.
    Combines,
    /// The same, and looks up other keys for each item.
    Sorts,
    /// It takes as many items as its third argument says, also more than there are.
    Draws,
    /// It passes as many items as `COUNT` says.
    Scans,
    /// It compares each byte of a string with each of another.
    Compares,
    /// It decodes its third argument.
    Decodes,
    /// It computes with each place that it names.
    Locates,
    /// It computes with each place that is near a shape.
    Searches,
    /// It looks for a register of a HyperLogLog for each element.
    Observes,
    /// It passes all registers of each key, and those of the result.
    Unites,
    /// It passes all slots.
    Slots,
    /// It passes all keys.
    Keys,
    /// It looks for entries of streams, or delivers them.
    Streams,
    /// It may bring tasks to where they belong, and passes as many as a number among its arguments says.
    Tasks,
}

#[rustfmt::skip]
const LISTED: &[(Work, &[&str])] = &[
    (Work::Little, &[
        "bitfield", "blmpop", "bzmpop", "del", "delifeq", "getrange", "lindex", "lmove", "lmpop", "lrange", "lset", "ltrim", "memory",
        "mset", "msetnx", "object", "psetex", "rename", "rpoplpush", "set", "setbit", "setex", "setrange", "substr", "zmpop", "zrange",
        "zrangebylex", "zrangebyscore", "zrangestore", "zremrangebylex", "zremrangebyrank", "zremrangebyscore", "zrevrange",
        "zrevrangebylex", "zrevrangebyscore",
    ]),
    (Work::Arithmetic, &["hincrbyfloat", "incrbyfloat"]),
    (Work::Passes, &["bitcount", "bitpos", "copy", "hgetall", "hkeys", "hvals", "linsert", "lpos", "lrem", "smembers"]),
    (Work::Sorts, &["sort", "sort_ro"]),
    (Work::Draws, &["hrandfield", "srandmember", "zrandmember"]),
    (Work::Scans, &["hscan", "scan", "sscan", "zscan"]),
    (Work::Compares, &["lcs"]),
    (Work::Decodes, &["restore", "restore-asking"]),
    (Work::Locates, &["geoadd", "geodist", "geohash", "geopos"]),
    (Work::Searches, &["georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro", "geosearch", "geosearchstore"]),
    (Work::Observes, &["pfadd"]),
    (Work::Unites, &["pfcount", "pfdebug", "pfmerge"]),
    (Work::Slots, &["flushall", "flushdb", "randomkey"]),
    (Work::Keys, &["keys"]),
    (Work::Tasks, &[
        "task.ack", "task.del", "task.fail", "task.info", "task.list", "task.put", "task.release", "task.retry", "task.set", "task.take", "task.touch",
    ]),
    (Work::Streams, &[
        "xack", "xadd", "xautoclaim", "xclaim", "xdel", "xgroup", "xinfo", "xpending", "xrange", "xread", "xreadgroup", "xrevrange", "xtrim",
    ]),
];

static WORK: [Option<Work>; CommandId::COUNT] = {
    let mut work = [None; CommandId::COUNT];
    let (mut row, mut at) = (0, 0);
    while row < LISTED.len() {
        let (kind, names) = LISTED[row];
        work[CommandId::named(names[at]).number()] = Some(kind);
        (row, at) = if at + 1 == names.len() { (row + 1, 0) } else { (row, at + 1) };
    }
    work
};

/// What a command pays before it begins.
pub fn of_command(keyspace: &Keyspace, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
    let values = || {
        let records = spec.key_positions(args).filter_map(|at| keyspace.record(FullKey::new(database, args.get(at))));
        records.map(|record| &record.value)
    };
    let held = |per_item: u64, per_kib: u64| {
        let price = |value| items(value).saturating_mul(per_item) + value.heap_bytes() as u64 * per_kib / 1024;
        values().map(price).fold(0, u64::saturating_add)
    };
    let number = |at: usize| args.from(at).next().and_then(parse_i64);
    let (count, slots) = (args.len() as u64, if database.is_whole() { 1 } else { SLOT_COUNT as u64 });
    let keys = || keyspace.keys_of(database).all;
    let unlisted = if spec.flags.has(Flag::Fast) { Work::Little } else { Work::Combines };
    let work = match WORK[spec.id.number()].unwrap_or(unlisted) {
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
                // The fewer keys there are, the more slots lie between them.
                (asked.min(keys()) + slots.min(asked * slots / keys().max(1))) * ITEM_STEPS
            } else {
                // A small collection is passed whole.
                asked.max(512).min(held(1, 0)) * ITEM_STEPS
            }
        }
        Work::Compares => values().map(|value| value.stream_size() + 1).fold(1, u64::saturating_mul) / 2,
        Work::Decodes => args.get(3).len() as u64 * ITEM_STEPS,
        Work::Locates => (count - 2) * PLACE_STEPS / if spec.is_write() { 3 } else { 1 },
        Work::Searches => (1 + geo::candidates(keyspace, database, spec, args)) * PLACE_STEPS,
        Work::Observes => count * hyperloglog::sparse_bytes(values().next(), args.len()) as u64 / 2,
        Work::Unites => count * REGISTERS_STEPS,
        Work::Slots => SLOT_COUNT as u64 / 16 + keyspace.occupied().len() as u64 * ITEM_STEPS + keys() / 16,
        Work::Keys => slots + keys() * ITEM_STEPS,
        Work::Tasks => {
            let is_count = |at: &usize| args.is(at - 1, "count") || spec.name == "task.retry";
            let asked = (2..args.len()).filter(is_count).filter_map(number).max().map_or(1, i64::unsigned_abs);
            let counted = if spec.name == "task.info" { held(1, 0) / 8 } else { 0 };
            (asked.min(held(1, 0)) + count + 8) * PLACE_STEPS + counted
        }
        Work::Streams => {
            let find = |key: &[u8]| Stream::of(&keyspace.record(FullKey::new(database, key))?.value);
            streams::searches(spec, args, find).saturating_mul(SEARCH_STEPS)
        }
    };
    work.saturating_add(SEARCH_STEPS * (count - 1))
}

/// What a command pays when it is done. `before`: the bytes of all data when it began.
pub fn of_change(keyspace: &Keyspace, spec: &CommandSpec, args: Args<'_>, before: u64, reply: &[u8]) -> u64 {
    let built = |value: &Value| items(value) * BUILD_STEPS + of_stored_bytes(value.heap_bytes() as u64);
    match spec.name {
        // What these have built may have replaced as much.
        "restore" | "restore-asking" | "zrangestore" => {
            keyspace.peek(args.get(1)).map_or(0, |record| built(&record.value))
        }
        name if name.starts_with("zremrange") => integer(reply).map_or(0, i64::unsigned_abs) * BUILD_STEPS,
        // These pass what they remove.
        "xadd" | "xtrim" | "xgroup|destroy" => of_stored_bytes(keyspace.usage().bytes.abs_diff(before)),
        _ => of_stored_bytes(keyspace.usage().bytes.saturating_sub(before)),
    }
}

/// How many digits a number has at most when it is written without an exponent.
fn digits(text: &[u8]) -> u64 {
    if text.len() > DIGITS_MAX {
        return DIGITS_MAX as u64;
    }
    let exponent = text.iter().rposition(|byte| b"eEpP".contains(byte)).map_or(&[][..], |at| &text[at..]);
    let exponent = exponent.iter().filter(|byte| byte.is_ascii_digit());
    (text.len() + exponent.fold(0, |sum, digit| (sum * 10 + usize::from(digit - b'0')).min(DIGITS_MAX))) as u64
}

fn items(value: &Value) -> u64 {
    if matches!(value, Value::String(_)) { 1 } else { value.stream_size() }
}
