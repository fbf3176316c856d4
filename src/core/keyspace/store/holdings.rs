//! Key counts and memory usage by value type. They are also kept per slot, so that totals adjust cheaply when a slot moves or is flushed.

use crate::keyspace::value::ValueType;

const TYPES: usize = ValueType::ALL.len();

/// The number and approximate memory usage of the keys of one type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// Keys, those expired and not yet removed included.
    pub keys: u64,
    /// Bytes; the same on every replica.
    pub bytes: u64,
}

/// Usage by value type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings([Holding; TYPES]);

impl Holdings {
    pub const fn of(&self, value_type: ValueType) -> Holding {
        self.0[value_type as usize]
    }

    pub fn iter(&self) -> impl Iterator<Item = (ValueType, Holding)> + '_ {
        ValueType::ALL.into_iter().map(|value_type| (value_type, self.of(value_type)))
    }

    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|holding| holding.bytes).sum()
    }

    pub const fn set(&mut self, value_type: ValueType, holding: Holding) {
        self.0[value_type as usize] = holding;
    }

    pub const fn add(&mut self, value_type: ValueType, bytes: u64) {
        let holding = &mut self.0[value_type as usize];
        holding.keys += 1;
        holding.bytes += bytes;
    }

    pub const fn take(&mut self, value_type: ValueType, bytes: u64) {
        let holding = &mut self.0[value_type as usize];
        holding.keys -= 1;
        holding.bytes -= bytes;
    }

    /// Subtracts `gone` and adds `come`.
    #[inline(always)]
    pub fn exchange(&mut self, gone: &Self, come: &Self) {
        for ((total, gone), come) in self.0.iter_mut().zip(&gone.0).zip(&come.0) {
            total.keys = total.keys - gone.keys + come.keys;
            total.bytes = total.bytes - gone.bytes + come.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::HashPosition;
    use super::super::slot_data::{Changed, SlotData};
    use super::*;
    use crate::keyspace::store::full_key::FullKey;
    use crate::keyspace::value::bloom::{Growth, Layer};
    use crate::keyspace::value::json::Budget;
    use crate::keyspace::value::{
        Bloom, Collection, End, Hash, Json, List, Queue, Set, SortedSet, Stream, StreamId, Task, TaskId, Text, Value,
    };
    use crate::topology::{Database, Epoch};

    const ITEMS: u64 = 1000;
    const ITEM_BYTES: u64 = 20;

    /// One value of each type, of about the same size.
    fn examples() -> Vec<Value> {
        let items = || (0..ITEMS).map(|number| format!("{number:0>20}").into_bytes());
        let (mut list, mut set, mut hash, mut sorted) =
            (List::default(), Set::default(), Hash::default(), SortedSet::default());
        let (mut stream, mut queue) = (Stream::default(), Queue::default());
        for (item, score) in items().zip(0_u32..) {
            stream.push(StreamId { ms: score.into(), sequence: 1 }, [&b""[..], &item].into_iter());
            list.push(End::Right, &item);
            queue.put(&Task::new(TaskId::Number(score.into()), score.into(), 1), Some(&item));
            set.insert(&item);
            hash.put(&item, b"", None);
            sorted.put(&item, f64::from(score));
        }
        let text = Text::raw(items().flatten().collect());
        let array = format!("[{}0]", "1,".repeat((ITEMS * ITEM_BYTES) as usize / 2));
        let (document, _) = Json::parse(array.as_bytes(), &mut Budget::unmetered(0)).unwrap();
        let mut filter = Bloom::default();
        filter
            .push_layer(&Layer::first(15_000, 0.01, Growth { is_scaling: true, expansion: 2 }).unwrap(), b"")
            .unwrap();
        vec![
            document.into_value(),
            filter.into_value(),
            Value::String(text),
            list.into_value(),
            set.into_value(),
            hash.into_value(),
            sorted.into_value(),
            queue.into_value(),
            stream.into_value(),
        ]
    }

    #[test]
    fn usage_follows_every_change_of_a_key_and_of_its_type() {
        let mut slot = SlotData::new(Epoch(1));
        let mut seen = Holdings::default();
        for value in examples() {
            // Always the same key, so each value replaces the previous one.
            let value_type = value.value_type();
            slot.put(HashPosition(1), FullKey::first(b"k"), value, None, 0);
            let held = slot.sums(Database::FIRST).held;
            assert_eq!((held.of(value_type).keys, held.iter().map(|(_, h)| h.keys).sum::<u64>()), (1, 1));
            assert_eq!(held.bytes(), held.of(value_type).bytes);
            seen.exchange(&Holdings::default(), &held);
        }
        assert!(seen.iter().all(|(_, held)| held.keys == 1));
        let before = slot.sums(Database::FIRST).held;
        slot.edit(HashPosition(1), FullKey::first(b"k"), 0, |value| {
            let stream = Stream::of_mut(value).expect("the last example");
            (Changed::Yes, stream.push(StreamId::MAX, [&b"f"[..], b"v"].into_iter()))
        });
        assert!(slot.sums(Database::FIRST).held.bytes() > before.bytes());
        slot.remove(HashPosition(1), FullKey::first(b"k"));
        assert_eq!(slot.sums(Database::FIRST).held, Holdings::default());
    }

    #[test]
    fn the_accounted_size_of_every_type_is_close_to_its_contents() {
        for value in examples() {
            let (name, bytes) = (value.type_name(), value.heap_bytes() as u64);
            // A sorted set holds each member twice, and a stream has ids.
            let most = if matches!(name, "zset" | "stream" | "queue") { 5 } else { 2 };
            assert!((ITEMS * ITEM_BYTES..ITEMS * ITEM_BYTES * most).contains(&bytes), "{name}: {bytes}");
        }
    }
}
