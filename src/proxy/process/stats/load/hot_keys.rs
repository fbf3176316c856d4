//! Hot key detection from sampled requests.
//!
//! A worker counts sampled keys with the Space-Saving algorithm: a new key replaces the entry with the lowest count. Every second the
//! counts of all workers are collected, and keys seen more than once are tracked for ten seconds. A key's rate is the mean over its most
//! recent seconds, as far back as they are statistically similar. So it follows a step change within a second, yet is stable with few
//! samples.
//!
//! The table has 512 entries and is 8-way set-associative. That is faster than one table of 64, and detects keys from about 0.2% of all
//! requests. The table of 64 would need 1.6%, which the tenth key of a Zipf workload does not reach.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::net::lock;
use crate::protocol::reports::measures::{HotKey, KEY_CHARS_MAX, key_text};
use crate::topology::compact::CompactSort;
use crate::topology::{Database, Slot};

/// On average, one request in this many is sampled.
pub const SAMPLE_ONE_IN: u64 = 64;

const WAYS: usize = 8;
const SETS: usize = 64;
/// The length of a key's sample history, in seconds.
const SECONDS_MAX: usize = 10;
/// A key is dropped after this many seconds without a sample.
const SILENT_SECONDS_MAX: usize = 3;
/// The fewest samples from which a rate is reported.
const SAMPLES_MIN: u64 = 5;
const FOLLOWED_MAX: usize = 128;
/// The most keys that are reported.
const TOLD_MAX: usize = 32;

/// One worker's sampled keys since the last collection.
#[derive(Debug, Default)]
pub struct KeySamples(Mutex<Vec<Place>>);

#[derive(Clone, Debug, Default)]
struct Place {
    hash: u64,
    /// The samples of all keys that have occupied this entry.
    count: u32,
    /// The read samples of the current key.
    reads: u32,
    writes: u32,
    database: u8,
    slot: Option<Slot>,
    /// The prefix of the key that is needed to display it.
    start: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct HotKeys {
    /// Keyed by hash.
    followed: BTreeMap<u64, Followed>,
    /// The actual lengths of the last intervals, newest first.
    spans_ms: [u64; SECONDS_MAX],
    /// An empty table, to swap with a worker's.
    spare: Vec<Place>,
}

#[derive(Debug)]
struct Followed {
    /// The key's description. Its rate fields are unset.
    key: HotKey,
    /// Its samples of reads and of writes, the newest second first.
    seconds: [[u32; 2]; SECONDS_MAX],
    /// The number of seconds for which it has been tracked.
    age: usize,
}

impl KeySamples {
    /// Counts the keys of a sample, each with whether it is written.
    pub fn count<'a>(&self, database: Database, keys: impl Iterator<Item = (&'a [u8], bool)>) {
        // Other threads hold the lock only to swap the table.
        let mut places = lock(&self.0);
        places.resize_with(SETS * WAYS, Place::default);
        for (key, is_written) in keys {
            let hash = xxh3_64_with_seed(key, database.byte().into());
            let set = &mut places[hash as usize % SETS * WAYS..][..WAYS];
            let found = set.iter().position(|place| place.hash == hash && place.count > 0);
            let place = &mut set[found.unwrap_or_else(|| least(set))];
            if found.is_none() {
                (place.hash, place.reads, place.writes) = (hash, 0, 0);
                (place.database, place.slot) = (database.number(), Some(database.slot(key)));
                place.start.clear();
                place.start.extend_from_slice(&key[..key.len().min(KEY_CHARS_MAX + 1)]);
            }
            place.count += 1;
            *(if is_written { &mut place.writes } else { &mut place.reads }) += 1;
        }
    }
}

fn least(set: &[Place]) -> usize {
    (0..set.len()).min_by_key(|at| set[*at].count).unwrap_or(0)
}

