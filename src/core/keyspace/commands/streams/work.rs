//! Estimates the work of a stream command that its request and reply sizes do not show. Scripts pay for it (`cost/prices.rs`),
//! and it decides whether the command runs on a fork.

use super::add::trim_steps;
use super::arguments::{self, count_of};
use super::claim::{LOOKS_PER_CLAIM, auto_options};
use super::read::{history_start, start_of};
use super::references::REFERENCE_STEPS;
use crate::keyspace::value::{Stream, StreamEntry, StreamId};
use crate::protocol::command::{CommandSpec, StreamRead};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::Level;

/// The cost of delivering, claiming or acknowledging one entry.
const SEARCHES_PER_DELIVERY: usize = 6;

/// The steps of listing an entry or a pending ID, and the bytes of its fields that take one more.
const LISTING_STEPS: u64 = 16;
const LISTED_BYTES_PER_STEP: u64 = 16;

/// An upper bound on the steps of what a command lists or trims, which [`searches`] leaves out.
pub fn listing_steps<'a>(
    spec: &CommandSpec,
    args: Args<'_>,
    find: impl Fn(&[u8]) -> Option<&'a Stream>,
) -> Option<u64> {
    let listing = |stream: &Stream, rows: usize| {
        rows as u64 * (LISTING_STEPS + stream.heap_bytes() / stream.len().max(1) as u64 / LISTED_BYTES_PER_STEP)
    };
    let count_at = |at: usize| args.from(at).next().and_then(parse_i64).map(count_of);
    let of_groups = |stream: &Stream| stream.len() - stream.length();
    match spec.name {
        "xadd" | "xtrim" => trim_steps(args, spec.name == "xadd", find),
        "xread" => {
            let read = StreamRead::parse(args, false, Level::NEWEST).ok()?;
            let each = read.streams(args).filter_map(|(key, id)| {
                let stream = find(key)?;
                Some(listing(
                    stream,
                    stream.entries_after(start_of(Some(stream), id, Level::NEWEST).ok()?).len().min(read.count),
                ))
            });
            Some(each.sum())
        }
        "xackdel" | "xdelex" => {
            find(args.get(1)).map(|it| (args.len() * (it.groups().len() + 1) * REFERENCE_STEPS) as u64)
        }
        "xrange" | "xrevrange" => {
            let (from, to) = if spec.name == "xrange" { (2, 3) } else { (3, 2) };
            let (stream, ids) = (find(args.get(1))?, arguments::range(args.get(from), args.get(to)).ok()?);
            let count = if args.len() > 4 { count_at(args.len() - 1)? } else { usize::MAX };
            Some(listing(stream, stream.entries(ids).len().min(count)))
        }
        "xpending" => find(args.get(1)).zip(count_at(5)).map(|(it, count)| listing(it, of_groups(it).min(count))),
        "xinfo|stream" if args.len() > 3 => {
            let stream = find(args.get(2))?;
            let count = if args.len() > 5 { count_at(5).filter(|count| *count > 0) } else { Some(0) };
            Some(listing(stream, of_groups(stream) + stream.length().min(count.unwrap_or(usize::MAX))))
        }
        "xinfo|consumers" => {
            let stream = find(args.get(2))?;
            Some(listing(stream, stream.consumers(stream.group(args.get(3))?).len()))
        }
        "xinfo|groups" => find(args.get(2)).map(|stream| listing(stream, stream.groups().len())),
        "xgroup|destroy" => find(args.get(2)).map(|stream| of_groups(stream) as u64),
        _ => None,
    }
}

