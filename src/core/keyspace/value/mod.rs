//! The value of a key: a string or a collection.
//!
//! A value must be cheap to clone, because a write during a snapshot copies its record. So strings and collections are either small, or shared
//! and built from copy-on-write packed trees. A write to a large one copies only the parts that it changes and that a snapshot
//! still holds.
//!
//! Every value can be serialized as a stream of items (`codec`). Snapshots and slot migrations send that stream, and digests cover it.
//!
//! Invariants: a stored collection is never empty; everything that a command can observe follows from the items and the encoding, which are
//! both part of the stream.
//!
//! No match over a [`Value`] has a wildcard arm, so that the compiler lists the places that a new type must be added to.

pub mod bloom;
mod codec;
mod expiry;
#[cfg(test)]
mod form_tests;
mod hash;
mod head;
pub mod json;
mod list;
mod murmur;
mod order;
mod overlay;
mod patch;
mod patcher;
mod queue;
mod set;
mod short_bytes;
pub(super) mod sorted_set;
mod stream;
mod text;

use std::sync::Arc;

pub use bloom::Bloom;
pub use codec::{StreamPlace, ValueBuilder};
pub use expiry::{ExpireAt, earlier, shifted};
pub use hash::{Field, FieldExpiry, Hash, HashEncoding};
pub use head::Head;
pub use json::Json;
pub use list::{End, List, ListEncoding};
pub use murmur::murmur_64a;
pub use order::ItemOrder;
pub use overlay::RangeEditor;
pub use patch::{ListGap, PatchPlace, changed_ranges};
pub use patcher::{Patcher, Patching};
pub use queue::{
    DATE_MAX_MS, DEFAULT_PRIORITY, NAME_BYTES_MAX, Queue, QueueHead, Task, TaskId, TaskLine, TaskSpot, TaskState, notes,
};
pub use set::{Set, SetEncoding, SetTexts, sort_numbers};
pub use sorted_set::{LexBound, LexRange, ScoreRange, SortedSet, SortedSetEncoding, Updated};
pub use stream::{
    Consumer, ConsumerGroup, GroupChanges, LastDelivery, Message, Producers, Stream, StreamEntry, StreamHead, StreamId,
};
pub use text::{Encoding, INTEGER_TEXT_BYTES_MAX, Notes, Text};

use crate::keyspace::collections::allocation;
use crate::keyspace::collections::cache_lines::prefetch;
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::internal::export::LoadedModules;

#[derive(Clone, Debug)]
pub enum Value {
    String(Text),
    List(List),
    Set(Set),
    Hash(Hash),
    /// Members with scores, in the order of the scores.
    SortedSet(SortedSet),
    /// Entries in the order of their ids, and the groups that consume them.
    Stream(Arc<Stream>),
    /// Tasks that workers take, or the members of a group.
    Queue(Arc<Queue>),
    Json(Arc<Json>),
    Bloom(Arc<Bloom>),
    /// Stands in for a large value that is on disk.
    Head(Box<Head>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ValueType {
    String = 0,
    List = 1,
    Set = 2,
    Hash = 3,
    SortedSet = 4,
    Stream = 5,
    /// A queue, or a group.
    Queue = 6,
    Json = 7,
    Bloom = 8,
}

impl ValueType {
    pub const ALL: [Self; 9] = [
        Self::String,
        Self::List,
        Self::Set,
        Self::Hash,
        Self::SortedSet,
        Self::Stream,
        Self::Queue,
        Self::Json,
        Self::Bloom,
    ];

    /// The name that `TYPE` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Hash => "hash",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Queue => "queue",
            Self::Json => "ReJSON-RL",
            Self::Bloom => "MBbloom--",
        }
    }

    /// Whether it is a module type that a server with these modules cannot load.
    pub const fn needs_other_than(self, modules: LoadedModules) -> bool {
        match self {
            Self::Json => !modules.json,
            Self::Bloom => !modules.bloom,
            Self::String | Self::List | Self::Set | Self::Hash | Self::SortedSet | Self::Stream | Self::Queue => false,
        }
    }
}

