//! Counts the work that each slot causes on a node, by which slots are balanced (docs/internals/balance.md). It is not replicated.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::keyspace::Keyspace;
use crate::keyspace::collections::cache_lines::prefetch;
use crate::protocol::command::resolve;
use crate::protocol::reports::slots::KeySample;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, SLOT_COUNT, Slot};

/// The steps that count as much as a plain read.
const STEPS_PER_WORK: u64 = 50;
/// A slot's key is sampled whenever its work reaches a multiple of this.
const WORK_PER_SAMPLE: u64 = 256;
const SAMPLES_MAX: usize = 256;

/// Clones share the same counters.
#[derive(Clone)]
pub struct SlotWork(Arc<Counters>);

struct Counters {
    work: Box<[AtomicU64; SLOT_COUNT]>,
    samples: Mutex<VecDeque<KeySample>>,
}

impl Default for SlotWork {
    fn default() -> Self {
        let work: Box<[AtomicU64]> = Slot::all().map(|_| AtomicU64::new(0)).collect();
        Self(Arc::new(Counters { work: work.try_into().expect("one for each slot"), samples: Mutex::default() }))
    }
}

impl std::fmt::Debug for SlotWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SlotWork")
    }
}

impl SlotWork {
    /// The bytes of a request or reply that cost as much as the request itself.
    pub const BYTES_PER_REQUEST: usize = 2048;

    /// Returns whether to [sample](Self::sample) the request's key.
    ///
    /// It needs no atomic addition: two threads rarely work on one slot, and a lost count does no harm.
    #[inline]
    pub fn add(&self, slot: Slot, work: u64) -> bool {
        let counter = &self.0.work[slot.index() % SLOT_COUNT];
        let after = counter.load(Relaxed).wrapping_add(work);
        counter.store(after, Relaxed);
        after % WORK_PER_SAMPLE < work
    }

    /// Prefetches a slot's counter. The counters do not stay in the CPU cache, and waiting for one takes a tenth of the time of a read.
    #[inline]
    pub fn prefetch(&self, slot: Slot) {
        prefetch(&self.0.work[slot.index() % SLOT_COUNT]);
    }

    /// Remembers a command's first key.
    pub fn sample(&self, database: Database, args: Args<'_>) {
        let Some(key) = first_key(args) else { return };
        let sample = KeySample::new(database, key);
        let mut samples = self.samples();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Counts the steps of a command or script against the slot of its first key.
    pub(in crate::keyspace) fn add_steps(&self, database: Database, args: Args<'_>, steps: u64) {
        // Estimates saturate.
        let work = steps.min(u32::MAX.into()) / STEPS_PER_WORK;
        if work > 0
            && let Some(key) = first_key(args)
            && self.add(database.slot(key), work)
        {
            self.sample(database, args);
        }
    }

    /// The work of all slots that have had any.
    pub fn totals(&self) -> Vec<(Slot, u64)> {
        let all = Slot::all().zip(self.0.work.iter().map(|counter| counter.load(Relaxed)));
        all.filter(|(_, work)| *work > 0).collect()
    }

    /// The latest samples.
    pub fn busy_keys(&self) -> Vec<KeySample> {
        self.samples().iter().cloned().collect()
    }

    fn samples(&self) -> MutexGuard<'_, VecDeque<KeySample>> {
        self.0.samples.lock().expect("no thread panics with the lock")
    }
}

fn first_key(args: Args<'_>) -> Option<&[u8]> {
    let position = resolve(args).ok()?.key_positions(args).next()?;
    Some(args.get(position))
}

impl Keyspace {
    /// Counts a long reply against the slot of its command's first key.
    #[inline]
    pub fn count_reply(&self, database: Database, args: Args<'_>, bytes: usize) {
        if bytes >= SlotWork::BYTES_PER_REQUEST
            && let Some(work) = &self.work
        {
            work.add_steps(database, args, (bytes / SlotWork::BYTES_PER_REQUEST) as u64 * STEPS_PER_WORK);
        }
    }

    /// From now on, this keyspace and its forks count the steps of costly commands and of scripts there.
    pub fn count_work_in(&mut self, work: &SlotWork) {
        self.work.get_or_insert_with(|| work.clone());
    }
}