/// An upper bound on a command's cost, in tree searches. `find` looks up the stream at a key.
pub fn searches<'a>(
    spec: &CommandSpec,
    args: Args<'_>,
    level: Level,
    find: impl Fn(&[u8]) -> Option<&'a Stream>,
) -> u64 {
    let group = |at: usize| find(args.get(at)).and_then(|stream| Some((stream, stream.group(args.get(at + 1))?)));
    let pending = |at: usize| group(at).map_or(0, |(stream, group)| stream.pending_count(group, None));
    let count = match spec.name {
        "xack" | "xclaim" | "xdel" | "xnack" => args.len() * SEARCHES_PER_DELIVERY,
        "xautoclaim" => auto_options(args).map_or(0, |(count, _)| {
            (pending(1).min(count * LOOKS_PER_CLAIM) + pending(1).min(count)) * SEARCHES_PER_DELIVERY
        }),
        "xpending" if args.len() == 3 => group(1).map_or(0, |(stream, group)| 2 * stream.consumers(group).len()),
        "xpending" if args.is(3, "idle") => pending(1),
        "xgroup|delconsumer" => group(2).map_or(0, |(stream, group)| {
            let consumer = stream.consumer(group, args.get(4));
            consumer.map_or(0, |consumer| stream.pending_count(group, Some(consumer))) * SEARCHES_PER_DELIVERY
        }),
        "xreadgroup" => deliveries(args, level, find).unwrap_or(0).saturating_mul(SEARCHES_PER_DELIVERY),
        _ => 0,
    };
    (count as u64).saturating_add(SEARCHES_PER_DELIVERY as u64)
}

/// Like [`searches`], without the pending entries that a command may or may not examine. It reports those to the meter.
pub fn certain_searches<'a>(
    spec: &CommandSpec,
    args: Args<'_>,
    level: Level,
    find: impl Fn(&[u8]) -> Option<&'a Stream>,
) -> u64 {
    let is_metered = spec.name == "xautoclaim" || spec.name == "xpending" && args.len() > 3;
    if is_metered { SEARCHES_PER_DELIVERY as u64 } else { searches(spec, args, level, find) }
}

/// An upper bound on the deliveries of an XREADGROUP. A key may appear twice, and the second occurrence may redeliver the same entries.
fn deliveries<'a>(args: Args<'_>, level: Level, find: impl Fn(&[u8]) -> Option<&'a Stream>) -> Option<usize> {
    let read = StreamRead::parse(args, true, level).ok()?;
    let (group, consumer) = read.member(args)?;
    let mut sum = 0_usize;
    for (at, (key, id)) in read.streams(args).enumerate() {
        let stream = find(key)?;
        let group = stream.group(group)?;
        let new = stream.entries_after(group.last).len();
        let count = history_start(id).ok()?.map_or(new, |from| {
            let own = |consumer| stream.pending_ids(group, Some(consumer), from..=StreamId::MAX).len();
            stream.consumer(group, consumer).map_or(0, own) + if at > 0 { new } else { 0 }
        });
        let pending = read.claim_idle_ms.map_or(0, |_| stream.pending_count(group, None));
        let indexing = read.claim_idle_ms.map_or(0, |_| stream.claim_index_backlog(group));
        sum = sum.saturating_add((count + pending).min(read.count) + 1 + indexing / 2);
    }
    Some(sum)
}

/// The size of the entries that an `XREAD` or `XREADGROUP` returns, without those that it claims. Apply depends on it.
pub fn read_bytes<'a>(
    args: Args<'_>,
    has_group: bool,
    level: Level,
    find: impl Fn(&[u8]) -> Option<&'a Stream>,
) -> Option<u64> {
    let read = StreamRead::parse(args, has_group, level).ok()?;
    let each = read.streams(args).filter_map(|(key, id)| {
        let stream = find(key)?;
        let Some((group, consumer)) = read.member(args) else {
            return Some(entries_bytes(stream.entries_after(start_of(Some(stream), id, level).ok()?).take(read.count)));
        };
        let group = stream.group(group)?;
        let Some(from) = history_start(id).ok()? else {
            return Some(entries_bytes(stream.entries_after(group.last).take(read.count)));
        };
        let pending = stream.pending_ids(group, Some(stream.consumer(group, consumer)?), from..=StreamId::MAX);
        Some(entries_bytes(pending.take(read.count).filter_map(|id| stream.entry(id))))
    });
    Some(each.sum())
}

fn entries_bytes<'a>(entries: impl Iterator<Item = StreamEntry<'a>>) -> u64 {
    /// What a reply adds to each entry, and to each string.
    const ENTRY_BYTES: usize = 32;
    const STRING_BYTES: usize = 8;
    entries
        .map(|entry| ENTRY_BYTES + entry.fields.map(|string| STRING_BYTES + string.len()).sum::<usize>())
        .sum::<usize>() as u64
}
