//! A keyspace with a store, driven as a node drives it.

use pontoon::keyspace::{
    Applied, Checkpoint, Entry, Generations, Keyspace, Needs, Read, ReadAt, Recording, ScratchKeyspace,
};
use pontoon::protocol::resp::request::Args;
use pontoon::random::Random;
use pontoon::topology::{Level, LogTime};

use super::disk::{Disk, without_blocking};

pub const SEED: u64 = 0x5eed;
/// Small, so that most large values have several parts.
pub const PART_BYTES: usize = 1500;
const OF_NODE: &[u8] = b"index, term and members";
const EVERYTHING: Recording = Recording { events: true, changes: true };

/// When a replica takes checkpoints and drops keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    Resident,
    /// After every entry. It also restarts now and then.
    Eager,
    /// At random, with entries in between. Some checkpoints fail.
    Erratic,
}

pub struct Replica {
    pub habit: Habit,
    pub keyspace: Keyspace,
    pub disk: Disk,
    pub scratch: ScratchKeyspace,
    /// How many scripts have missed a key.
    pub misses: u64,
    running: Option<Checkpoint>,
    generations: Option<Generations>,
    random: Random,
}

impl Replica {
    pub fn new(habit: Habit, seed: u64) -> Self {
        let mut keyspace = Keyspace::new(SEED);
        keyspace.rise(Level::NEWEST);
        keyspace.apply(&Entry::Tier { time: LogTime(1), working_set_bytes: 1 }, &mut Vec::new()).unwrap();
        Self::of(keyspace, habit, seed)
    }

    pub fn of(mut keyspace: Keyspace, habit: Habit, seed: u64) -> Self {
        keyspace.set_recording(EVERYTHING);
        let (disk, scratch, random) = (Disk::default(), ScratchKeyspace::default(), Random::new(seed));
        Self { habit, keyspace, disk, scratch, misses: 0, running: None, generations: None, random }
    }

    /// Fetches until nothing is missing. Returns whether the request has to run on a fork.
    fn fetch(&mut self, needs_of: impl Fn(&mut Keyspace) -> Needs) -> bool {
        loop {
            let needs = without_blocking(|| needs_of(&mut self.keyspace));
            if needs.missing.is_empty() {
                return needs.blocks;
            }
            for need in needs.missing {
                let fetched = without_blocking(|| self.keyspace.disk_mut().start_fetch(need)).run();
                without_blocking(|| self.keyspace.disk_mut().install(fetched)).unwrap();
            }
        }
    }

    pub fn apply(&mut self, entry: &Entry<'_>) -> (Applied, Vec<u8>) {
        let mut out = Vec::new();
        if !self.fetch(|keyspace| keyspace.disk_mut().needs(entry)) {
            match without_blocking(|| self.keyspace.apply(entry, &mut out)).unwrap() {
                Applied::Missed => self.misses += 1,
                applied => return (applied, out),
            }
        }
        let mut fork = self.keyspace.fork();
        let applied = fork.apply_blocking(entry, &mut out).unwrap();
        self.keyspace.adopt(&mut fork);
        (applied, out)
    }

    pub fn read(&mut self, args: Args<'_>, at: ReadAt) -> (Read, Vec<u8>) {
        let mut out = Vec::new();
        if !self.fetch(|keyspace| keyspace.disk_mut().needs_of_read(args, at.selection)) {
            match without_blocking(|| self.keyspace.read(args, at, &mut out)) {
                Read::Missed => self.misses += 1,
                read => return (read, out),
            }
        }
        (self.keyspace.fork_for_read(args, at.selection).read_blocking(args, at, &mut out).unwrap(), out)
    }

    /// Does what its habit asks for between two entries.
    pub fn rest(&mut self) {
        match (self.habit, self.random.below(40)) {
            (Habit::Resident, _) => {}
            (_, 0) => self.restart(),
            (Habit::Eager, _) => self.cool(),
            (_, 1..8) => self.begin_checkpoint(),
            (_, 8..14) => self.finish_checkpoint(),
            (_, 14..16) => self.running.take().into_iter().for_each(|_| self.keyspace.disk_mut().abort_checkpoint()),
            (_, 16..20) => self.drop_all(),
            (_, 20..26) => {
                let addresses = self.keyspace.disk().least_used(4, self.keyspace.log_time(), &mut self.random);
                without_blocking(|| self.keyspace.disk_mut().drop_records(addresses));
            }
            _ => {}
        }
        drop(self.keyspace.take_garbage());
    }

    pub fn begin_checkpoint(&mut self) {
        if self.running.is_none() {
            self.running = without_blocking(|| self.keyspace.disk_mut().begin_checkpoint());
        }
    }

    /// Compaction learns of each root late, as it may.
    pub fn finish_checkpoint(&mut self) {
        let Some(checkpoint) = self.running.take() else { return };
        let commit = without_blocking(|| checkpoint.prepare(OF_NODE.to_vec()));
        self.disk.commit(&commit, PART_BYTES).unwrap();
        self.compact();
        without_blocking(|| self.keyspace.disk_mut().finish_checkpoint(&commit, self.disk.view()));
        self.generations = commit.generations();
    }

    pub fn compact(&mut self) {
        self.generations.iter().for_each(|generations| self.disk.compact(generations));
    }

    /// Stores the current state.
    pub fn checkpoint(&mut self) {
        self.finish_checkpoint();
        self.begin_checkpoint();
        self.finish_checkpoint();
    }

    pub fn drop_all(&mut self) {
        without_blocking(|| self.keyspace.disk_mut().drop_all_records());
    }

    /// Makes every key cold that can be.
    pub fn cool(&mut self) {
        self.checkpoint();
        self.drop_all();
    }

    pub fn restart(&mut self) {
        self.checkpoint();
        let opened = Keyspace::open(self.disk.view()).unwrap();
        assert_eq!(opened.of_node, OF_NODE);
        (self.keyspace, self.generations) = (opened.keyspace, Some(opened.generations));
        self.keyspace.set_recording(EVERYTHING);
    }
}