/// A type whose values are collections of items.
pub trait Collection: Clone + Default {
    fn of(value: &Value) -> Option<&Self>;
    /// Mutable access to the collection in a value. It is cloned first if it is shared.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;
    fn len(&self) -> usize;
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

macro_rules! collection {
    ($type:ident, $wrap:path, $unshare:path) => {
        impl Collection for $type {
            fn of(value: &Value) -> Option<&Self> {
                if let Value::$type(collection) = value { Some(collection) } else { None }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                if let Value::$type(collection) = value { Some($unshare(collection)) } else { None }
            }

            fn into_value(self) -> Value {
                Value::$type($wrap(self))
            }

            fn len(&self) -> usize {
                self.len()
            }
        }
    };
}

collection!(List, std::convert::identity, std::convert::identity);
collection!(Set, std::convert::identity, std::convert::identity);
collection!(Hash, std::convert::identity, std::convert::identity);
collection!(SortedSet, std::convert::identity, std::convert::identity);
collection!(Stream, Arc::new, Arc::make_mut);
collection!(Queue, Arc::new, Arc::make_mut);
collection!(Json, Arc::new, Arc::make_mut);
collection!(Bloom, Arc::new, Arc::make_mut);

impl Value {
    pub const fn is_head(&self) -> bool {
        matches!(self, Self::Head(_))
    }

    /// What the allocator holds for it. That depends on its history, so apply must not read it.
    #[inline(always)]
    pub fn footprint(&self) -> u64 {
        match self {
            Self::String(text) => text.footprint(),
            Self::List(list) => list.footprint(),
            Self::Set(set) => set.footprint(),
            Self::Hash(hash) => hash.footprint(),
            Self::SortedSet(set) => set.footprint(),
            Self::Stream(stream) => allocation::of_arc::<Stream>() + stream.footprint(),
            Self::Queue(queue) => allocation::of_arc::<Queue>() + queue.footprint(),
            Self::Json(document) => allocation::of_arc::<Json>() + document.footprint(),
            Self::Bloom(filter) => allocation::of_arc::<Bloom>() + filter.footprint(),
            Self::Head(head) => head.heap_bytes,
        }
    }

