//! Replaces all keys of a whole database with those of another, for `SWAPDB`.
//!
//! Versions and clocks belong to a slot, so each key gets a new record: `WATCH` then sees a change for exactly the keys that are in either
//! database, and expiries keep their meaning. Blocked clients stay with their database number. As in Redis, no keyspace events are raised.
//! Clients that cache keys are told to drop them, as after a flush.

use std::sync::Arc;

use crate::keyspace::call::origin::Origin;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::table::Table;
use crate::keyspace::value::{ExpireAt, Value};
use crate::keyspace::{KeyWriter, Store};
use crate::planted::{self, Bug};
use crate::topology::Database;

/// The most keys that one shard receives in a swap. Each gets a new record, which takes over a microsecond, so more could cause an
/// election.
pub const SWAPPED_KEYS_MAX: u64 = 200_000;

/// A copy-on-write copy of a whole database.
#[derive(Debug)]
pub struct Contents {
    pub origin: Origin,
    table: Table,
    expired_until_ms: u64,
}

impl Contents {
    /// The keys that have not expired, with their values and expiries.
    pub fn keys(&self) -> impl Iterator<Item = (&[u8], Value, Option<ExpireAt>)> {
        let live = self.table.records().iter().filter(|record| !record.is_expired(self.expired_until_ms));
        live.map(|record| (record.key(), record.value.clone(), record.expire_at()))
    }
}

impl Store {
    pub(in crate::keyspace) fn contents(&self, database: Database) -> Contents {
        let home = FullKey::new(database, b"");
        let expired_until_ms = self.time_of(Some(home), self.log_time()).now_ms;
        let table = self.slot(home.slot()).and_then(|data| data.table(database)).cloned().unwrap_or_default();
        assert!(table.has_all_values(), "a database was copied before it was fetched");
        Contents { origin: self.origin_of(home), table, expired_until_ms }
    }
}

impl KeyWriter<'_> {
    /// Replaces the keys of the selected database, which must be whole. It is fastest if `keys` are in hash order.
    pub(in crate::keyspace) fn replace_database<'k>(
        &mut self,
        origin: Origin,
        keys: impl Iterator<Item = (&'k [u8], Value, Option<ExpireAt>)>,
    ) {
        let home = self.selected(b"");
        let (slot, database) = (home.slot(), home.database);
        let Some(old) = self.slots()[slot.index()].clone() else { return };
        self.entry.journal.keep_slot(slot, &old);
        let here = self.time_of(Some(home), self.log_time());
        let (mut table, mut version) = (Table::default(), old.version() + 1);
        if planted::is(Bug::SwapKeepsVersion) {
            version = old.version();
        }
        for (key, mut value, expire_at) in keys {
            let expire_at = origin.shift_to(here, &mut value, expire_at);
            let key = self.selected(key);
            self.put_moved(key, value, origin.clocks, |it, value| {
                let record = Record::new(it.position(key.bytes), key.bytes, value, expire_at, version);
                record.touch(it.log_time().get());
                table.take_over(record);
            });
            self.state.blocking.note_ready(key);
            self.state.moves.note_replaced(slot, key, &mut self.state.garbage);
        }
        table.fit();
        if table.sums().keys + old.sums(database).keys > 0 {
            self.state.recorder.flushed();
        }
        self.state.recorder.table_replaced(database, slot);
        self.state.last_transactions.note_table();
        self.state.blocking.note_flushed(slot, |it| it == database);
        if self.state.moves.is_tracking(slot) {
            for record in old.table(database).iter().flat_map(|table| table.records().iter()) {
                let key = FullKey::new(database, record.key());
                self.state.moves.note_replaced(slot, key, &mut self.state.garbage);
            }
        }
        if let Some(mut data) = self.state.store.take_out(slot) {
            Arc::make_mut(&mut data).replace_table(database, table, here.now_ms);
            self.state.store.install(slot, data);
        }
        self.state.garbage.discard_slots([old]);
    }
}
