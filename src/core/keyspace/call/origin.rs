//! Converts the expiries of a value that a transaction or `SWAPDB` moves to another slot.
//!
//! Each slot has its own clock. Expiries keep their absolute time if the two wall clocks agree, and otherwise their remaining duration.

use crate::keyspace::Store;
use crate::keyspace::call::clocks::SlotClocks;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_time::{AGREEING_MS, SlotTime};
use crate::keyspace::value::{ExpireAt, Value, shifted};
use crate::planted::{self, Bug};
use crate::protocol::wire::{Wire, wire_struct};

wire_struct! {
    /// The clocks of the slot that a value comes from.
    pub struct Origin {
        pub clocks: SlotClocks,
        /// How far the wall clock was ahead of that slot's time.
        pub distance_ms: i64,
    }
}

impl Origin {
    /// For a value without expiries, which needs no clocks.
    pub const NONE: Self =
        Self { clocks: SlotClocks { date_ms: 0, elapsed_ms: 0, lease_ms: 0, version: 0 }, distance_ms: 0 };

    /// Shifts the expiries within `value` to a slot whose time is `here`, and returns the key's expiry there.
    pub fn shift_to(self, here: SlotTime, value: &mut Value, expire_at: Option<ExpireAt>) -> Option<ExpireAt> {
        let by_duration_ms = here.present_ms().cast_signed().saturating_sub(self.clocks.elapsed_ms.cast_signed());
        let by_date_ms = self.distance_ms.saturating_sub(here.distance_ms);
        let by_ms = if by_date_ms.abs_diff(by_duration_ms) < AGREEING_MS { by_date_ms } else { by_duration_ms };
        if by_ms != 0 {
            value.shift_expiries(by_ms);
        }
        // A key that was live at the source must be live here, or `RENAME` would not find a key that `GET` shows.
        let mut soonest = ExpireAt::new(here.now_ms + 1);
        if planted::is(Bug::LentKeyExpires) {
            soonest = None;
        }
        expire_at.and_then(|at| Some(shifted(at, by_ms)).max(soonest))
    }
}

impl Store {
    /// The current clocks of a key's slot.
    pub(in crate::keyspace) fn origin_of(&self, key: FullKey<'_>) -> Origin {
        let now = self.log_time();
        Origin { clocks: self.slot_clocks(key, now), distance_ms: self.time_of(Some(key), now).distance_ms }
    }
}
