//! A value copied ("lent") between slots in a cross-shard transaction: a header, then its [stream](super::super::value).
//!
//! Each slot has its own clock. Expiries keep their absolute time if the two wall clocks agree, and otherwise their remaining duration.

use super::super::value::{StreamPlace, Text, Value, ValueBuilder};
use crate::keyspace::commands::tasks::SlotClocks;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::{ExpireAt, Record};
use crate::keyspace::store::slot_time::{AGREEING_MS, shifted};
use crate::keyspace::{KeyWriter, Store};
use crate::planted::{self, Bug};
use crate::protocol::wire::{Wire, wire_struct};

wire_struct! {
    /// The header that precedes the value's stream.
    pub struct LentHead {
        /// The current time in the source slot.
        pub clocks: SlotClocks,
        /// How far the wall clock was ahead of that slot's time.
        pub distance_ms: i64,
        /// The expiry in the source slot's time, or zero for none.
        pub expire_at: u64,
        /// The form of the stream.
        pub form: u8,
        /// The size of the stream.
        pub size: u64,
    }
}

impl Store {
    /// Serializes a key's value. If `bytes_max` is zero, an empty string stands in for it.
    ///
    /// # Errors
    /// The value's approximate size, if it exceeds `bytes_max`.
    pub(super) fn lend(&self, key: FullKey<'_>, record: &Record, bytes_max: usize) -> Result<Vec<u8>, u64> {
        let any = Value::String(Text::plain(b""));
        let value = if bytes_max == 0 { &any } else { &record.value };
        let time = self.time_of(Some(key), self.log_time());
        let (form, size) = (value.stream_form(), value.stream_size());
        let expire_at = record.expire_at.map_or(0, ExpireAt::get);
        let mut lent = LentHead {
            clocks: self.slot_clocks(key, self.log_time()),
            distance_ms: time.distance_ms,
            expire_at,
            form,
            size,
        }
        .encoded();
        match value.write_stream(StreamPlace::default(), bytes_max, &mut lent) {
            Some(_) => Err(value.heap_bytes().max(bytes_max + 1) as u64),
            None => Ok(lent),
        }
    }
}

/// Serializes a value that the coordinator has built. It has no expiries, so it needs no clocks.
pub(super) fn lend_new(value: &Value) -> Vec<u8> {
    let clocks = SlotClocks { date_ms: 0, elapsed_ms: 0, lease_ms: 0, version: 0 };
    let mut lent =
        LentHead { clocks, distance_ms: 0, expire_at: 0, form: value.stream_form(), size: value.stream_size() }
            .encoded();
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
        let by_duration_ms = here.present_ms().cast_signed().saturating_sub(head.clocks.elapsed_ms.cast_signed());
        let by_date_ms = head.distance_ms.saturating_sub(here.distance_ms);
        let by_ms = if by_date_ms.abs_diff(by_duration_ms) < AGREEING_MS { by_date_ms } else { by_duration_ms };
        if by_ms != 0 {
            value.shift_expiries(by_ms);
        }
        // A key that was live at the source must be live here, or `RENAME` would not find a key that `GET` shows.
        let mut soonest = ExpireAt::new(here.now_ms + 1);
        if planted::is(Bug::LentKeyExpires) {
            soonest = None;
        }
        let expire_at = ExpireAt::new(head.expire_at).and_then(|at| Some(shifted(at, by_ms)).max(soonest));
        self.remove_if_expired(key);
        self.put_moved(self.selected(key), value, head.clocks, |keyspace, value| keyspace.put(key, value, expire_at));
    }
}
