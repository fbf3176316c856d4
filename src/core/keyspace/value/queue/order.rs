//! A queue's index: sorted lists (*lines*) of *spots*, at 4 to 12 bytes per task. It is derived from the tasks, and never serialized.
//!
//! A spot is a line, a sort key, and its task's position. The line and the key's upper bits form a *place*, the prefix of a packed item.
//! That item is a *bucket*: the sorted lower key bytes and positions of tasks at that place. A place may have many buckets.
//!
//! Invariants: equal spots are in one bucket. Bucket boundaries depend on history, so nothing that replicas compare may depend on them.
//!
//! All deadlines are in one line, which is divided into ranges when a worker takes a task. So no spot has to move as
//! time passes.

use std::ops::Range;

use super::task::SORTED_BITS;
use crate::keyspace::collections::packed::Packed;

const BUCKET_BYTES_MAX: usize = 240;
const POSITION_BYTES: usize = 4;
const ENTRY_BYTES_MAX: usize = 8 + POSITION_BYTES;

/// A sorted list in the index. Each variant states its sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskLine {
    /// Ready unnamed tasks, by priority and the upper half of the number. The position is the lower half.
    Jobs,
    /// Ready named tasks, by priority and number.
    Named,
    /// By deadline.
    Deadlines,
    /// By due date.
    Dates,
    /// By the end of the delay.
    Delays,
    /// By the end of the lease.
    Leases,
    /// By the change in which the task failed.
    Failed,
    /// By the change in which the task became unplanned.
    Unplanned,
    /// By lane and number.
    Held,
    /// By lane. These tasks are also in another line.
    Occupied,
}

impl TaskLine {
    const COUNT: usize = Self::Occupied as usize + 1;

    /// How many low bytes of a key are stored in the bucket: the fewest that let many tasks share a place.
    const fn low_bytes(self) -> usize {
        match self {
            Self::Jobs | Self::Occupied => 0,
            Self::Deadlines => 1,
            Self::Dates | Self::Delays | Self::Leases | Self::Failed | Self::Unplanned => 2,
            Self::Named => 4,
            Self::Held => 8,
        }
    }

    const fn entry_bytes(self) -> usize {
        self.low_bytes() + POSITION_BYTES
    }
}

/// A task's entry in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskSpot {
    pub line: TaskLine,
    /// The sort key within the line.
    pub key: u128,
    /// The position of the task, which others may share.
    pub position: u32,
}

impl TaskSpot {
    /// A spot that sorts before all tasks of `line` whose key is at least `key`.
    pub const fn before(line: TaskLine, key: u128) -> Self {
        Self { line, key, position: 0 }
    }

    fn place(self) -> u64 {
        let upper = (self.key >> (8 * self.line.low_bytes())).min((1 << SORTED_BITS) - 1);
        (self.line as u64) << SORTED_BITS | upper as u64
    }

    /// Calls `read` with the spot's encoding in a bucket.
    fn with_entry<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        let mut bytes = [0; ENTRY_BYTES_MAX];
        bytes[..8].copy_from_slice(&(self.key as u64).to_be_bytes());
        bytes[8..].copy_from_slice(&self.position.to_be_bytes());
        read(&bytes[8 - self.line.low_bytes()..])
    }

    fn of_entry(line: TaskLine, place: u64, entry: &[u8]) -> Self {
        let upper = u128::from(place & ((1 << SORTED_BITS) - 1));
        let (low, position) = entry.split_last_chunk().expect("an entry ends with a position");
        let key = low.iter().fold(upper, |key, byte| key << 8 | u128::from(*byte));
        Self { line, key, position: u32::from_be_bytes(*position) }
    }
}

#[derive(Clone, Debug, Default)]
pub struct TaskOrder {
    buckets: Packed<8, 1>,
    counts: [u64; TaskLine::COUNT],
    entry_bytes: u64,
}

impl TaskOrder {
    /// Approximate memory usage, assuming that tasks share places.
    pub const fn heap_bytes(&self) -> u64 {
        self.entry_bytes + self.entry_bytes / 3
    }

    pub fn footprint(&self) -> u64 {
        self.buckets.footprint()
    }

    pub const fn count(&self, line: TaskLine) -> u64 {
        self.counts[line as usize]
    }

    /// How many tasks of a line have keys in this range. Visits one bucket per forty tasks, or more if the keys are far apart.
    pub fn count_within(&self, line: TaskLine, keys: Range<u128>) -> u64 {
        let before = |key: u128| match key {
            0 => 0,
            u128::MAX => self.count(line),
            _ => {
                let (end, width) = (TaskSpot::before(line, key), line.entry_bytes());
                let buckets = self.buckets.iter_from(self.bucket_of(TaskSpot::before(line, 0)).0);
                let buckets = buckets.take_while(|bucket| bucket.prefix() <= end.place());
                let counts = buckets.map(|bucket| match bucket.part(0) {
                    entries if bucket.prefix() < end.place() => entries.len() / width,
                    entries => end.with_entry(|entry| offset_in(entries, entry)) / width,
                });
                counts.sum::<usize>() as u64
            }
        };
        before(keys.end).saturating_sub(before(keys.start))
    }

