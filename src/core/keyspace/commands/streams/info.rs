//! XINFO.

use super::arguments::{no_group, subcommand_syntax};
use super::lag::StreamExtent;
use super::pending::PENDING_STEPS;
use super::replies::{write_entries, write_entry, write_id};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Word, integer, meter};
use crate::keyspace::value::{Consumer, ConsumerGroup, Producers, Stream, StreamId};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("xinfo", Read(xinfo))];

/// How many entries and pending IDs `FULL` lists by default.
const LISTED_DEFAULT: usize = 10;
/// Pontoon has no radix tree. Its size is reported as if each of its keys held this many entries.
const NODE_ENTRIES: usize = 100;

fn xinfo(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let stream: &Stream = call.collection(args.get(2))?.ok_or(errors::NO_SUCH_KEY)?;
    let mut info = Info { stream, extent: StreamExtent::of(stream), reply: &mut call.reply };
    match Word::of(args.get(1)).as_slice() {
        b"CONSUMERS" => info.consumers(stream.group(args.get(3)).ok_or_else(|| no_group(args))?, call.time.date_ms()),
        b"GROUPS" => info.groups(),
        _ if args.len() == 3 => info.summary(),
        _ => info.full(listed_max(args)?),
    }
    Ok(())
}

fn listed_max(args: Args<'_>) -> Result<usize, ErrorReply> {
    match args.len() {
        4 if args.is(3, "full") => Ok(LISTED_DEFAULT),
        6 if args.is(3, "full") && args.is(4, "count") => Ok(match integer(args, 5)? {
            ..0 => LISTED_DEFAULT,
            0 => usize::MAX,
            count => count as usize,
        }),
        _ => Err(subcommand_syntax(args)),
    }
}

struct Info<'a, 'b> {
    stream: &'a Stream,
    extent: StreamExtent,
    reply: &'a mut ReplyWriter<'b>,
}

impl<'b> Info<'_, 'b> {
    fn consumers(&mut self, group: ConsumerGroup, now_ms: u64) {
        let consumers = self.stream.consumers(group);
        self.reply.array(consumers.len());
        for (name, consumer) in consumers {
            self.reply.map(4);
            self.field("name").bulk(name);
            self.count("pending", self.stream.pending_count(group, Some(consumer)));
            self.field("idle").integer(now_ms.saturating_sub(consumer.seen_ms) as i64);
            self.field("inactive").integer(consumer.active_ms.map_or(-1, |ms| now_ms.saturating_sub(ms) as i64));
        }
    }

    fn groups(&mut self) {
        let groups = self.stream.groups();
        self.reply.array(groups.len());
        for (name, group) in groups {
            self.reply.map(6);
            self.field("name").bulk(name);
            self.count("consumers", self.stream.consumers(group).len());
            self.count("pending", self.stream.pending_count(group, None));
            self.progress(group);
        }
    }

    fn summary(&mut self) {
        self.begin(3);
        self.count("groups", self.stream.groups().len());
        for (name, count) in [("first-entry", self.stream.length()), ("last-entry", 1)] {
            match self.stream.first_of_last(count) {
                Some(entry) => write_entry(self.field(name), entry),
                None => self.field(name).null(),
            }
        }
    }

    fn full(&mut self, listed_max: usize) {
        let stream = self.stream;
        self.begin(2);
        write_entries(self.field("entries"), stream.entries(Stream::ALL).take(listed_max));
        self.field("groups").array(stream.groups().len());
        for (name, group) in stream.groups() {
            self.reply.map(7 + usize::from(stream.releases(group) > 0));
            self.field("name").bulk(name);
            self.progress(group);
            self.pending(group, None, listed_max);
            self.field("consumers").array(stream.consumers(group).len());
            for (name, consumer) in stream.consumers(group) {
                self.reply.map(5);
                self.field("name").bulk(name);
                self.field("seen-time").integer(consumer.seen_ms as i64);
                self.field("active-time").integer(consumer.active_ms.map_or(-1, |ms| ms as i64));
                self.pending(group, Some(consumer), listed_max);
            }
        }
    }

    /// Begins a reply that has `more` fields after the common ones. A stream that uses no feature of Redis 8 has the fields of Redis 7.2.
    fn begin(&mut self, more: usize) {
        let (head, length, producers) = (self.stream.head(), self.stream.length(), self.stream.producers());
        self.reply.map(7 + if producers.is_some() { 6 } else { 0 } + more);
        self.count("length", length);
        self.count("radix-tree-keys", length.div_ceil(NODE_ENTRIES));
        self.count("radix-tree-nodes", length.div_ceil(NODE_ENTRIES) + 1);
        self.id("last-generated-id", head.last);
        self.id("max-deleted-entry-id", head.deleted);
        self.field("entries-added").integer(head.added as i64);
        self.id("recorded-first-entry-id", self.stream.first_id());
        if let Some(Producers { seconds, messages_max, count, added, duplicates }) = producers {
            self.field("idmp-duration").integer(seconds as i64);
            self.field("idmp-maxsize").integer(messages_max as i64);
            self.field("pids-tracked").integer(count as i64);
            self.count("iids-tracked", self.stream.message_count());
            self.field("iids-added").integer(added as i64);
            self.field("iids-duplicates").integer(duplicates as i64);
        }
    }

    /// Writes three reply fields.
    fn progress(&mut self, group: ConsumerGroup) {
        self.id("last-delivered-id", group.last);
        for (name, count) in [("entries-read", group.read), ("lag", self.extent.lag(group))] {
            match count {
                Some(count) => self.field(name).integer(count as i64),
                None => self.field(name).null(),
            }
        }
    }

    /// Writes two reply fields, and a third for a group that has released entries.
    fn pending(&mut self, group: ConsumerGroup, consumer: Option<Consumer>, listed_max: usize) {
        let (stream, count) = (self.stream, self.stream.pending_count(group, consumer));
        self.count("pel-count", count);
        if consumer.is_none() && stream.releases(group) > 0 {
            self.count("nacked-count", stream.released(group).len());
        }
        self.field("pending").array(count.min(listed_max));
        for (id, delivery) in stream.pending(group, consumer, Stream::ALL).take(listed_max) {
            if !meter::spend(PENDING_STEPS) {
                return;
            }
            self.reply.array(if consumer.is_some() { 3 } else { 4 });
            write_id(self.reply, id);
            if consumer.is_none() {
                self.reply.bulk(stream.recipient(group, delivery));
            }
            self.reply.integer(delivery.date_ms() as i64);
            self.reply.integer(delivery.count as i64);
        }
    }

    /// Writes a field name. The caller writes the value next.
    fn field(&mut self, name: &str) -> &mut ReplyWriter<'b> {
        self.reply.bulk(name.as_bytes());
        self.reply
    }

    fn count(&mut self, name: &str, count: usize) {
        self.field(name).integer(count as i64);
    }

    fn id(&mut self, name: &str, id: StreamId) {
        write_id(self.field(name), id);
    }
}
