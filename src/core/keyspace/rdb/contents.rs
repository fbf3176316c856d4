//! Decoded payloads, for importing from another server: a digest to compare values by, and commands that rebuild a large value.

use xxhash_rust::xxh3::Xxh3;

use super::super::value::{Collection, Stream, StreamHead, StreamId, Value, json};
use super::input::Input;
use super::{RdbError, dump, read, unseal};
use crate::keyspace::store::limits::ValueLimits;
use crate::keyspace::store::slot_time::SlotTime;
use crate::topology::Level;

/// The bytes of a HyperLogLog in which Redis caches its cardinality.
const CACHED_COUNT: std::ops::Range<usize> = 8..16;
/// The maximum number of arguments per command, in addition to the byte limit.
const WORDS_MAX: usize = 8192;

/// Receives the arguments of one command.
type SendCommand<'a, E> = dyn FnMut(&[&[u8]]) -> Result<(), E> + 'a;

/// A decoded payload.
pub struct ValueContents(Value);

impl ValueContents {
    /// Decodes a payload of any size.
    ///
    /// # Errors
    /// `RESTORE` would reject the payload for a reason other than its size, or a string in it is too long.
    pub fn of_payload(payload: &[u8]) -> Result<Self, RdbError> {
        let input = Input::new(unseal(payload)?, ValueLimits::default().value_bytes_max as usize, usize::MAX);
        read::whole_value(input, Level::NEWEST).map(Self)
    }

    pub(in crate::keyspace) fn into_value(self) -> Value {
        self.0
    }

    /// Calls `read` with the bytes, if it is a string.
    pub fn with_string<R>(&self, read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        if let Value::String(text) = &self.0 { Some(text.with_bytes(read)) } else { None }
    }

    /// The name that `TYPE` returns.
    pub fn type_name(&self) -> &'static str {
        self.0.type_name()
    }

    pub const fn is_string(&self) -> bool {
        matches!(self.0, Value::String(_))
    }

    /// A digest that is equal for equal values, regardless of encoding. It excludes what may differ between a Redis replica and its master:
    /// the cached count of a HyperLogLog, and the times, counts and idle consumers of a stream's groups; and the order of a
    /// document's members.
    pub fn digest(&self) -> u128 {
        match &self.0 {
            Value::String(text) => text.with_bytes(|bytes| match bytes.get(CACHED_COUNT.end..) {
                Some(rest) if bytes.starts_with(b"HYLL") => digest_of([&bytes[..CACHED_COUNT.start], rest]),
                _ => digest_of([bytes]),
            }),
            Value::List(list) => digest_of(list.iter()),
            Value::Set(set) => sum(set.texts().iter().map(|member| digest_of([member]))),
            Value::Hash(hash) => sum(hash.iter().map(|field| {
                digest_of([field.name, field.value, &field.expire_at.map_or(0, |at| at.get()).to_le_bytes()])
            })),
            // Adding zero normalizes -0 to 0.
            Value::SortedSet(set) => {
                sum(set.iter().map(|(member, score)| digest_of([member, &(score + 0.0).to_le_bytes()])))
            }
            Value::Stream(stream) => digest_of_stream(stream),
            Value::Json(document) => json::unordered_digest(document.root()),
            Value::Bloom(_) => digest_of([&dump(&self.0, SlotTime::default())[..]]),
            Value::Queue(_) | Value::Head(_) => unreachable!("no payload is a queue or a head"),
        }
    }

    /// Sends commands that build this value under an unused key, each with about `piece_bytes` of data.
    pub fn rebuild<E>(&self, name: &[u8], piece_bytes: usize, send: &mut SendCommand<'_, E>) -> Result<(), E> {
        match &self.0 {
            Value::String(text) => text.with_bytes(|bytes| send(&[b"SET", name, bytes])),
            Value::Queue(_) | Value::Head(_) => unreachable!("no payload is a queue or a head"),
            Value::List(list) => in_pieces([b"RPUSH", name], list.iter().map(|element| [element]), piece_bytes, send),
            Value::Set(set) => in_pieces([b"SADD", name], set.texts().iter().map(|member| [member]), piece_bytes, send),
            Value::SortedSet(set) => {
                let pairs = set.iter().map(|(member, score)| [format!("{score:e}").into_bytes(), member.to_vec()]);
                in_pieces([b"ZADD", name], pairs, piece_bytes, send)
            }
            Value::Hash(hash) => {
                in_pieces([b"HSET", name], hash.iter().map(|field| [field.name, field.value]), piece_bytes, send)?;
                let mut expiring =
                    hash.iter().filter_map(|field| Some((field.name, field.expire_at?.get().to_string())));
                expiring.try_for_each(|(field, at)| send(&[b"HPEXPIREAT", name, at.as_bytes(), b"FIELDS", b"1", field]))
            }
            Value::Stream(stream) => rebuild_stream(stream, name, send),
            Value::Json(document) => send(&[b"JSON.SET", name, b"$", &document.text()]),
            Value::Bloom(_) => send(&[b"RESTORE", name, b"0", &dump(&self.0, SlotTime::default())]),
        }
    }
}

