//! Serializes values as byte streams that can be split at any byte. Snapshots and slot migrations send these streams.
//!
//! A string is its bytes, followed by its [notes](super::Notes) if it has any. A collection is a sequence of items, with each part of an
//! item encoded as `u32 length | bytes`, little endian. The items are: a list's elements; a set's members; a hash's fields, each with its
//! value and its expiry (eight big-endian bytes, or empty); a sorted set's members, each with an eight-byte score; the rows of a [`Stream`],
//! a [`Queue`] or a [`Bloom`] filter, each preceded by its prefix; the text of a [`Json`] document. The `form` identifies the type, encoding
//! and order. The `size` is the number of bytes or items.
//!
//! Invariants: memory use is bounded by the bytes received, never by a claimed size; invalid input causes an error, never a panic.

use std::sync::Arc;

use super::{
    Bloom, Collection, Encoding, Hash, HashEncoding, Head, ItemOrder, Json, List, ListEncoding, Queue, Set,
    SetEncoding, SortedSet, SortedSetEncoding, Stream, Text, Value,
};
use crate::keyspace::collections::packed::PackedItem;
use crate::keyspace::value::ExpireAt;

const FORM_INTEGER: u8 = 0;
const FORM_PLAIN: u8 = 1;
const FORM_RAW: u8 = 2;
/// A string with notes (feature level 1).
const FORM_NOTED: u8 = 3;
const FORM_LIST: u8 = 0x10;
const FORM_SET: u8 = 0x20;
const FORM_HASH: u8 = 0x30;
const FORM_SORTED_SET: u8 = 0x40;
const FORM_STREAM: u8 = 0x50;
const FORM_QUEUE: u8 = 0x60;
/// The module types (feature level 4).
const FORM_JSON: u8 = 0x70;
const FORM_BLOOM: u8 = 0x80;
/// The forms of a `listpack` in insertion order (feature level 1).
const FORM_INSERTED_SET: u8 = 0x29;
const FORM_INSERTED_HASH: u8 = 0x38;
const LENGTH_BYTES: usize = 4;

/// The position at which a stream resumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamPlace {
    /// Items written.
    item: usize,
    /// Bytes written of the next item, or of a string.
    byte: usize,
}

impl StreamPlace {
    /// Items written, and bytes of the next one.
    pub const fn parts(self) -> (u64, u64) {
        (self.item as u64, self.byte as u64)
    }

    /// The inverse of `parts`.
    pub fn of_parts(item: u64, byte: u64) -> Option<Self> {
        Some(Self { item: usize::try_from(item).ok()?, byte: usize::try_from(byte).ok()? })
    }
}

impl Value {
    /// The form byte of the value's stream: its type, encoding and item order.
    pub fn stream_form(&self) -> u8 {
        match self {
            Self::String(text) if text.has_notes() => FORM_NOTED,
            Self::String(text) => match text.encoding() {
                Encoding::Int => FORM_INTEGER,
                Encoding::Embstr => FORM_PLAIN,
                Encoding::Raw => FORM_RAW,
            },
            Self::List(list) => FORM_LIST | list.encoding() as u8,
            Self::Set(set) if set.order() == ItemOrder::Inserted => FORM_INSERTED_SET,
            Self::Hash(hash) if hash.order() == ItemOrder::Inserted => FORM_INSERTED_HASH,
            Self::Set(set) => FORM_SET | set.encoding() as u8,
            Self::Hash(hash) => FORM_HASH | hash.encoding() as u8,
            Self::SortedSet(set) => FORM_SORTED_SET | set.encoding() as u8,
            Self::Stream(_) => FORM_STREAM,
            Self::Queue(_) => FORM_QUEUE,
            Self::Json(_) => FORM_JSON,
            Self::Bloom(_) => FORM_BLOOM,
            Self::Head(head) => head.form,
        }
    }

