//! Pending entries, which are delivered but not acknowledged: XACK, XPENDING.

use super::arguments::{self, count_of, group_of};
use super::replies::write_id;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall, integer, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{ConsumerGroup, Stream};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands = &[("xack", Write(xack)), ("xpending", Read(xpending))];

/// The cost of examining a pending entry, which may take a search.
pub const PENDING_STEPS: usize = 20;

fn xack(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let mut count = 0;
    if let Some(group) = call.collection::<Stream>(args.get(1))?.and_then(|stream| stream.group(args.get(2))) {
        let ids = arguments::ids(args, 3)?;
        count = call.edit(args.get(1), |stream: &mut Stream| {
            let count = ids.filter(|id| stream.acknowledge(group, *id)).count();
            (Changed::when(count > 0), count)
        })?;
    }
    call.reply.integer(count as i64);
    Ok(())
}

fn xpending(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    if args.len() == 3 {
        let (stream, group) = group_of(call.collection(args.get(1))?, args)?;
        write_summary(&mut call.reply, stream, group);
        return Ok(());
    }
    if !(6..=9).contains(&args.len()) {
        return Err(errors::SYNTAX.into());
    }
    let (idle_ms_min, at) = if args.is(3, "idle") { (integer(args, 4)?, 5) } else { (0, 3) };
    if args.len() < at + 3 {
        return Err(errors::SYNTAX.into());
    }
    let count = count_of(integer(args, at + 2)?);
    let ids = arguments::range(args.get(at), args.get(at + 1))?;
    let (stream, group) = group_of(call.collection(args.get(1))?, args)?;
    let consumer = args.from(at + 3).next().map(|name| stream.consumer(group, name));
    let (now_ms, reply) = (call.time.date_ms(), &mut call.reply);
    let (start, mut listed) = (reply.position(), 0);
    let count = if consumer == Some(None) { 0 } else { count };
    let pending = stream.pending(group, consumer.flatten(), ids).take_while(|_| meter::spend(PENDING_STEPS));
    for (id, delivery) in pending.filter(|(_, delivery)| delivery.is_idle(idle_ms_min, now_ms)).take(count) {
        reply.array(4);
        write_id(reply, id);
        reply.bulk(stream.recipient(group, delivery));
        reply.integer(if delivery.is_released() { -1 } else { now_ms.saturating_sub(delivery.date_ms()) as i64 });
        reply.integer(delivery.count as i64);
        listed += 1;
    }
    reply.insert(start, |reply| reply.array(listed));
    Ok(())
}

fn write_summary(reply: &mut ReplyWriter<'_>, stream: &Stream, group: ConsumerGroup) {
    let mut ids = stream.pending_ids(group, None, Stream::ALL);
    reply.array(4);
    reply.integer(ids.len() as i64);
    let Some(first) = ids.next() else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    write_id(reply, first);
    write_id(reply, ids.next_back().unwrap_or(first));
    let (start, mut listed) = (reply.position(), 0);
    let counts = stream.consumers(group).map(|(name, consumer)| (name, stream.pending_count(group, Some(consumer))));
    for (name, count) in counts.filter(|(_, count)| *count > 0) {
        reply.array(2);
        reply.bulk(name);
        reply.bulk(count.to_string().as_bytes());
        listed += 1;
    }
    reply.insert(start, |reply| reply.array(listed));
}