fn digest_of<'a>(strings: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut hash = Xxh3::new();
    for string in strings {
        hash.update(&(string.len() as u64).to_le_bytes());
        hash.update(string);
    }
    hash.digest128()
}

/// Combines digests independently of their order.
fn sum(digests: impl Iterator<Item = u128>) -> u128 {
    digests.fold(0, u128::wrapping_add)
}

fn digest_of_stream(stream: &Stream) -> u128 {
    let entries = stream
        .entries(Stream::ALL)
        .map(|entry| digest_of([&entry.id.to_bytes()[..], &digest_of(entry.fields).to_le_bytes()]));
    let groups = stream.groups().map(|(name, group)| {
        let pending = stream.pending(group, None, Stream::ALL);
        let pending = sum(pending.map(|(id, delivery)| digest_of([&id.to_bytes(), stream.recipient(group, delivery)])));
        digest_of([name, &group.last.to_bytes(), &pending.to_le_bytes()])
    });
    sum(entries.chain(groups).chain([digest_of([&stream.head().last.to_bytes()[..]])]))
}

fn in_pieces<W: AsRef<[u8]>, const N: usize, E>(
    head: [&[u8]; 2],
    items: impl Iterator<Item = [W; N]>,
    piece_bytes: usize,
    send: &mut SendCommand<'_, E>,
) -> Result<(), E> {
    let (mut items, mut words, mut bytes) = (items.peekable(), Vec::new(), 0);
    while let Some(item) = items.next() {
        bytes += item.iter().map(|word| word.as_ref().len()).sum::<usize>();
        words.extend(item);
        if bytes >= piece_bytes || words.len() >= WORDS_MAX || items.peek().is_none() {
            send(&head.into_iter().chain(words.iter().map(AsRef::as_ref)).collect::<Vec<_>>())?;
            (bytes, words) = (0, Vec::new());
        }
    }
    Ok(())
}

/// Creates the groups first, in a stream without entries, because no command can make a deleted entry pending.
fn rebuild_stream<E>(stream: &Stream, name: &[u8], send: &mut SendCommand<'_, E>) -> Result<(), E> {
    let (mut bare, head) = (stream.clone(), stream.head());
    bare.trim(stream.length());
    bare.set_head(StreamHead::default());
    send(&[b"RESTORE", name, b"0", &dump(&bare.into_value(), SlotTime::default())])?;
    let text = |id: StreamId| id.with_text(<[u8]>::to_vec);
    for entry in stream.entries(Stream::ALL) {
        let id = text(entry.id);
        send(
            &[&b"XADD"[..], name, &id]
                .into_iter()
                .chain(entry.fields.map(|string| string as &[u8]))
                .collect::<Vec<_>>(),
        )?;
    }
    let added = head.added.to_string();
    send(&[b"XSETID", name, &text(head.last), b"ENTRIESADDED", added.as_bytes(), b"MAXDELETEDID", &text(head.deleted)])
}