    /// An empty value of the form's type. No key holds one, but it can be an intermediate state of a patch.
    ///
    /// # Errors
    /// The form is unknown.
    pub fn without_items(form: u8) -> Result<Self, &'static str> {
        let mut value = if form & 0xf0 == 0 { Self::String(Text::raw(Vec::new())) } else { empty_collection(form)? };
        // Match the replicas that reached this state without a restart.
        value.take_form(form)?;
        Ok(value)
    }

    /// Adopts the encoding that `form` specifies. A string keeps the encoding that it was created with.
    ///
    /// # Errors
    /// The form belongs to another type, or specifies an unknown encoding.
    pub(super) fn take_form(&mut self, form: u8) -> Result<(), &'static str> {
        if self.is_in_insertion_order() || order_of(form) == ItemOrder::Inserted {
            return if self.stream_form() == form {
                Ok(())
            } else {
                Err("items in an order that their encoding does not allow")
            };
        }
        let low = form & 0x0f;
        match (self, form & 0xf0) {
            (Self::String(_), 0) if form <= FORM_NOTED => {}
            (Self::Stream(_), FORM_STREAM) | (Self::Queue(_), FORM_QUEUE) if low == 0 => {}
            (Self::Json(_), FORM_JSON) | (Self::Bloom(_), FORM_BLOOM) if low == 0 => {}
            (Self::List(list), FORM_LIST) => {
                list.set_encoding(word(&[ListEncoding::ListPack, ListEncoding::QuickList], low)?);
            }
            (Self::Set(set), FORM_SET) => {
                let words = [SetEncoding::IntSet, SetEncoding::ListPack, SetEncoding::HashTable];
                set.set_encoding(word(&words, low)?);
            }
            (Self::Hash(hash), FORM_HASH) => {
                hash.set_encoding(word(&[HashEncoding::ListPack, HashEncoding::HashTable], low)?);
            }
            (Self::SortedSet(set), FORM_SORTED_SET) => {
                let words = [SortedSetEncoding::ListPack, SortedSetEncoding::SkipList];
                set.set_encoding(word(&words, low)?);
            }
            (
                Self::String(_)
                | Self::List(_)
                | Self::Set(_)
                | Self::Hash(_)
                | Self::SortedSet(_)
                | Self::Stream(_)
                | Self::Queue(_)
                | Self::Json(_)
                | Self::Bloom(_)
                | Self::Head(_),
                _,
            ) => return Err("a value with the encoding of another type"),
        }
        Ok(())
    }

    /// Decodes a complete string, and returns it with the remaining bytes. Returns `None` for other types or an incomplete stream.
    pub fn from_short_stream(form: u8, size: u64, bytes: &[u8]) -> Option<(Result<Self, &'static str>, &[u8])> {
        if form > FORM_NOTED {
            return None;
        }
        let (text, rest) = bytes.split_at_checked(usize::try_from(size).ok()?)?;
        Some((string_of(form, text), rest))
    }

    /// A lower bound on the length of the stream, found in constant time.
    pub fn stream_bytes_min(&self) -> u64 {
        match self {
            Self::String(text) => text.len() as u64,
            // An item is counted at most 2.5 times, in two trees that each add a quarter.
            Self::List(_) | Self::Set(_) | Self::Hash(_) | Self::SortedSet(_) => {
                self.heap_bytes().saturating_sub(1024) as u64 / 3
            }
            Self::Stream(_) | Self::Queue(_) | Self::Json(_) | Self::Bloom(_) | Self::Head(_) => 0,
        }
    }

    /// How many bytes (strings) or items (collections) the stream has.
    pub fn stream_size(&self) -> u64 {
        match self {
            Self::String(text) => text.with_stream(<[u8]>::len) as u64,
            Self::List(list) => list.len() as u64,
            Self::Set(set) => set.len() as u64,
            Self::Hash(hash) => hash.len() as u64,
            Self::SortedSet(set) => set.len() as u64,
            Self::Stream(stream) => stream.len() as u64,
            Self::Queue(queue) => queue.len() as u64,
            Self::Json(document) => document.len() as u64,
            Self::Bloom(filter) => filter.len() as u64,
            Self::Head(head) => head.size,
        }
    }

    /// Appends the stream starting at `from`: at least one byte if any remain, and at most about `room`. Returns the position at which to
    /// resume, or `None` at the end.
    pub fn write_stream(&self, from: StreamPlace, room: usize, out: &mut Vec<u8>) -> Option<StreamPlace> {
        let mut writer = StreamWriter { place: from, end: out.len() + room.max(1), out };
        let unfinished = match self {
            Self::String(text) => text.with_stream(|bytes| !writer.write(&mut { from.byte }, bytes)),
            Self::List(list) => !list.range(from.item..list.len()).all(|element| writer.item([element])),
            Self::Set(set) => !set.texts().iter_from(from.item).all(|member| writer.item([member])),
            Self::Hash(hash) => !hash.stream_from(from.item).all(|parts| writer.item(parts)),
            Self::SortedSet(set) => {
                !set.iter_from_item(from.item).all(|(_, member, score)| writer.item([member, &score.to_le_bytes()]))
            }
            Self::Stream(stream) => !stream.tree().iter_from(from.item).all(|row| writer.row(&row)),
            Self::Bloom(filter) => !filter.tree().iter_from(from.item).all(|row| writer.row(&row)),
            Self::Json(document) => from.item < document.len() && !writer.document(document),
            Self::Queue(queue) => {
                let mut rows = queue.tree().iter_from(from.item);
                !rows.all(|row| writer.item([&row.prefix().to_be_bytes(), row.part(0), row.part(1), row.part(2)]))
            }
            Self::Head(_) => Head::not_fetched(),
        };
        unfinished.then_some(writer.place)
    }

    /// Adds the item at the start of `bytes` to a collection, and returns its length, or `None` if it is incomplete. It goes to index `at`,
    /// except in sets, hashes and sorted sets, which choose the index themselves.
    pub(super) fn insert_item(&mut self, at: usize, bytes: &[u8]) -> Result<Option<usize>, &'static str> {
        let (length, is_new) = match self {
            Self::String(_) => return Err("an item of a string"),
            Self::Head(_) => Head::not_fetched(),
            Self::List(list) => {
                let Some(([element], length)) = item(bytes) else { return Ok(None) };
                list.insert(at, element);
                (length, true)
            }
            Self::Set(set) => {
                let Some(([member], length)) = item(bytes) else { return Ok(None) };
                (length, set.insert(member))
            }
            Self::Hash(hash) => {
                let Some(([name, value, expiry], length)) = item(bytes) else { return Ok(None) };
                (length, hash.put(name, value, expiry_of(expiry)?))
            }
            Self::SortedSet(set) => {
                let Some(([member, score], length)) = item(bytes) else { return Ok(None) };
                let score = score.try_into().map(f64::from_le_bytes).ok().filter(|score| !score.is_nan());
                (length, set.put(member, score.ok_or("a score that is no number")?))
            }
            Self::Stream(stream) => {
                let Some((row, length)) = item(bytes) else { return Ok(None) };
                Arc::make_mut(stream).insert_item(at, row)?;
                (length, true)
            }
            Self::Queue(queue) => {
                let Some((row, length)) = item(bytes) else { return Ok(None) };
                Arc::make_mut(queue).insert_item(at, row)?;
                (length, true)
            }
            Self::Json(document) => {
                let Some(([text], length)) = item(bytes) else { return Ok(None) };
                Arc::make_mut(document).insert_item(text)?;
                (length, true)
            }
            Self::Bloom(filter) => {
                let Some((row, length)) = item(bytes) else { return Ok(None) };
                Arc::make_mut(filter).insert_item(at, row)?;
                (length, true)
            }
        };
        if is_new { Ok(Some(length)) } else { Err("an item that is there twice") }
    }
}

