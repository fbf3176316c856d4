//! The RDB format of streams: listpack nodes of entries, the stream's metadata, and its consumer groups.
//!
//! A node has an ID and a listpack. The listpack starts with the number of entries, the number of deleted entries, the count and names of
//! the first entry's fields, and a zero. Each entry then has: flags; its ID as deltas from the node's; either a count with fields and
//! values, or only the values; and the number of listpack elements that it used.

use std::collections::BTreeMap;

use super::super::value::{ConsumerGroup, LastDelivery, Stream, StreamEntry, StreamHead, StreamId};
use super::element::Element;
use super::input::Input;
use super::listpack::{Listpack, ListpackWriter};
use super::output::Output;
use super::read::charge;
use super::write::{write_length, write_raw, write_string};
use super::{EXPANDED_BYTES_MAX, RdbError, form};
use crate::keyspace::call::meter::{BUILD_STEPS, ITEM_STEPS, TASK_STEPS, of_bytes};
use crate::keyspace::commands::streams::entries_up_to;

const WRONG: RdbError = RdbError::Malformed("an inconsistent stream");
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The encoder ends a node at this many entries, or once it exceeds this many bytes.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;
/// Marks an unknown entry count or time.
const NONE: u64 = u64::MAX;

/// Decodes a stream in any of the three formats.
pub fn read(input: &mut Input<'_>, form: u8) -> Result<Stream, RdbError> {
    let mut nodes = Nodes { stream: Stream::default(), last: StreamId::MIN, expansion_left: EXPANDED_BYTES_MAX };
    for _ in 0..input.length()? {
        let id = input.string()?.with_bytes(|bytes| bytes.try_into().map(StreamId::from_bytes)).map_err(|_| WRONG)?;
        nodes.take(id, Listpack::new(&input.packed()?)?)?;
    }
    let (mut stream, length) = (nodes.stream, input.length()?);
    let mut head = StreamHead { last: id(input)?, deleted: StreamId::MIN, added: length };
    if form >= form::STREAM_2 {
        // The first id follows from the entries.
        id(input)?;
        (head.deleted, head.added) = (id(input)?, input.length()?);
    }
    if length != stream.length() as u64 || head.last < nodes.last {
        return Err(WRONG);
    }
    stream.set_head(head);
    for _ in 0..input.length()? {
        read_group(input, form, &mut stream)?;
    }
    Ok(stream)
}

struct Nodes {
    stream: Stream,
    last: StreamId,
    /// Limits memory use, because each entry gets its own copy of the fields that it shares with its node.
    expansion_left: usize,
}

impl Nodes {
    fn take(&mut self, base: StreamId, mut node: Listpack<'_>) -> Result<(), RdbError> {
        let (live, deleted) = (count(&mut node)?, count(&mut node)?);
        let shared: Vec<_> = (0..count(&mut node)?).map(|_| element(&mut node)).collect::<Result<_, _>>()?;
        let shared: Vec<_> = shared.into_iter().map(Element::into_bytes).collect();
        let shared_bytes: usize = shared.iter().map(|name| name.len()).sum();
        if count(&mut node)? != 0 {
            return Err(WRONG);
        }
        let mut added = 0;
        for _ in 0..live + deleted {
            charge(BUILD_STEPS + of_bytes(shared_bytes))?;
            let flags = number(&mut node)?;
            let ms = base.ms.wrapping_add_signed(number(&mut node)?);
            let id = StreamId { ms, sequence: base.sequence.wrapping_add_signed(number(&mut node)?) };
            let shares = flags & SAME_FIELDS != 0;
            let own_count = if shares { shared.len() as u64 } else { 2 * count(&mut node)? };
            let own = (0..own_count).map(|_| element(&mut node).map(Element::into_bytes));
            let own: Vec<_> = own.collect::<Result<_, _>>()?;
            if count(&mut node)? != own_count + 3 + u64::from(!shares) || own.is_empty() {
                return Err(WRONG);
            }
            if flags & DELETED != 0 {
                continue;
            }
            if id <= std::mem::replace(&mut self.last, id) {
                return Err(WRONG);
            }
            if shares {
                self.expansion_left = self.expansion_left.checked_sub(shared_bytes).ok_or(RdbError::TooLarge)?;
                self.stream.push(id, (0..2 * own.len()).map(|at| &[&shared, &own][at % 2][at / 2][..]));
            } else {
                self.stream.push(id, own.iter().map(|string| &string[..]));
            }
            added += 1;
        }
        if added == live && node.next().is_none() { Ok(()) } else { Err(WRONG) }
    }
}

fn read_group(input: &mut Input<'_>, form: u8, stream: &mut Stream) -> Result<(), RdbError> {
    charge(TASK_STEPS)?;
    let (name, last) = (input.string()?.into_bytes(), id(input)?);
    let read = if form >= form::STREAM_2 { known(input.length()?) } else { entries_up_to(stream, last) };
    if stream.group(&name).is_some() {
        return Err(WRONG);
    }
    let group = stream.add_group(&name, last, read).ok_or(RdbError::TooLarge)?;
    let mut unowned = BTreeMap::new();
    for _ in 0..input.length()? {
        charge(TASK_STEPS)?;
        let id = StreamId::from_bytes(input.chunk()?);
        if unowned.insert(id, (u64::from_le_bytes(input.chunk()?), input.length()?)).is_some() {
            return Err(WRONG);
        }
    }
    for _ in 0..input.length()? {
        charge(BUILD_STEPS)?;
        let (name, seen_ms) = (input.string()?.into_bytes(), u64::from_le_bytes(input.chunk()?));
        if stream.consumer(group, &name).is_some() {
            return Err(WRONG);
        }
        let mut consumer = stream.add_consumer(group, &name, seen_ms);
        consumer.active_ms = known(if form >= form::STREAM_3 { u64::from_le_bytes(input.chunk()?) } else { seen_ms });
        stream.set_consumer(group, &name, consumer);
        for _ in 0..input.length()? {
            let id = StreamId::from_bytes(input.chunk()?);
            let (at_ms, count) = unowned.remove(&id).ok_or(WRONG)?;
            stream.deliver(group, id, LastDelivery::to(consumer, at_ms, count));
        }
    }
    if unowned.is_empty() { Ok(()) } else { Err(WRONG) }
}