    /// Its part of a record's price.
    #[inline(always)]
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.heap_bytes(),
            Self::List(list) => list.heap_bytes() as usize,
            Self::Set(set) => set.heap_bytes() as usize,
            Self::Hash(hash) => hash.heap_bytes() as usize,
            Self::SortedSet(set) => set.heap_bytes() as usize,
            Self::Stream(stream) => stream.heap_bytes() as usize,
            Self::Queue(queue) => queue.heap_bytes() as usize,
            Self::Json(document) => document.heap_bytes() as usize,
            Self::Bloom(filter) => filter.heap_bytes() as usize,
            Self::Head(head) => head.heap_bytes as usize,
        }
    }

    /// The heap bytes that are not shared with `other`, an earlier or later version of this value. A string shares nothing.
    pub fn unshared_bytes(&self, other: &Self) -> u64 {
        match (self, other) {
            (Self::List(list), Self::List(other)) => list.tree().unshared_bytes(&other.tree()),
            (Self::Set(set), Self::Set(other)) => set.tree().unshared_bytes(&other.tree()),
            (Self::Hash(hash), Self::Hash(other)) => hash.unshared_bytes(other),
            (Self::SortedSet(set), Self::SortedSet(other)) => set.unshared_bytes(other),
            (Self::Stream(stream), Self::Stream(other)) => stream.tree().unshared_bytes(other.tree()),
            (Self::Queue(queue), Self::Queue(other)) => queue.tree().unshared_bytes(other.tree()),
            (Self::Bloom(filter), Self::Bloom(other)) => filter.tree().unshared_bytes(other.tree()),
            (Self::Json(document), Self::Json(other)) if Arc::ptr_eq(document, other) => 0,
            (Self::Json(document), Self::Json(other)) => document.unshared_bytes(other),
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
            ) => self.heap_bytes() as u64,
        }
    }

    pub const fn value_type(&self) -> ValueType {
        match self {
            Self::String(_) => ValueType::String,
            Self::List(_) => ValueType::List,
            Self::Set(_) => ValueType::Set,
            Self::Hash(_) => ValueType::Hash,
            Self::SortedSet(_) => ValueType::SortedSet,
            Self::Stream(_) => ValueType::Stream,
            Self::Queue(_) => ValueType::Queue,
            Self::Json(_) => ValueType::Json,
            Self::Bloom(_) => ValueType::Bloom,
            Self::Head(head) => head.value_type(),
        }
    }

    /// The name that `TYPE` returns.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Queue(queue) if queue.head().is_group => "group",
            Self::String(_)
            | Self::List(_)
            | Self::Set(_)
            | Self::Hash(_)
            | Self::SortedSet(_)
            | Self::Stream(_)
            | Self::Queue(_)
            | Self::Json(_)
            | Self::Bloom(_)
            | Self::Head(_) => self.value_type().name(),
        }
    }

    /// The name that `OBJECT ENCODING` returns.
    pub fn encoding_name(&self) -> &'static str {
        match self {
            Self::String(text) => text.encoding().name(),
            Self::List(list) => list.encoding().name(),
            Self::Set(set) => set.encoding().name(),
            Self::Hash(hash) => hash.encoding().name(),
            Self::SortedSet(set) => set.encoding().name(),
            Self::Stream(_) => "stream",
            Self::Queue(_) => "queue",
            Self::Json(_) | Self::Bloom(_) => "raw",
            Self::Head(_) => Head::not_fetched(),
        }
    }

    /// Whether it is a small hash or set whose items are in insertion order.
    pub fn is_in_insertion_order(&self) -> bool {
        match self {
            Self::Set(set) => set.order() == ItemOrder::Inserted,
            Self::Hash(hash) => hash.order() == ItemOrder::Inserted,
            Self::String(_)
            | Self::List(_)
            | Self::SortedSet(_)
            | Self::Stream(_)
            | Self::Queue(_)
            | Self::Json(_)
            | Self::Bloom(_)
            | Self::Head(_) => false,
        }
    }

    /// When the first of its fields expires, if any does.
    #[inline(always)]
    pub fn next_field_expiry(&self) -> Option<ExpireAt> {
        match self {
            Self::Hash(hash) => hash.next_expiry(),
            Self::Head(head) => head.next_field_expiry,
            Self::String(_)
            | Self::List(_)
            | Self::Set(_)
            | Self::SortedSet(_)
            | Self::Stream(_)
            | Self::Queue(_)
            | Self::Json(_)
            | Self::Bloom(_) => None,
        }
    }

    /// Whether a field of it expires after `after_ms` and at or before `until_ms`.
    pub fn field_expires_between(&self, after_ms: u64, until_ms: u64) -> bool {
        if let Self::Hash(hash) = self { hash.expires_between(after_ms, until_ms) } else { false }
    }

    /// Shifts all field expiries by `by_ms`.
    pub fn shift_expiries(&mut self, by_ms: i64) {
        if let Self::Hash(hash) = self {
            hash.shift_expiries(by_ms);
        }
    }

    /// Whether it is a hash whose fields have all expired at `now_ms`.
    pub fn is_gone(&self, now_ms: u64) -> bool {
        match self {
            Self::Hash(hash) => hash.is_gone(now_ms),
            Self::Head(head) => head.gone_at.is_some_and(|at| at.get() <= now_ms),
            Self::String(_)
            | Self::List(_)
            | Self::Set(_)
            | Self::SortedSet(_)
            | Self::Stream(_)
            | Self::Queue(_)
            | Self::Json(_)
            | Self::Bloom(_) => false,
        }
    }

    /// Prefetches a string or a small collection into the CPU cache.
    #[inline]
    pub fn prefetch(&self) {
        let flat = match self {
            Self::String(text) => return text.prefetch(),
            Self::List(list) => list.flat_bytes(),
            Self::Set(set) => set.flat_bytes(),
            Self::Hash(hash) => hash.flat_bytes(),
            Self::SortedSet(set) => set.flat_bytes(),
            Self::Stream(_) | Self::Queue(_) | Self::Json(_) | Self::Bloom(_) | Self::Head(_) => None,
        };
        if let Some(bytes) = flat {
            prefetch(bytes);
        }
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        fn within<T: Default>(value: &mut Arc<T>, step: &mut Relocation, relocate: fn(&mut T, &mut Relocation)) {
            if let Some(value) = step.unshared(value) {
                relocate(value, step);
            }
        }
        match self {
            Self::String(text) => text.defragment(step),
            Self::List(value) => value.defragment(step),
            Self::Set(value) => value.defragment(step),
            Self::Hash(value) => value.defragment(step),
            Self::SortedSet(value) => value.defragment(step),
            Self::Stream(value) => within(value, step, Stream::defragment),
            Self::Queue(value) => within(value, step, Queue::defragment),
            Self::Json(value) => within(value, step, Json::defragment),
            Self::Bloom(value) => within(value, step, Bloom::defragment),
            Self::Head(_) => {}
        }
    }
}

/// An element's position in a collection's trees. Elements that are looked up by their bytes are kept in hash order, which HSCAN, SSCAN
/// and ZSCAN iterate in. The hash is deliberately unseeded: collisions cost nothing extra, because the trees order colliding elements by
/// their bytes.
pub fn element_position(element: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(element) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_takes_16_bytes() {
        assert_eq!(size_of::<Value>(), 16);
    }
}