/// Writes a stream until the output limit is reached.
struct StreamWriter<'a> {
    place: StreamPlace,
    end: usize,
    out: &'a mut Vec<u8>,
}

impl StreamWriter<'_> {
    /// Writes the unwritten part of one item. Returns whether the item is complete.
    pub(super) fn item<const PARTS: usize>(&mut self, parts: [&[u8]; PARTS]) -> bool {
        let mut skip = self.place.byte;
        let length: usize = parts.iter().map(|part| LENGTH_BYTES + part.len()).sum();
        let is_whole = skip == 0 && self.out.len() + length <= self.end;
        for part in parts {
            if is_whole {
                self.out.extend_from_slice(&(part.len() as u32).to_le_bytes());
                self.out.extend_from_slice(part);
            } else if !self.write(&mut skip, &(part.len() as u32).to_le_bytes()) || !self.write(&mut skip, part) {
                return false;
            }
        }
        self.place = StreamPlace { item: self.place.item + 1, byte: 0 };
        true
    }

    /// Like `item`, without joining a long text.
    fn document(&mut self, document: &Json) -> bool {
        let mut skip = self.place.byte;
        self.write(&mut skip, &(document.text_len() as u32).to_le_bytes())
            && document.root().visit(skip, &mut |part| self.write(&mut 0, part))
    }

    /// Like `item`, for a row of two parts and its prefix.
    fn row<const PREFIX: usize>(&mut self, row: &PackedItem<'_, PREFIX>) -> bool {
        self.item([&row.prefix().to_be_bytes(), row.part(0), row.part(1)])
    }

    /// Writes the bytes that remain after `skip`. Returns whether they all fit.
    fn write(&mut self, skip: &mut usize, bytes: &[u8]) -> bool {
        let left = &bytes[(*skip).min(bytes.len())..];
        *skip = skip.saturating_sub(bytes.len());
        let fits = left.len().min(self.end.saturating_sub(self.out.len()));
        self.out.extend_from_slice(&left[..fits]);
        self.place.byte += fits;
        fits == left.len()
    }
}

