//! XREAD and XREADGROUP. Each makes one attempt that may find nothing. `blocking` then blocks the client, and retries.

use super::arguments::{self, no_key_or_group};
use super::groups::{Visit, visit};
use super::idle::claimable;
use super::lag::StreamExtent;
use super::replies::{write_entries, write_entry, write_entry_with, write_id};
use crate::keyspace::KeyWriter;
use crate::keyspace::call::{
    AwaitedType, Block, BlockingCommand, CommandResult, Commands, ErrorReply, ReadCall, ReadOrBlock, WriteCall,
    collection_of,
};
use crate::keyspace::store::record::Record;
use crate::keyspace::value::{Collection, LastDelivery, Stream, StreamId};
use crate::protocol::command::StreamRead;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

pub const COMMANDS: Commands = &[
    ("xread", ReadOrBlock(xread, &BlockingCommand { attempt: try_xread, awaited: AwaitedType::Stream, moves: false })),
    ("xreadgroup", Block(&BlockingCommand { attempt: try_xreadgroup, awaited: AwaitedType::Stream, moves: false })),
];

/// Consumers must be able to drain a stream while memory is full, but each delivery adds to the pending entries.
const DELIVERED_WHILE_FULL_MAX: usize = 1000;

const NEW_WITHOUT_GROUP: &str =
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
const LAST_IN_GROUP: &str = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
    this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty \
    result set.";

/// Rewrites an XREAD that is about to block, replacing each `$` with the stream's current last ID.
pub fn with_fixed_ids(keyspace: &KeyWriter<'_>, args: Args<'_>) -> Option<Vec<u8>> {
    let read = StreamRead::parse(args, false, keyspace.level()).ok()?;
    let mut request = Vec::new();
    let mut words = ReplyWriter::new(&mut request, false);
    words.array(args.len());
    args.from(0).take(read.keys.end).for_each(|word| words.bulk(word));
    for (key, id) in read.streams(args) {
        let stream = keyspace.peek(key).and_then(|record| Stream::of(&record.value));
        write_id(&mut words, start_of(stream, id, keyspace.level()).ok()?);
    }
    Some(request)
}

fn xread(call: &mut ReadCall<'_>) -> CommandResult {
    let (args, level) = (call.args, call.keyspace.level());
    let read = StreamRead::parse(args, false, level)?;
    let records: Vec<_> = read.streams(args).map(|(key, _)| call.find(key)).collect();
    if !write_new_entries(&read, args, &records, level, &mut call.reply)? {
        call.reply.null_array();
    }
    Ok(())
}

fn try_xread(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let (args, keyspace) = (call.args, &call.keyspace);
    let read = StreamRead::parse(args, false, keyspace.level())?;
    let records: Vec<_> = read.streams(args).map(|(key, _)| keyspace.peek(key)).collect();
    records.iter().flatten().for_each(|record| record.touch(keyspace.log_time().get()));
    write_new_entries(&read, args, &records, keyspace.level(), &mut call.reply)
}

/// Returns whether any entries were written.
fn write_new_entries(
    read: &StreamRead,
    args: Args<'_>,
    records: &[Option<&Record>],
    level: Level,
    reply: &mut ReplyWriter<'_>,
) -> Result<bool, ErrorReply> {
    let asked = || {
        read.streams(args).zip(records).map(|((key, id), record)| {
            let stream = record.map(collection_of::<Stream>).transpose()?;
            Ok::<_, ErrorReply>((key, stream, start_of(stream, id, level)?))
        })
    };
    asked().try_for_each(|asked| asked.map(drop))?;
    let (start, mut served) = (reply.position(), 0);
    for (key, stream, after) in asked().flatten() {
        if let Some(entries) = stream.map(|stream| stream.entries_after(after)).filter(|entries| entries.len() > 0) {
            begin_stream(reply, key);
            write_entries(reply, entries.take(read.count));
            served += 1;
        }
    }
    Ok(end_streams(reply, start, served))
}

/// The ID after which XREAD starts.
pub(super) fn start_of(stream: Option<&Stream>, id: &[u8], level: Level) -> Result<StreamId, &'static str> {
    match id {
        b"+" if level >= REDIS_8_FROM => match stream.and_then(|stream| stream.first_of_last(1)) {
            Some(last) => Ok(last.id.previous().unwrap_or(StreamId::MIN)),
            None => start_of(stream, b"$", level),
        },
        b"$" => Ok(stream.map_or(StreamId::MIN, |stream| stream.head().last)),
        b">" => Err(NEW_WITHOUT_GROUP),
        _ => arguments::id(id),
    }
}

