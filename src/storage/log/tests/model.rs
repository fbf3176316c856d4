//! Random batches with a crash, a kill or a fault at a random point, again and again, against a model.
//!
//! After each, the log must hold the batches up to some point: at least all that were synced, in order, and nothing
//! else. What it has shown once it must show again, whatever crash comes next.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::random::Random;
use crate::storage::log::recover::{RecoveredEntry, RecoveredGroup};

const CASES: u64 = 2_000;
const LIVES: usize = 6;

type Groups = BTreeMap<u64, RecoveredGroup>;

struct Dice(Random);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.next() % bound
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

#[test]
fn every_crash_leaves_a_prefix_of_the_batches_with_all_that_was_synced() {
    let mut coverage = Coverage::default();
    let cases = crate::test_size::sampled_or(CASES / 4, CASES);
    for seed in 0..cases {
        let outcome = std::panic::catch_unwind(|| Case::new(seed).run());
        match outcome {
            Ok(seen) => coverage.add(&seen),
            Err(panic) => {
                eprintln!("seed {seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    // A model test that never meets what it is for proves nothing.
    let Coverage { cuts, recycled, lost, kept, faults } = coverage;
    assert!([cuts, recycled, lost, kept, faults].iter().all(|count| *count > cases / 4), "{coverage:?}");
}

#[derive(Debug, Default)]
struct Coverage {
    /// Recoveries that cut a torn write.
    cuts: u64,
    /// Lives that ended with more segments made than exist.
    recycled: u64,
    /// Recoveries that lost unsynced batches.
    lost: u64,
    /// Recoveries that kept unsynced batches.
    kept: u64,
    /// Lives that ended with an error.
    faults: u64,
}

impl Coverage {
    fn add(&mut self, other: &Self) {
        self.cuts += other.cuts;
        self.recycled += other.recycled;
        self.lost += other.lost;
        self.kept += other.kept;
        self.faults += other.faults;
    }
}

struct Case {
    dice: Dice,
    machine: SimulatedDisk,
    /// Not always whole blocks, as older releases made segments.
    segment_bytes: u64,
    /// What may be found at the next opening: after the last sync, and after each batch since.
    candidates: Vec<Groups>,
    /// A long entry whose pieces are being written in this life: its group, its number, and its payload so far.
    long: Option<(u64, u64, Vec<u8>)>,
    seen: Coverage,
}

impl Case {
    fn new(seed: u64) -> Self {
        let (dice, machine) = (Dice(Random::new(seed)), SimulatedDisk::new(seed));
        let segment_bytes = if seed.is_multiple_of(4) { 8000 } else { 8192 };
        Self { dice, machine, segment_bytes, candidates: vec![Groups::new()], long: None, seen: Coverage::default() }
    }

    fn run(mut self) -> Coverage {
        for _ in 0..LIVES {
            let mut log = self.open();
            self.live(&mut log);
            self.seen.recycled += u64::from(log.active.generation() > 3 + log.usage().live_segments as u64);
            self.end_life();
        }
        self.open();
        self.seen
    }

    /// Opens the log, perhaps with crashes in between, and checks what it holds.
    fn open(&mut self) -> SegmentLog {
        if self.dice.one_in(3) {
            self.machine.stop(1 + self.dice.below(12));
        }
        loop {
            // Both ways of recovery must find the same. Which one runs is arbitrary.
            let open = if self.candidates.len().is_multiple_of(2) { open_with } else { open_unloaded };
            let opened = open(&self.machine, self.segment_bytes);
            match opened.and_then(|(log, mut recovered)| load(&mut recovered).map(|()| (log, recovered))) {
                Ok((log, recovered)) => {
                    self.check(&recovered);
                    return log;
                }
                Err(StorageError::Io { .. }) => self.end_life(),
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn check(&mut self, recovered: &Recovered) {
        let found = self.candidates.iter().position(|candidate| *candidate == recovered.groups);
        let Some(found) = found else {
            panic!("found {:#?}\nof {:#?}", recovered.groups, self.candidates);
        };
        self.seen.cuts += u64::from(recovered.cut.is_some());
        self.seen.kept += u64::from(found > 0);
        self.seen.lost += u64::from(found + 1 < self.candidates.len());
        // From here on nothing else may be found.
        self.candidates = vec![self.candidates.swap_remove(found)];
    }

    fn live(&mut self, log: &mut SegmentLog) {
        match self.dice.below(8) {
            0 => self.machine.fail_write(1 + self.dice.below(40)),
            1 => self.machine.fail_sync(1 + self.dice.below(20)),
            2 => self.machine.stop(1 + self.dice.below(80)),
            3 => self.machine.limit_bytes(Some(20_000 + self.dice.below(30_000))),
            _ => {}
        }
        let often = 1 + self.dice.below(8);
        for _ in 0..self.dice.below(40) {
            let mut groups = self.candidates.last().expect("at least the synced one").clone();
            let mut batch = WriteBatch::new();
            for _ in 0..=self.dice.below(4) {
                self.record(&mut batch, &mut groups);
            }
            if !batch.is_empty() {
                self.candidates.push(groups);
            }
            if log.write(&mut batch).is_err() {
                self.seen.faults += 1;
                return;
            }
            if self.dice.one_in(often) {
                if log.sync().is_err() {
                    self.seen.faults += 1;
                    return;
                }
                self.candidates = self.candidates.split_off(self.candidates.len() - 1);
            }
        }
    }

    fn end_life(&mut self) {
        self.long = None;
        self.machine.limit_bytes(None);
        if self.dice.one_in(4) { self.machine.kill() } else { self.machine.crash() }
    }

    /// Adds a record to the batch and to the model.
    fn record(&mut self, batch: &mut WriteBatch, groups: &mut Groups) {
        if self.dice.one_in(6) {
            return self.piece(batch, groups);
        }
        let id = 1 + self.dice.below(3);
        let group = groups.get(&id).cloned().unwrap_or_default();
        let compacted = group.compacted.index;
        let last = group.entries.last().map_or(compacted, |entry| entry.index);
        match self.dice.below(16) {
            0 => {
                batch.forget(id);
                groups.remove(&id);
                self.long.take_if(|(of, ..)| *of == id);
            }
            1 => {
                let index = last.saturating_sub(5) + self.dice.below(10);
                let position = self.position(index);
                batch.reset(id, position.index, position.term);
                let group = groups.entry(id).or_default();
                (group.compacted, group.entries) = (position, Vec::new());
            }
            2 | 3 => {
                let state = self.bytes(60);
                batch.state(id, &state);
                groups.entry(id).or_default().state = Some(state);
            }
            4..=7 => {
                let ahead = if self.dice.one_in(4) { 4 } else { 0 };
                let index = compacted + 1 + self.dice.below(last - compacted + 1 + ahead);
                let position = self.position(index);
                batch.compact(id, position.index, position.term);
                let group = groups.entry(id).or_default();
                group.compacted = position;
                group.entries.retain(|entry| entry.index > position.index);
            }
            _ => {
                let replaces = if self.dice.one_in(5) { self.dice.below(last - compacted + 1) } else { 0 };
                let first = last + 1 - replaces;
                let group = groups.entry(id).or_default();
                group.entries.retain(|entry| entry.index < first);
                for index in first..=first + self.dice.below(4) {
                    let (term, kind) = (self.dice.below(9), u8::try_from(self.dice.below(256)).unwrap());
                    let payload = self.payload();
                    batch.entry(id, index, term, kind, &payload);
                    group.entries.push(RecoveredEntry { index, term, kind, payload });
                }
            }
        }
    }

    /// Adds the next piece of a long entry, and sometimes joins them. Numbers repeat, as they do after a restart.
    fn piece(&mut self, batch: &mut WriteBatch, groups: &mut Groups) {
        let new = (1 + self.dice.below(3), self.dice.below(2), Vec::new());
        let (id, number, mut payload) = self.long.take().unwrap_or(new);
        let piece = [&[1], &self.bytes(2_500)[..]].concat();
        batch.piece(id, number, payload.len() as u64, &piece);
        payload.extend(piece);
        if !self.dice.one_in(3) {
            self.long = Some((id, number, payload));
            return;
        }
        let group = groups.entry(id).or_default();
        let index = 1 + group.entries.last().map_or(group.compacted.index, |entry| entry.index);
        batch.join(id, index, 1, 0, (number, payload.len() as u64));
        group.entries.push(RecoveredEntry { index, term: 1, kind: 0, payload: payload.into() });
    }

    /// Never the position before the first entry: a group without anything is no group after a checkpoint.
    fn position(&mut self, index: u64) -> LogPosition {
        LogPosition { index: index.max(1), term: 1 + self.dice.below(9) }
    }

    /// Zeros, a copy of the log itself, a payload longer than a segment; mostly something small.
    fn payload(&mut self) -> Bytes {
        match self.dice.below(40) {
            0 => vec![0; usize::try_from(self.dice.below(3_000)).unwrap()].into(),
            1 => {
                let disk = self.machine.disk();
                let names = disk.list_dir(Path::new(DIR)).unwrap().unwrap();
                let newest = names.iter().rfind(|name| name.ends_with(".log")).unwrap();
                let content = disk.open(&Path::new(DIR).join(newest)).unwrap().unwrap().read_all().unwrap();
                let end = content.len().min(2_000);
                Bytes::copy_from_slice(&content[..end])
            }
            2 => self.bytes(12_000),
            _ => self.bytes(300),
        }
    }

    fn bytes(&mut self, bound: u64) -> Bytes {
        let len = self.dice.below(bound);
        let first = self.dice.below(256);
        (0..len).map(|place| u8::try_from((first + place) % 256).unwrap()).collect()
    }
}