/// Rebuilds a value incrementally from its stream.
#[derive(Clone, Debug)]
pub struct ValueBuilder {
    form: u8,
    /// The total number of bytes or items.
    size: u64,
    /// Bytes or items that are still to come.
    missing: u64,
    /// The buffered bytes of an incomplete item, or of a string. Shared with frozen copies.
    rest: Arc<Vec<u8>>,
    /// The complete items of a collection. `None` for a string.
    items: Option<Value>,
}

impl ValueBuilder {
    pub fn new(form: u8, size: u64) -> Result<Self, &'static str> {
        let items = (form > FORM_NOTED).then(|| empty_collection(form)).transpose()?;
        if size == 0 && items.is_some() {
            return Err("a collection without items");
        }
        Ok(Self { form, size, missing: size, rest: Arc::default(), items })
    }

    pub const fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Consumes the prefix of `bytes` that belongs to the value, and returns the rest.
    pub fn push<'a>(&mut self, bytes: &'a [u8]) -> Result<&'a [u8], &'static str> {
        if self.items.is_none() {
            let there = usize::try_from(self.missing).unwrap_or(usize::MAX).min(bytes.len());
            Arc::make_mut(&mut self.rest).extend_from_slice(&bytes[..there]);
            self.missing -= there as u64;
            return Ok(&bytes[there..]);
        }
        if self.rest.is_empty() {
            let taken = self.take_items(bytes)?;
            if self.missing > 0 {
                Arc::make_mut(&mut self.rest).extend_from_slice(&bytes[taken..]);
                return Ok(&[]);
            }
            return Ok(&bytes[taken..]);
        }
        let before = self.rest.len();
        let mut all = Arc::unwrap_or_clone(std::mem::take(&mut self.rest));
        all.extend_from_slice(bytes);
        let taken = self.take_items(&all)?;
        if self.missing > 0 {
            all.drain(..taken);
            self.rest = Arc::new(all);
            return Ok(&[]);
        }
        Ok(&bytes[taken - before..])
    }

    /// Fails if the stream is incomplete, or the items contradict the form.
    pub fn finish(self) -> Result<Value, &'static str> {
        if !self.is_complete() {
            return Err("a truncated value");
        }
        let mut value = match self.items {
            Some(collection) => collection,
            None if self.form == FORM_RAW => Value::String(Text::raw(Arc::unwrap_or_clone(self.rest))),
            None if self.form == FORM_NOTED => noted_string(Arc::unwrap_or_clone(self.rest))?,
            None => string_of(self.form, &self.rest)?,
        };
        value.take_form(self.form)?;
        Ok(value)
    }

    pub const fn form(&self) -> u8 {
        self.form
    }

    /// The total number of bytes or items.
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// The progress so far: a collection's complete items, if any, and the buffered bytes after them.
    pub fn so_far(&self) -> (Option<Value>, &[u8]) {
        (self.items.clone().filter(|_| self.missing < self.size), &self.rest)
    }

    /// Approximate memory usage so far.
    pub fn bytes_by(&self, size_of: impl FnOnce(&Value) -> u64) -> u64 {
        self.items.as_ref().map_or(0, size_of) + self.rest.len() as u64
    }

    /// Returns the partial value, so that the caller can free it.
    pub fn into_unfinished(self) -> Value {
        self.items.unwrap_or_else(|| Value::String(Text::raw(Arc::unwrap_or_clone(self.rest))))
    }

    /// Adds the complete items at the start of `bytes`. Returns the number of bytes consumed.
    fn take_items(&mut self, bytes: &[u8]) -> Result<usize, &'static str> {
        let mut taken = 0;
        while self.missing > 0
            && let Some(items) = &mut self.items
            && let Some(length) = items.insert_item(items.stream_size() as usize, &bytes[taken..])?
        {
            taken += length;
            self.missing -= 1;
        }
        Ok(taken)
    }
}

