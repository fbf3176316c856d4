//! A keyspace in which a coordinator runs operations on copies of their keys.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use super::scratch::PrepareHistory;
use crate::keyspace::Keyspace;
use crate::keyspace::store::StoreHeader;
use crate::keyspace::store::slot_data::SlotData;
use crate::protocol::internal::txn::Operation;
use crate::topology::Slot;

/// An operation that takes more steps than this is left to its participant.
pub(super) const STEPS_MAX: u32 = 1_000_000;

thread_local! {
    /// An empty keyspace for the next use, because creating one takes longer than a short transaction.
    static SPARE: Cell<Option<Box<Keyspace>>> = const { Cell::new(None) };
}

/// It starts without slots. One that is dropped instead of [recycled](Self::recycle), as after a panic, is never used again.
#[derive(Debug)]
pub(super) struct SpareKeyspace(Box<Keyspace>);

impl SpareKeyspace {
    pub fn new(header: StoreHeader) -> Self {
        let mut keyspace = SPARE.take().unwrap_or_else(|| Box::new(Keyspace::new(header.seed)));
        keyspace.store.set_header(header);
        Self(keyspace)
    }

    /// Adds an empty slot, unless it already has that slot.
    pub fn own(&mut self, slot: Slot) {
        if !self.has(slot) {
            self.store.install(slot, SlotData::default());
        }
    }

    pub fn recycle(mut self) {
        drop(self.vacate());
        SPARE.set(Some(self.0));
    }

    /// Appends the answer to an operation, and returns its cost in steps. Returns `None` if it has exceeded a limit.
    pub fn prepare(&mut self, operation: Operation<'_>, out: &mut Vec<u8>) -> Option<u32> {
        let steps = self.with_context(|apply, spans| {
            apply.prepare_metered(operation, Some(STEPS_MAX), &mut PrepareHistory::default(), spans, out)
        });
        steps.ok().filter(|steps| *steps <= STEPS_MAX)
    }
}

impl Deref for SpareKeyspace {
    type Target = Keyspace;

    fn deref(&self) -> &Keyspace {
        &self.0
    }
}

impl DerefMut for SpareKeyspace {
    fn deref_mut(&mut self) -> &mut Keyspace {
        &mut self.0
    }
}
