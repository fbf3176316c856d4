//! XGROUP, and the logic shared by all commands that name a consumer.

use super::arguments::{self, no_group, subcommand_syntax};
use super::release::FATAL_COUNT;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, integer, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Consumer, ConsumerGroup, Stream, StreamId};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::history::{ENTRIES_READ_CAPPED_FROM, REDIS_8_FROM};

pub const COMMANDS: Commands = &[("xgroup", Write(xgroup))];

const NO_STREAM: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
    the MKSTREAM option to create an empty stream automatically.";
const NEGATIVE_READ: &str = "ERR value for ENTRIESREAD must be positive or -1";
const GROUP_EXISTS: &str = "BUSYGROUP Consumer Group name already exists";
const TOO_MANY_GROUPS: &str = "ERR the stream has too many consumer groups";

/// The context of one consumer's request for entries.
#[derive(Debug)]
pub struct Visit<'a> {
    pub stream: &'a mut Stream,
    /// The group and the consumer are written back when the visit ends.
    pub group: ConsumerGroup,
    pub consumer: Consumer,
    pub now_ms: u64,
    /// Whether a delivery count stops at [`FATAL_COUNT`]. Below the feature level of XNACK, it overflows.
    caps_counts: bool,
}

impl Visit<'_> {
    /// A delivery count after one more delivery.
    pub const fn next_count(&self, count: u64) -> u64 {
        if self.caps_counts && count == FATAL_COUNT { count } else { count.wrapping_add(1) }
    }
}

/// Runs an action for a consumer in an existing group, creating the consumer if necessary.
pub fn visit<R>(
    call: &mut WriteCall<'_>,
    [key, group_name, name]: [&[u8]; 3],
    act: impl FnOnce(&mut Visit<'_>, &mut ReplyWriter<'_>) -> R,
) -> R {
    let caps_counts = call.keyspace.level() >= REDIS_8_FROM;
    let (now_ms, reply) = (call.time.date_ms(), &mut call.reply);
    let (result, is_new) = call.keyspace.edit_collection(key, |stream: &mut Stream| {
        let group = stream.group(group_name).expect("the command has looked for it");
        let known = stream.consumer(group, name);
        let mut consumer = known.unwrap_or_else(|| stream.add_consumer(group, name, now_ms));
        consumer.seen_ms = now_ms;
        let mut visit = Visit { stream, group, consumer, now_ms, caps_counts };
        let result = act(&mut visit, reply);
        if visit.group != group {
            visit.stream.set_group(group_name, visit.group);
        }
        visit.stream.set_consumer(group, name, visit.consumer);
        (Changed::Yes, (result, known.is_none()))
    });
    if is_new {
        call.notify(EventClass::Stream, "xgroup-createconsumer", key);
    }
    result
}

#[derive(Clone, Copy, Debug, Default)]
struct Options {
    makes_stream: bool,
    read: Option<u64>,
}

impl Options {
    /// Only CREATE and SETID can have enough arguments to reach the options.
    fn parse(args: Args<'_>) -> Result<Self, ErrorReply> {
        let (mut options, mut at) = (Self::default(), 5);
        while at < args.len() {
            if args.is(at, "mkstream") && args.is(1, "create") {
                options.makes_stream = true;
            } else if args.is(at, "entriesread") && at + 1 < args.len() {
                at += 1;
                let read = Some(integer(args, at)?).filter(|read| *read >= -1).ok_or(NEGATIVE_READ)?;
                options.read = u64::try_from(read).ok();
            } else {
                return Err(subcommand_syntax(args));
            }
            at += 1;
        }
        Ok(options)
    }
}

fn xgroup(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let (key, name, mut options) = (args.get(2), args.get(3), Options::parse(args)?);
    let caps_read = call.keyspace.level() >= ENTRIES_READ_CAPPED_FROM;
    let stream = call.collection::<Stream>(key)?;
    if stream.is_none() && !options.makes_stream {
        return Err(NO_STREAM.into());
    }
    let (group, last) = (stream.and_then(|it| it.group(name)), stream.map_or(StreamId::MIN, |it| it.head().last));
    if caps_read {
        let added = stream.map_or(0, |it| it.head().added);
        options.read = options.read.map(|read| read.min(added));
    }
    let is_last = || args.get(4) == b"$";
    match (Word::of(args.get(1)).as_slice(), group) {
        (b"CREATE", _) if args.len() <= 8 => {
            let id = if is_last() { last } else { arguments::id(args.get(4))? };
            if group.is_some() {
                return Err(GROUP_EXISTS.into());
            }
            change(call, "xgroup-create", |stream| stream.add_group(name, id, options.read)).ok_or(TOO_MANY_GROUPS)?;
            call.reply.ok();
        }
        (b"CREATE", _) => return Err(subcommand_syntax(args)),
        (b"DESTROY", _) => {
            if let Some((stream, group)) = call.collection::<Stream>(key)?.zip(group) {
                meter::charge(2 * (stream.pending_count(group, None) + stream.consumers(group).len()))?;
            }
            let was_there = change(call, "xgroup-destroy", |stream| stream.remove_group(name).then_some(())).is_some();
            call.reply.integer(was_there.into());
            if was_there {
                call.note_ready(key);
            }
        }
        (_, None) => return Err(no_group(args)),
        (b"SETID", Some(mut group)) if matches!(args.len(), 5 | 7) => {
            (group.last, group.read) = (if is_last() { last } else { arguments::bound(args.get(4), 0)? }, options.read);
            change(call, "xgroup-setid", |stream| {
                stream.set_group(name, group);
                Some(())
            });
            call.reply.ok();
        }
        (b"CREATECONSUMER", Some(group)) => {
            let (consumer, now_ms) = (args.get(4), call.time.date_ms());
            let created = change(call, "xgroup-createconsumer", |stream| {
                stream.consumer(group, consumer).is_none().then(|| stream.add_consumer(group, consumer, now_ms))
            });
            call.reply.integer(created.is_some().into());
        }
        (b"DELCONSUMER", Some(group)) => {
            let pending = change(call, "xgroup-delconsumer", |stream| stream.remove_consumer(group, args.get(4)));
            call.reply.integer(pending.unwrap_or(0) as i64);
        }
        _ => return Err(subcommand_syntax(args)),
    }
    Ok(())
}

/// Modifies the stream, creating it if necessary, and raises `event` unless `change` returns `None`.
fn change<R>(call: &mut WriteCall<'_>, event: &str, change: impl FnOnce(&mut Stream) -> Option<R>) -> Option<R> {
    let key = call.args.get(2);
    let result = call.keyspace.edit_collection(key, |stream| {
        let result = change(stream);
        (Changed::when(result.is_some()), result)
    })?;
    call.notify(EventClass::Stream, event, key);
    Some(result)
}