/// The first ID of the pending entries that a consumer requests, or `None` if it requests new entries.
pub(super) fn history_start(id: &[u8]) -> Result<Option<StreamId>, &'static str> {
    match id {
        b"$" => Err(LAST_IN_GROUP),
        b">" => Ok(None),
        // Redis treats the greatest ID as `>`.
        _ => Ok(arguments::id(id)?.next()),
    }
}

/// Creates the consumer and updates its last-seen time even if there is nothing to deliver.
fn try_xreadgroup(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let (mut read, args) = (StreamRead::parse(call.args, true, call.keyspace.level())?, call.args);
    if call.keyspace.began_with_full_memory() && !read.no_ack {
        read.count = read.count.min(DELIVERED_WHILE_FULL_MAX);
    }
    let (group, consumer) = read.member(args).expect("XREADGROUP has a group");
    for (key, id) in read.streams(args) {
        if call.collection::<Stream>(key)?.and_then(|stream| stream.group(group)).is_none() {
            return Err(no_key_or_group(key, group, " in XREADGROUP with GROUP option"));
        }
        history_start(id)?;
    }
    let (start, mut served) = (call.reply.position(), 0);
    for (key, id) in read.streams(args) {
        let history = history_start(id)?;
        served += usize::from(visit(call, [key, group, consumer], |visit, reply| {
            let idle_ms = read.claim_idle_ms.filter(|_| history.is_none());
            let claimed = idle_ms.map(|ms| claimable(visit, ms, read.count));
            let claimed = claimed.unwrap_or_default();
            let is_served =
                history.is_some() || !claimed.is_empty() || visit.stream.entries_after(visit.group.last).len() > 0;
            if is_served {
                begin_stream(reply, key);
                match history {
                    Some(from) => deliver_again(visit, from, read.count, reply),
                    None => deliver_new(visit, &read, &claimed, reply),
                }
            }
            is_served
        }));
    }
    Ok(end_streams(&mut call.reply, start, served))
}

/// Delivers the `claimed` entries, and then new ones.
fn deliver_new(visit: &mut Visit<'_>, read: &StreamRead, claimed: &[StreamId], reply: &mut ReplyWriter<'_>) {
    let (extent, left) = (StreamExtent::of(visit.stream), visit.stream.entries_after(visit.group.last).len());
    let count = left.min(read.count - claimed.len());
    reply.array(claimed.len() + count);
    for &id in claimed {
        let Some((entry, before)) = visit.stream.entry(id).zip(visit.stream.delivery(visit.group, id)) else {
            continue;
        };
        write_entry_with(reply, entry, &[visit.now_ms.saturating_sub(before.date_ms()), before.count]);
        let delivery = LastDelivery::to(visit.consumer, visit.now_ms, visit.next_count(before.count));
        visit.stream.deliver(visit.group, id, delivery);
        visit.consumer.active_ms = Some(visit.now_ms);
    }
    // With `CLAIM`, every entry comes with its idle time and its earlier deliveries.
    let details: &[u64] = if read.claim_idle_ms.is_some() { &[0, 0] } else { &[] };
    // Delivery rows are inserted before the entries in the tree, so index the entries from the end.
    for left in (1..=left).rev().take(count) {
        let Some(entry) = visit.stream.first_of_last(left) else { break };
        write_entry_with(reply, entry, details);
        extent.advance(&mut visit.group, entry.id);
        if !read.no_ack {
            visit.stream.deliver(visit.group, visit.group.last, LastDelivery::to(visit.consumer, visit.now_ms, 1));
            visit.consumer.active_ms = Some(visit.now_ms);
        }
    }
}

fn deliver_again(visit: &mut Visit<'_>, from: StreamId, count: usize, reply: &mut ReplyWriter<'_>) {
    let count = if reply.is_too_long() { 0 } else { count };
    let pending: Vec<_> =
        visit.stream.pending(visit.group, Some(visit.consumer), from..=StreamId::MAX).take(count).collect();
    reply.array(pending.len());
    for (id, before) in pending {
        if let Some(entry) = visit.stream.entry(id) {
            write_entry(reply, entry);
            let delivery = LastDelivery::to(visit.consumer, visit.now_ms, visit.next_count(before.count));
            visit.stream.deliver(visit.group, id, delivery);
        } else {
            reply.array(2);
            write_id(reply, id);
            reply.null_array();
        }
    }
}

fn begin_stream(reply: &mut ReplyWriter<'_>, key: &[u8]) {
    if !reply.resp3() {
        reply.array(2);
    }
    reply.bulk(key);
}

/// Inserts the reply header before the streams written since `start`. Returns whether there are any.
fn end_streams(reply: &mut ReplyWriter<'_>, start: usize, served: usize) -> bool {
    if served > 0 {
        reply.insert(start, |reply| if reply.resp3() { reply.map(served) } else { reply.array(served) });
    }
    served > 0
}
