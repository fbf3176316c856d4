//! Removed data that is slow to free. The node drops it on another thread.

use std::any::Any;
use std::sync::Arc;

use super::slot_data::SlotData;
use crate::keyspace::value::Value;

/// Smaller values are freed at once.
const VALUE_BYTES_MIN: usize = 64 * 1024;

/// Removed data that is slow to free. Drop it on another thread.
#[derive(Debug, Default)]
pub struct Garbage {
    slots: Vec<Arc<SlotData>>,
    values: Vec<Value>,
    /// Forks, and other things that may hold the last reference to much data.
    others: Vec<Box<dyn Any + Send>>,
    /// Whether removed values are freed at once instead.
    is_immediate: bool,
}

impl Garbage {
    pub fn of(value: impl Send + 'static) -> Self {
        Self { others: vec![Box::new(value)], ..Self::default() }
    }

    pub const fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.values.is_empty() && self.others.is_empty()
    }

    pub fn add(&mut self, value: impl Send + 'static) {
        self.others.push(Box::new(value));
    }

    /// Sets whether the thread can afford to free values itself. One transaction may replace a large value any number of times, and
    /// collecting all of those would exhaust memory.
    pub(in crate::keyspace) const fn set_immediate(&mut self, is_immediate: bool) {
        self.is_immediate = is_immediate;
    }

    #[inline(always)]
    pub(in crate::keyspace) fn discard(&mut self, value: Value) {
        if value.heap_bytes() >= VALUE_BYTES_MIN && !self.is_immediate {
            self.values.push(value);
        }
    }

    pub(in crate::keyspace) fn discard_slots(&mut self, slots: impl IntoIterator<Item = Arc<SlotData>>) {
        if !self.is_immediate {
            self.slots.extend(slots);
        }
    }
}
