//! Writes stream IDs and entries in replies.

use crate::keyspace::call::meter;
use crate::keyspace::value::{StreamEntry, StreamId};
use crate::protocol::resp::reply::ReplyWriter;

pub fn write_id(reply: &mut ReplyWriter<'_>, id: StreamId) {
    id.with_text(|text| reply.bulk(text));
}

pub fn write_entry(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>) {
    write_entry_with(reply, entry, &[]);
}

/// Writes an entry that has numbers behind its fields.
#[inline]
pub fn write_entry_with(reply: &mut ReplyWriter<'_>, entry: StreamEntry<'_>, numbers: &[u64]) {
    // A request may ask for the same entry a million times.
    if reply.is_too_long() {
        return;
    }
    reply.array(2 + numbers.len());
    write_id(reply, entry.id);
    reply.array(entry.fields.len());
    entry.fields.for_each(|string| reply.bulk(string));
    numbers.iter().for_each(|number| reply.integer(*number as i64));
}

pub fn write_entries<'a>(reply: &mut ReplyWriter<'_>, entries: impl ExactSizeIterator<Item = StreamEntry<'a>>) {
    reply.array(entries.len());
    for entry in entries {
        write_entry(reply, entry);
        if reply.is_too_long() || !meter::spend(meter::ITEM_STEPS) {
            break;
        }
    }
}
