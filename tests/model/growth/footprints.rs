//! A footprint is what the allocator holds, for every type and after any history (docs/internals/memory.md).
//!
//! `PONTOON_SEED` and `PONTOON_RUNS` select the histories.

use std::ffi::CStr;

use pontoon::keyspace::Ceiling;
use pontoon::random::Random;

use super::shapes::{DataType, Shape, magnitude};
use super::shard::{Command, Shard, words};
use crate::cold::setting;

const RUNS: u64 = 6;
/// The footprint as a percentage of the allocator's count.
const PERCENT: std::ops::RangeInclusive<u64> = 95..=115;
/// Limits the time of a history.
const ITEMS_MAX: u64 = 6000;
const KEY_BYTES_MAX: u64 = 100_000;

/// What this thread has allocated and not freed, in jemalloc's size classes.
fn allocated_bytes() -> u64 {
    let read = |name: &CStr| {
        let mut value = 0_u64;
        let mut size = size_of_val(&value);
        let pointer = (&raw mut value).cast();
        // SAFETY: both statistics are a `u64`.
        let status =
            unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), pointer, &raw mut size, std::ptr::null_mut(), 0) };
        assert_eq!(status, 0);
        value
    };
    read(c"thread.allocated").wrapping_sub(read(c"thread.deallocated"))
}

#[test]
fn long_values_and_the_tables_of_a_spread_database_are_counted() {
    for (database, keys, value_bytes) in [(0, 20, 16_000), (0, 5, 1_100_000), (1, 3000, 20)] {
        let mut shard = Shard::new();
        let sets = Vec::from_iter((0..keys).map(|number| format!("SET {number} {} EX 99", "x".repeat(value_bytes))));
        // The first key of a slot allocates what is part of a node's fixed overhead.
        (0..keys).for_each(|number| drop(shard.run(&words(&format!("SET {{{number}}} 1 EX 9")))));
        shard.select_spread(database);
        let before = (shard.footprint(), allocated_bytes());
        sets.iter().for_each(|set| drop(shard.run(&words(set))));
        shard.drop_garbage();
        let percent = 100 * (shard.footprint() - before.0) / allocated_bytes().wrapping_sub(before.1);
        assert!((90..=110).contains(&percent), "{percent}% for {value_bytes} bytes in database {database}");
    }
}

struct History {
    shard: Shard,
    shape: Shape,
    keys: Vec<String>,
}

impl History {
    fn build(shape: Shape) -> Self {
        // One slot holds all keys, because a slot's own memory is part of a node's fixed overhead.
        let keys = (0..(ITEMS_MAX / shape.items).clamp(2, 1500)).map(|number| shape.key("{a}", number)).collect();
        let mut history = Self { shard: Shard::new(), shape, keys };
        history.for_each_key(|key| shape.build(key));
        history
    }

    fn for_each_key(&mut self, mut commands: impl FnMut(&str) -> Vec<Command>) {
        for command in self.keys.iter().flat_map(|key| commands(key)) {
            let outcome = self.shard.run(&command);
            assert!(!outcome.is_error(), "{:?}, {}: {}", self.shape, command[0].escape_ascii(), outcome.reply);
        }
        self.shard.drop_garbage();
    }

    fn change(&mut self, random: &mut Random) {
        let shape = self.shape;
        // A frozen copy makes each change copy what it touches.
        let _frozen = (random.below(3) == 0).then(|| self.shard.freeze());
        let count = magnitude(random, 1, shape.items);
        match random.below(6) {
            0 | 1 => self.for_each_key(|key| shape.trim(key, count)),
            2 => self.for_each_key(|key| (0..count).map(|number| shape.add(key, shape.items + number)).collect()),
            3 => {
                let other = Shape { item_bytes: magnitude(random, 1, 2 * shape.item_bytes as u64) as usize, ..shape };
                self.for_each_key(|key| (0..count).map(|number| other.add(key, number)).collect());
            }
            4 => self.for_each_key(|key| {
                vec![words(&if random.below(2) == 0 { format!("EXPIRE {key} 99") } else { format!("PERSIST {key}") })]
            }),
            _ => {
                let expired = self.keys.split_off(self.keys.len().div_ceil(4));
                for key in expired {
                    self.shard.run(&words(&format!("EXPIRE {key} -1")));
                }
            }
        }
    }

    /// Deletes all keys. Returns their footprint, and what the allocator got back.
    fn measure(mut self) -> (u64, u64) {
        self.shard.drop_garbage();
        let footprint = self.shard.footprint();
        let before = allocated_bytes();
        self.for_each_key(|key| vec![words(&format!("DEL {key}"))]);
        assert_eq!(self.shard.footprint(), 0, "{:?}", self.shape);
        (footprint, before.wrapping_sub(allocated_bytes()))
    }
}

#[test]
fn footprints_are_what_the_allocator_holds_after_any_history() {
    // The slot's table, and its list of recent removals.
    const SLOT_BYTES_MAX: u64 = 1024;
    let first: u64 = setting("PONTOON_SEED").unwrap_or(1);
    let mut wrong = Vec::new();
    for seed in first..first + setting("PONTOON_RUNS").unwrap_or(RUNS) {
        let mut random = Random::new(seed);
        for data_type in DataType::ALL {
            let shape = Shape::draw(&mut random, data_type, KEY_BYTES_MAX);
            let mut history = History::build(shape);
            for _ in 0..random.below(5) {
                history.change(&mut random);
            }
            let (footprint, allocated) = history.measure();
            let percent = 100 * footprint / allocated.max(1);
            if !PERCENT.contains(&percent) && footprint.abs_diff(allocated) > SLOT_BYTES_MAX {
                wrong.push(format!("seed {seed}, {shape:?}: {footprint} bytes are {percent}% of {allocated}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn trimmed_values_take_at_most_about_twice_as_much_as_new_ones() {
    let sketches = [DataType::HyperLogLog, DataType::Bloom];
    for data_type in DataType::ALL.into_iter().filter(|it| !sketches.contains(it)) {
        for (items, kept, item_bytes) in [(15, 3, 100), (100, 2, 10), (3000, 20, 30), (40, 2, 2000)] {
            let shape = Shape { data_type, name_bytes: 12, items, item_bytes, expires: false };
            let mut trimmed = History::build(shape);
            trimmed.for_each_key(|key| shape.trim(key, kept));
            let new = History::build(Shape { items: kept, ..shape });
            let [trimmed, new] = [trimmed, new].map(|it| it.shard.footprint() / it.keys.len() as u64);
            assert!(2 * trimmed <= 5 * new, "{shape:?}: {trimmed} bytes, and {new} if it is new");
        }
    }
}

#[test]
fn m25_replicas_with_different_footprints_pause_at_the_same_write() {
    let [first, second] = [0, 500].map(|padding_bytes| {
        let mut shard = Shard::new();
        shard.pad_footprints(padding_bytes);
        shard.set_ceiling(Ceiling { pause_bytes: 5000, ..Ceiling::NONE });
        (0..1000).find(|number| shard.run(&words(&format!("SET {number} value"))).is_paused)
    });
    assert!(first.is_some());
    assert_eq!(first, second);
}
