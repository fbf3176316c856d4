//! Expiry in a tiered shard. A sweep removes a slot's earliest keys, which only a complete table knows. So the leader looks for expired
//! keys in the resident and the stored index, and logs their addresses.

use super::DiskView;
use crate::keyspace::store::address::{ADDRESS_BYTES, Address, TableId};
use crate::keyspace::store::cold::ReadError;
use crate::keyspace::store::cold::layout::{self, Section};
use crate::keyspace::store::cold::reader::walk_index;
use crate::keyspace::store::key::Key;
use crate::keyspace::store::record::HashPosition;
use crate::keyspace::store::table::Table;
use crate::keyspace::value::ExpireAt;
use crate::keyspace::{Apply, Keyspace};
use crate::topology::LogTime;

/// An entry with a single address visits it this many times.
const FIELD_ROUNDS: usize = 16;

/// The result of a search for expired keys.
#[derive(Debug, Default)]
pub struct DueKeys {
    /// For [`Entry::Expire`](crate::keyspace::Entry::Expire).
    pub addresses: Vec<Address>,
    /// The view that was searched, by its address in memory. The clone keeps that address from being reused.
    view: Option<std::sync::Arc<dyn crate::keyspace::View>>,
    /// For each table whose stored index was read: the bound on its cold keys' due times, before and after.
    bounds: Vec<(TableId, ExpireAt, Option<ExpireAt>)>,
}

impl DiskView<&Keyspace> {
    /// A copy for [`Self::find_due`].
    pub fn fork_for_due(&self, clock: LogTime, most: usize) -> Keyspace {
        self.keyspace.fork_of(self.keyspace.due_slots(clock).filter(|slot| !self.keyspace.is_locked(*slot)).take(most))
    }

    /// Finds at most `most` addresses with keys or fields that are expired at `clock`. Blocks, so call it on a fork.
    pub fn find_due(&self, clock: LogTime, most: usize) -> Result<DueKeys, ReadError> {
        let found = self.search_due(clock, most);
        found.inspect_err(|error| self.keyspace.view().into_iter().for_each(|view| view.report(error)))
    }

    fn search_due(&self, clock: LogTime, most: usize) -> Result<DueKeys, ReadError> {
        let mut due = DueKeys { view: self.keyspace.view().cloned(), ..DueKeys::default() };
        for slot in self.keyspace.due_slots(clock).filter(|slot| !self.keyspace.is_locked(*slot)) {
            let Some(data) = self.keyspace.slot(slot) else { continue };
            for (database, table) in data.tables() {
                let (now_ms, left) = (data.expired_until_ms(database, clock), most - due.addresses.len());
                let resident = table.expiries().iter().take_while(|(at, _)| at.get() <= now_ms).take(left);
                due.addresses.extend(resident.map(|&(_, position)| Address { slot, database, position }));
                due.add_cold(table, now_ms, most)?;
            }
            if due.addresses.len() == most {
                break;
            }
        }
        Ok(due)
    }
}

impl DiskView<&mut Keyspace> {
    /// Moves the timers of the searched tables past the cold keys that are gone. Every replica has to do this when a timer has passed.
    pub fn refresh_timers(&mut self, due: DueKeys) {
        // A bound holds only for its view, and only if no key with an earlier due time was dropped meanwhile.
        let is_same_view =
            self.keyspace.view().zip(due.view.as_ref()).is_some_and(|(one, other)| std::sync::Arc::ptr_eq(one, other));
        for (id, before, after) in due.bounds.into_iter().filter(|_| is_same_view) {
            self.keyspace.change_table(id.slot, id.database, |table| {
                if table.id() == Some(id) && table.cold_due() == Some(before) {
                    table.set_cold_due(after);
                }
            });
        }
        self.keyspace.garbage.add(due.view);
    }
}

impl DueKeys {
    fn add_cold(&mut self, table: &Table, now_ms: u64, most: usize) -> Result<(), ReadError> {
        let from = table.cold_due().filter(|from| from.get() <= now_ms && self.addresses.len() < most);
        let (Some(id), Some(from), Some(view)) = (table.id(), from, &self.view) else { return Ok(()) };
        let mut bound = None;
        walk_index(&**view, id.expiry_key(from, HashPosition(0)), &id.end_of(Section::Expiries), |key| {
            let (due, position) = (layout::due_in(key), layout::position_in(key));
            // A clean resident key counts toward the bound, because it may be dropped before the bound is used.
            bound = bound.or(due.filter(|_| !table.is_dirty(position)));
            let is_wanted = due.is_some_and(|due| due.get() <= now_ms) && self.addresses.len() < most;
            if is_wanted && !table.knows(position) {
                self.addresses.push(id.address(position));
            }
            Ok(is_wanted || bound.is_none())
        })?;
        self.bounds.push((id, from, bound));
        Ok(())
    }
}

impl Apply<'_> {
    /// Applies [`Entry::Expire`](crate::keyspace::Entry::Expire).
    pub(in crate::keyspace) fn apply_expire(&mut self, addresses: &[u8]) {
        // Each round removes only a few fields of a hash.
        let rounds = (FIELD_ROUNDS / (addresses.len() / ADDRESS_BYTES).max(1)).max(1);
        for address in Address::decode_all(addresses).flatten().flat_map(|it| std::iter::repeat_n(it, rounds)) {
            if self.is_locked(address.slot) {
                continue;
            }
            let keys: Vec<_> = self.records_at(address).map(|record| Key::new(record.key())).collect();
            keys.iter().for_each(|key| self.keys().within(address.database).remove_if_expired(key.as_bytes()));
        }
    }
}