fn empty_collection(form: u8) -> Result<Value, &'static str> {
    Ok(match form & 0xf0 {
        FORM_LIST => List::default().into_value(),
        FORM_SET => Set::new(order_of(form)).into_value(),
        FORM_HASH => Hash::new(order_of(form)).into_value(),
        FORM_SORTED_SET => SortedSet::default().into_value(),
        FORM_STREAM => Stream::without_items().into_value(),
        FORM_QUEUE => Queue::default().into_value(),
        FORM_JSON => Json::default().into_value(),
        FORM_BLOOM => Bloom::default().into_value(),
        _ => return Err("a value of unknown form"),
    })
}

const fn order_of(form: u8) -> ItemOrder {
    if matches!(form, FORM_INSERTED_SET | FORM_INSERTED_HASH) { ItemOrder::Inserted } else { ItemOrder::Hashed }
}

pub(super) fn string_of(form: u8, bytes: &[u8]) -> Result<Value, &'static str> {
    Ok(Value::String(match form {
        FORM_INTEGER => {
            let text = Text::encode(bytes);
            text.stored_integer().map(|_| text).ok_or("an invalid number")?
        }
        FORM_PLAIN => Text::plain(bytes),
        FORM_NOTED => return noted_string(bytes.to_vec()),
        _ => Text::raw_copy(bytes),
    }))
}

fn noted_string(stream: Vec<u8>) -> Result<Value, &'static str> {
    Text::of_noted_stream(stream).map(Value::String).ok_or("a string without the metadata of its encoding")
}

fn expiry_of(bytes: &[u8]) -> Result<Option<ExpireAt>, &'static str> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let at = bytes.try_into().ok().and_then(|bytes| ExpireAt::new(u64::from_be_bytes(bytes)));
    at.map(Some).ok_or("an expiry that is none")
}

fn word<T: Copy>(words: &[T], number: u8) -> Result<T, &'static str> {
    words.get(usize::from(number)).copied().ok_or("a collection of unknown encoding")
}

