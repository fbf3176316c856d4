//! Estimates the work of a stream command that its request and reply sizes do not show. Scripts pay for it (`scripts/prices.rs`).

use super::claim::{LOOKS_PER_CLAIM, auto_options};
use super::read::history_start;
use crate::keyspace::value::{Stream, StreamId};
use crate::protocol::command::{CommandSpec, StreamRead};
use crate::protocol::resp::request::Args;

/// The cost of delivering, claiming or acknowledging one entry.
const SEARCHES_PER_DELIVERY: usize = 6;

/// An upper bound on a command's cost, in tree searches. `find` looks up the stream at a key.
pub fn searches<'a>(spec: &CommandSpec, args: Args<'_>, find: impl Fn(&[u8]) -> Option<&'a Stream>) -> u64 {
    let group = |at: usize| find(args.get(at)).and_then(|stream| Some((stream, stream.group(args.get(at + 1))?)));
    let pending = |at: usize| group(at).map_or(0, |(stream, group)| stream.pending_count(group, None));
    let count = match spec.name {
        "xack" | "xclaim" | "xdel" => args.len() * SEARCHES_PER_DELIVERY,
        "xautoclaim" => auto_options(args).map_or(0, |(count, _)| {
            (pending(1).min(count * LOOKS_PER_CLAIM) + pending(1).min(count)) * SEARCHES_PER_DELIVERY
        }),
        "xpending" if args.len() == 3 => group(1).map_or(0, |(stream, group)| 2 * stream.consumers(group).len()),
        "xpending" if args.is(3, "idle") => pending(1),
        "xgroup|delconsumer" => group(2).map_or(0, |(stream, group)| {
            let consumer = stream.consumer(group, args.get(4));
            consumer.map_or(0, |consumer| stream.pending_count(group, Some(consumer))) * SEARCHES_PER_DELIVERY
        }),
        "xreadgroup" => deliveries(args, find).unwrap_or(0).saturating_mul(SEARCHES_PER_DELIVERY),
        _ => 0,
    };
    (count as u64).saturating_add(SEARCHES_PER_DELIVERY as u64)
}

/// Like [`searches`], without the pending entries that a command may or may not examine. It reports those to the meter.
pub fn certain_searches<'a>(spec: &CommandSpec, args: Args<'_>, find: impl Fn(&[u8]) -> Option<&'a Stream>) -> u64 {
    let is_metered = spec.name == "xautoclaim" || spec.name == "xpending" && args.len() > 3;
    if is_metered { SEARCHES_PER_DELIVERY as u64 } else { searches(spec, args, find) }
}

/// An upper bound on the deliveries of an XREADGROUP. A key may appear twice, and the second occurrence may redeliver the same entries.
fn deliveries<'a>(args: Args<'_>, find: impl Fn(&[u8]) -> Option<&'a Stream>) -> Option<usize> {
    let read = StreamRead::parse(args, true).ok()?;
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
        sum = sum.saturating_add(count.min(read.count) + 1);
    }
    Some(sum)
}
