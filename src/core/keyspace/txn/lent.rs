//! A value copied ("lent") between slots in a cross-shard transaction: a header, then its [stream](super::super::value).

use super::super::value::{StreamPlace, Text, Value, ValueBuilder};
use crate::keyspace::call::origin::Origin;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::ExpireAt;
use crate::keyspace::{KeyWriter, Store};
use crate::protocol::wire::{Wire, wire_struct};

wire_struct! {
    /// The header that precedes the value's stream.
    pub struct LentHead {
        pub origin: Origin,
        /// The expiry in the source slot's time, or zero for none.
        pub expire_at: u64,
        /// The form of the stream.
        pub form: u8,
        /// The size of the stream.
        pub size: u64,
    }
}

/// The limits on a serialized copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct LendLimits {
    /// What the operation allows.
    pub bytes_max: usize,
    /// What the request's working memory allows.
    pub affordable_bytes: usize,
}

/// The limit that has stopped a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LendError {
    /// The operation's own limit. The size is approximate, and at least that limit.
    TooLong { bytes: u64 },
    /// The working memory. With more of it, the copy may succeed.
    LacksMemory,
}

impl Store {
    /// Serializes a key's value within both limits. If it seems to exceed both, the operation's own limit is reported, because the
    /// coordinator may then do without a copy.
    pub(super) fn lend(&self, key: FullKey<'_>, record: &Record, limits: LendLimits) -> Result<Vec<u8>, LendError> {
        let LendLimits { bytes_max, affordable_bytes } = limits;
        // A limit of zero would lend an empty string.
        let affordable_bytes = affordable_bytes.max(1);
        if affordable_bytes < bytes_max && record.value.heap_bytes() <= bytes_max {
            return self.serialize(key, record, affordable_bytes).map_err(|_| LendError::LacksMemory);
        }
        self.serialize(key, record, bytes_max.min(affordable_bytes)).map_err(|bytes| LendError::TooLong { bytes })
    }

    /// Serializes a key's value. If `bytes_max` is zero, an empty string stands in for it.
    ///
    /// # Errors
    /// The value's approximate size, if it exceeds `bytes_max`.
    pub(super) fn serialize(&self, key: FullKey<'_>, record: &Record, bytes_max: usize) -> Result<Vec<u8>, u64> {
        let any = Value::String(Text::plain(b""));
        let value = if bytes_max == 0 { &any } else { &record.value };
        if value.stream_bytes_min() > bytes_max as u64 {
            return Err(value.heap_bytes().max(bytes_max + 1) as u64);
        }
        let (form, size) = (value.stream_form(), value.stream_size());
        let expire_at = record.expire_at().map_or(0, ExpireAt::get);
        let head = LentHead { origin: self.origin_of(key), expire_at, form, size };
        let mut lent = Vec::with_capacity(head.size_hint() + value.heap_bytes().min(bytes_max));
        head.put(&mut lent);
        match value.write_stream(StreamPlace::default(), bytes_max, &mut lent) {
            Some(_) => Err(value.heap_bytes().max(bytes_max + 1) as u64),
            None => Ok(lent),
        }
    }
}

/// Serializes a value that the coordinator has built, which has no expiries.
pub(super) fn lend_new(value: &Value) -> Vec<u8> {
    let mut lent =
        LentHead { origin: Origin::NONE, expire_at: 0, form: value.stream_form(), size: value.stream_size() }.encoded();
    value.write_stream(StreamPlace::default(), usize::MAX / 2, &mut lent);
    lent
}

impl KeyWriter<'_> {
    /// Sets a key of the selected database to a value serialized by `lend`.
    pub(super) fn put_lent(&mut self, key: &[u8], mut lent: &[u8]) {
        let Some(head) = LentHead::take(&mut lent) else { return };
        let built = ValueBuilder::new(head.form, head.size).and_then(|mut builder| {
            builder.push(lent)?;
            builder.finish()
        });
        let Ok(mut value) = built else { return };
        let here = self.time_of(Some(self.selected(key)), self.log_time());
        let expire_at = head.origin.shift_to(here, &mut value, ExpireAt::new(head.expire_at));
        self.remove_if_expired(key);
        self.put_moved(self.selected(key), value, head.origin.clocks, |keyspace, value| {
            keyspace.put(key, value, expire_at)
        });
    }
}