    /// The spots of a line, starting at `first`.
    pub fn from(&self, first: TaskSpot) -> impl Iterator<Item = TaskSpot> {
        let (line, is_empty) = (first.line, self.count(first.line) == 0);
        let buckets = self.buckets.iter_from(if is_empty { self.buckets.len() } else { self.bucket_of(first).0 });
        let buckets = buckets.take_while(move |bucket| bucket.prefix() >> SORTED_BITS == line as u64);
        let spots = buckets.flat_map(move |bucket| {
            let entries = bucket.part(0).chunks_exact(line.entry_bytes());
            entries.map(move |entry| TaskSpot::of_entry(line, bucket.prefix(), entry))
        });
        spots.skip_while(move |spot| *spot < first)
    }

    pub fn insert(&mut self, spot: TaskSpot) {
        let (place, width) = (spot.place(), spot.line.entry_bytes());
        self.counts[spot.line as usize] += 1;
        self.entry_bytes += width as u64;
        let (index, Some(entries)) = self.bucket_of(spot) else {
            let (index, _) = self.bucket_of(spot);
            return spot.with_entry(|entry| self.buckets.insert(index, place, &[entry.into()]));
        };
        let (at, grown) = spot.with_entry(|entry| {
            let at = offset_in(entries, entry);
            (at, [&entries[..at], entry, &entries[at..]].concat())
        });
        // An append starts a new bucket, so that FIFO use leaves the buckets full.
        let wanted = if at == entries.len() { at } else { grown.len() / width / 2 * width };
        let differs = |cut: &usize| grown[cut - width..*cut] != grown[*cut..cut + width];
        let cuts = (wanted..grown.len()).step_by(width).filter(|_| grown.len() > BUCKET_BYTES_MAX);
        let (first, second) = grown.split_at(cuts.into_iter().find(differs).unwrap_or(grown.len()));
        self.buckets.replace(index, place, &[first.into()]);
        if !second.is_empty() {
            self.buckets.insert(index + 1, place, &[second.into()]);
        }
    }

    /// Removes a spot, which must be present.
    pub fn remove(&mut self, spot: TaskSpot) {
        let width = spot.line.entry_bytes();
        let (index, entries) = self.bucket_of(spot);
        let entries = entries.expect("every task has its spots");
        let at = spot.with_entry(|entry| offset_in(entries, entry));
        debug_assert!(spot.with_entry(|entry| entries[at..].starts_with(entry)));
        let rest = [&entries[..at], &entries[at + width..]].concat();
        if rest.is_empty() {
            self.buckets.remove(index);
        } else {
            self.buckets.replace(index, spot.place(), &[rest[..].into()]);
        }
        self.counts[spot.line as usize] -= 1;
        self.entry_bytes -= width as u64;
    }

    /// The index and entries of the bucket that holds or would hold a spot. If its place has no bucket, the index at which to insert one.
    fn bucket_of(&self, spot: TaskSpot) -> (usize, Option<&[u8]>) {
        spot.with_entry(|entry| {
            let (Ok(index) | Err(index)) = self.buckets.search(spot.place(), entry);
            let at_place =
                |index| self.buckets.get(index).filter(|it| it.prefix() == spot.place()).map(|it| it.part(0));
            match at_place(index) {
                Some(entries) if entries.starts_with(entry) => (index, Some(entries)),
                next => {
                    index.checked_sub(1).and_then(at_place).map_or((index, next), |entries| (index - 1, Some(entries)))
                }
            }
        })
    }
}

/// The offset of the first entry that is not less than `entry` (binary search).
fn offset_in(entries: &[u8], entry: &[u8]) -> usize {
    let (mut low, mut high) = (0, entries.len() / entry.len());
    while low < high {
        let middle = usize::midpoint(low, high);
        if &entries[middle * entry.len()..][..entry.len()] < entry { low = middle + 1 } else { high = middle }
    }
    low * entry.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn it_is_a_sorted_list_however_spots_come_and_go() {
        for (seed, keys, positions) in [(1, 4, 3), (2, 600, 1000), (3, 1 << 40, 1 << 32)] {
            let (mut random, mut order, mut all) = (Random::new(seed), TaskOrder::default(), Vec::new());
            let draw = |random: &mut Random| TaskSpot {
                line: [TaskLine::Jobs, TaskLine::Named, TaskLine::Deadlines, TaskLine::Leases, TaskLine::Held]
                    [random.next() as usize % 5],
                key: (random.next() % keys).into(),
                position: (random.next() % positions) as u32,
            };
            for step in 0..6000 {
                let spot = draw(&mut random);
                if random.next() % 6000 > step {
                    order.insert(spot);
                    all.insert(all.partition_point(|other| *other < spot), spot);
                } else if !all.is_empty() {
                    order.remove(all.remove(random.next() as usize % all.len()));
                }
                if step % 50 == 0 {
                    let line = || all.iter().copied().filter(|other: &TaskSpot| other.line == spot.line);
                    assert!(order.from(spot).eq(line().filter(|other| *other >= spot)), "seed {seed}, step {step}");
                    let before = line().filter(|other| other.key < spot.key).count() as u64;
                    assert_eq!(order.count_within(spot.line, 0..spot.key), before, "seed {seed}, step {step}");
                }
            }
        }
    }
}