impl HotKeys {
    /// Collects the samples of the last interval, which lasted `span_ms`. Returns the hottest keys in descending order.
    pub fn look<'a>(&mut self, workers: impl Iterator<Item = &'a KeySamples>, span_ms: u64) -> Vec<HotKey> {
        self.spans_ms.rotate_right(1);
        self.spans_ms[0] = span_ms;
        self.followed.values_mut().for_each(Followed::begin_second);
        for samples in workers {
            std::mem::swap(&mut *lock(&samples.0), &mut self.spare);
            for place in self.spare.iter_mut().filter(|place| place.count > 0) {
                take(&mut self.followed, place);
            }
        }
        self.followed.retain(|_, key| key.seconds[..SILENT_SECONDS_MAX].iter().any(|second| *second != [0, 0]));
        let mut ranks: Vec<_> = self.followed.iter().map(|(hash, key)| (key.rates(&self.spans_ms), *hash)).collect();
        ranks.compact_sort_by_key(|(rates, _)| Reverse(rates.reads + rates.writes));
        ranks.iter().skip(FOLLOWED_MAX).for_each(|(_, hash)| drop(self.followed.remove(hash)));
        let known = ranks.iter().take(FOLLOWED_MAX).filter(|(rates, _)| rates.samples >= SAMPLES_MIN);
        let told = |(rates, hash): &(Rates, u64)| HotKey {
            reads_per_second: rates.reads,
            writes_per_second: rates.writes,
            ..self.followed[hash].key.clone()
        };
        known.take(TOLD_MAX).map(told).collect()
    }

    /// Drops all tracked keys, when the load has stopped.
    pub fn forget(&mut self) {
        self.followed.clear();
    }
}

/// Moves an entry's counts to its tracked key. Most keys are sampled only once, and are not tracked.
fn take(followed: &mut BTreeMap<u64, Followed>, place: &mut Place) {
    place.count = 0;
    if let Some(Followed { seconds: [[reads, writes], ..], .. }) = followed.get_mut(&place.hash) {
        (*reads, *writes) = (*reads + place.reads, *writes + place.writes);
    } else if let Some(slot) = place.slot.filter(|_| place.reads + place.writes > 1) {
        let (key, database) = (key_text(&place.start), place.database);
        let key = HotKey { key, database, slot, reads_per_second: 0, writes_per_second: 0 };
        let mut seconds = [[0; 2]; SECONDS_MAX];
        seconds[0] = [place.reads, place.writes];
        followed.insert(place.hash, Followed { key, seconds, age: 1 });
    }
}

/// Requests per second, and the number of samples behind the estimate.
struct Rates {
    reads: u64,
    writes: u64,
    samples: u64,
}

impl Followed {
    fn begin_second(&mut self) {
        self.seconds.rotate_right(1);
        (self.seconds[0], self.age) = ([0, 0], self.age + 1);
    }

    fn rates(&self, spans_ms: &[u64; SECONDS_MAX]) -> Rates {
        // Skip the first second once there is another: the load may have started late in it, or its samples may have been chance.
        let usable = (self.age - 1).clamp(1, SECONDS_MAX);
        let (mut reads, mut writes, mut all_ms) = (0, 0, 0);
        for (second, span_ms) in self.seconds.iter().zip(spans_ms).take(usable) {
            let [more_reads, more_writes] = second.map(u64::from);
            if all_ms > 0 && !are_alike(more_reads + more_writes, (reads + writes) * span_ms / all_ms) {
                break;
            }
            (reads, writes, all_ms) = (reads + more_reads, writes + more_writes, all_ms + span_ms);
        }
        let rate = |samples| samples * SAMPLE_ONE_IN * 1000 / all_ms.max(1);
        Rates { reads: rate(reads), writes: rate(writes), samples: reads + writes }
    }
}

/// Whether two sample counts are within four standard deviations of each other.
const fn are_alike(one: u64, other: u64) -> bool {
    one.abs_diff(other).saturating_pow(2) <= 16 * (one + other)
}