fn id(input: &mut Input<'_>) -> Result<StreamId, RdbError> {
    Ok(StreamId { ms: input.length()?, sequence: input.length()? })
}

fn known(number: u64) -> Option<u64> {
    (number != NONE).then_some(number)
}

fn element<'a>(node: &mut Listpack<'a>) -> Result<Element<'a>, RdbError> {
    charge(ITEM_STEPS)?;
    node.next().ok_or(WRONG)?
}

fn number(node: &mut Listpack<'_>) -> Result<i64, RdbError> {
    if let Element::Integer(number) = element(node)? { Ok(number) } else { Err(WRONG) }
}

fn count(node: &mut Listpack<'_>) -> Result<u64, RdbError> {
    u64::try_from(number(node)?).map_err(|_| WRONG)
}

/// Appends a stream in the format of Redis 7.0, which does not record when consumers were last active.
pub fn write(out: &mut impl Output, stream: &Stream) {
    write_length(out, nodes_of(stream).count() as u64);
    for node in nodes_of(stream) {
        write_node(out, &node);
    }
    let head = stream.head();
    write_length(out, stream.length() as u64);
    [head.last, stream.first_id(), head.deleted].into_iter().for_each(|id| write_id(out, id));
    write_length(out, head.added);
    write_length(out, stream.groups().len() as u64);
    stream.groups().for_each(|(name, group)| write_group(out, stream, name, group));
}

/// The entries of each listpack.
fn nodes_of(stream: &Stream) -> impl Iterator<Item = Vec<StreamEntry<'_>>> {
    let mut entries = stream.entries(Stream::ALL).peekable();
    std::iter::from_fn(move || {
        let mut node = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = entries.next_if(|_| node.len() < NODE_ENTRIES && bytes < NODE_BYTES) {
            bytes += entry.fields.bytes();
            node.push(entry);
        }
        (!node.is_empty()).then_some(node)
    })
}

fn write_node(out: &mut impl Output, entries: &[StreamEntry<'_>]) {
    let (base, mut node) = (entries[0].id, ListpackWriter::default());
    let shared = || entries[0].fields.step_by(2);
    [entries.len(), 0, shared().len()].into_iter().for_each(|count| node.number(count as i64));
    shared().for_each(|name| node.string(name));
    node.number(0);
    for StreamEntry { id, fields } in entries {
        let shares = fields.step_by(2).eq(shared());
        node.number(if shares { SAME_FIELDS } else { 0 });
        node.number(id.ms.wrapping_sub(base.ms) as i64);
        node.number(id.sequence.wrapping_sub(base.sequence) as i64);
        let count = fields.len() as i64;
        if shares {
            fields.skip(1).step_by(2).for_each(|value| node.string(value));
        } else {
            node.number(count / 2);
            fields.for_each(|string| node.string(string));
        }
        node.number(if shares { count / 2 + 3 } else { count + 4 });
    }
    write_raw(out, &base.to_bytes());
    write_raw(out, &node.finish());
}

fn write_group(out: &mut impl Output, stream: &Stream, name: &[u8], group: ConsumerGroup) {
    write_string(out, name);
    write_id(out, group.last);
    write_length(out, group.read.unwrap_or(NONE));
    write_length(out, stream.pending_count(group, None) as u64);
    for (id, delivery) in stream.pending(group, None, Stream::ALL) {
        out.put(&id.to_bytes());
        out.put(&delivery.date_ms().to_le_bytes());
        write_length(out, delivery.count);
    }
    // This format has no entries without a consumer, so the released ones go to the consumer with the empty name.
    let lacks_owner = stream.released(group).len() > 0 && stream.consumer(group, b"").is_none();
    write_length(out, stream.consumers(group).len() as u64 + u64::from(lacks_owner));
    let consumers = stream.consumers(group).map(|(name, consumer)| (name, Some(consumer)));
    for (name, consumer) in lacks_owner.then_some((&b""[..], None)).into_iter().chain(consumers) {
        write_string(out, name);
        out.put(&consumer.map_or(0, |consumer| consumer.seen_ms).to_le_bytes());
        let own = consumer.into_iter().flat_map(|consumer| stream.pending_ids(group, Some(consumer), Stream::ALL));
        let mut ids: Vec<StreamId> = own.collect();
        if name.is_empty() {
            ids.extend(stream.released(group));
            ids.sort_unstable();
        }
        write_length(out, ids.len() as u64);
        ids.iter().for_each(|id| out.put(&id.to_bytes()));
    }
}

fn write_id(out: &mut impl Output, id: StreamId) {
    write_length(out, id.ms);
    write_length(out, id.sequence);
}