/// Parses the item at the start of `bytes` and returns it with its length, or `None` if it is incomplete.
pub(super) fn item<const PARTS: usize>(bytes: &[u8]) -> Option<([&[u8]; PARTS], usize)> {
    let mut parts = [&[][..]; PARTS];
    let mut at = 0;
    for part in &mut parts {
        let length = bytes.get(at..)?.first_chunk::<LENGTH_BYTES>()?;
        at += LENGTH_BYTES;
        *part = bytes.get(at..at.checked_add(u32::from_le_bytes(*length) as usize)?)?;
        at += part.len();
    }
    Some((parts, at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examples() -> Vec<Value> {
        let (mut list, mut set) = (List::default(), Set::default());
        let (mut hash, mut sorted) = (Hash::default(), SortedSet::default());
        for number in 0..300_u32 {
            let name = format!("item:{number}");
            let value = vec![b'v'; number as usize * 3];
            list.push(super::super::End::Left, &value);
            set.insert(&[name.as_bytes(), &value].concat());
            hash.put(name.as_bytes(), &value, ExpireAt::new(u64::from(number % 3) * 100));
            sorted.put(name.as_bytes(), f64::from(number % 7) - 3.5);
        }
        let mut integers = Set::default();
        integers.insert(b"12");
        let (mut small_set, mut small_hash) = (Set::new(ItemOrder::Inserted), Hash::new(ItemOrder::Inserted));
        for name in (0..128).rev().map(|number| number.to_string()) {
            small_set.insert(name.as_bytes());
            small_hash.put(name.as_bytes(), &[b'v'; 64], None);
        }
        vec![
            small_set.into_value(),
            small_hash.into_value(),
            Value::String(Text::encode(b"12")),
            Value::String(Text::encode(b"")),
            Value::String(Text::raw(vec![b'x'; 5000])),
            Value::String(Text::noted(b"", super::super::Notes { flags: 7, is_stale: true, is_won: false })),
            Value::String(Text::noted(&[b'x'; 5000], super::super::Notes { flags: 7, ..Default::default() })),
            list.into_value(),
            set.into_value(),
            integers.into_value(),
            hash.into_value(),
            sorted.into_value(),
            Stream::default().into_value(),
            crate::keyspace::commands::streams::example(300).into_value(),
        ]
    }

    fn pieces(value: &Value, room: usize) -> Vec<Vec<u8>> {
        let (mut place, mut pieces) = (Some(StreamPlace::default()), Vec::new());
        while let Some(from) = place {
            let mut piece = Vec::new();
            place = value.write_stream(from, room, &mut piece);
            assert!(piece.len() <= room);
            pieces.push(piece);
        }
        pieces
    }

    #[test]
    fn every_value_comes_back_from_pieces_of_any_size() {
        for value in examples() {
            let whole = pieces(&value, usize::MAX / 2).concat();
            for room in [1, 3, 100, 4096] {
                let pieces = pieces(&value, room);
                assert_eq!(pieces.concat(), whole);
                let mut builder = ValueBuilder::new(value.stream_form(), value.stream_size()).unwrap();
                pieces.iter().for_each(|piece| assert_eq!(builder.push(piece), Ok(&[][..])));
                let back = builder.finish().unwrap();
                assert_eq!(back.stream_form(), value.stream_form());
                assert_eq!(self::pieces(&back, usize::MAX / 2).concat(), whole);
                assert_eq!(back.heap_bytes(), value.heap_bytes());
                assert_eq!(back.next_field_expiry(), value.next_field_expiry());
            }
        }
    }

    #[test]
    fn bytes_after_a_value_are_not_consumed() {
        for value in examples() {
            let mut whole = pieces(&value, usize::MAX / 2).concat();
            whole.extend_from_slice(b"next");
            let cut = whole.len() / 2;
            let mut builder = ValueBuilder::new(value.stream_form(), value.stream_size()).unwrap();
            let left = builder.push(&whole[..cut]).unwrap().len();
            assert_eq!(builder.push(&whole[cut - left..]).unwrap(), b"next");
            builder.finish().unwrap();
        }
    }

    #[test]
    fn an_invalid_stream_is_an_error() {
        assert!(ValueBuilder::new(4, 1).is_err());
        assert!(ValueBuilder::new(0x90, 1).is_err());
        assert!(ValueBuilder::new(FORM_LIST, 0).is_err());
        let build = |form, size, bytes: &[u8]| {
            let mut builder = ValueBuilder::new(form, size)?;
            builder.push(bytes)?;
            builder.finish()
        };
        let one = b"\x01\0\0\0a";
        assert!(build(FORM_SET | 2, 1, one).is_ok());
        assert!(build(FORM_SET | 3, 1, one).is_err(), "no such encoding");
        assert!(build(FORM_SET, 2, &[&one[..], one].concat()).is_err(), "twice");
        assert!(build(FORM_INSERTED_SET, 2, &[&one[..], one].concat()).is_err(), "twice");
        assert!(build(FORM_INSERTED_SET, 1, &[&[65, 0, 0, 0][..], &[b'a'; 65]].concat()).is_err(), "no listpack");
        assert!(build(FORM_SET, 2, one).is_err(), "short");
        assert!(build(FORM_SORTED_SET, 1, &[&one[..], one].concat()).is_err(), "no score");
        assert!(build(FORM_SORTED_SET, 1, &[one, &b"\x08\0\0\0\0\0\0\0\0\0\xf8\x7f"[..]].concat()).is_err(), "NaN");
        assert!(build(FORM_HASH, 1, &[&one[..], one, one].concat()).is_err(), "no expiry");
        assert!(build(FORM_INTEGER, 1, b"a").is_err());
        for stream in [&b"abcd"[..], b"\0\0\0\0\0", b"abcd\x04"] {
            assert!(build(FORM_NOTED, stream.len() as u64, stream).is_err(), "no notes");
        }
        let head = pieces(&Stream::default().into_value(), 100).concat();
        assert!(build(FORM_STREAM, 1, &head).is_ok());
        assert!(build(FORM_STREAM, 2, &head.repeat(2)).is_err(), "twice");
        assert!(build(FORM_STREAM, 1, &[&head[..12], one, one].concat()).is_err(), "no head");
    }
}
