//! The operations that a transaction attempt sends to each participant lock, and the answers received.
//!
//! A command is re-executed until all the answers that it needs have arrived. Each run issues the same operations in the same order, so
//! only operations beyond those of the previous run are queued.

use std::collections::BTreeMap;

use super::super::random::Random;
use crate::protocol::internal::txn::{Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::wire::Wire;
use crate::topology::{Level, ShardId, Slot};

/// One participant of an attempt: slots of one shard that are locked together, with their operations.
#[derive(Debug)]
pub struct AttemptPart {
    pub shard: ShardId,
    pub slots: Vec<Slot>,
    /// Whether the write set must be refused when memory or disks are full.
    pub adds: bool,
    operations: Vec<u8>,
    /// The offset of each operation, and whether it belongs to the write set.
    starts: Vec<(usize, bool)>,
    /// How many operations must be prepared: all up to the last one whose answer is needed.
    needed: usize,
    answers: Vec<u8>,
    answer_starts: Vec<usize>,
}

impl AttemptPart {
    pub const fn answered(&self) -> u32 {
        self.answer_starts.len() as u32
    }

    /// The encoded operations that still have to be prepared.
    pub fn untried(&self) -> &[u8] {
        let from = self.answer_starts.len();
        &self.operations[self.start(from)..self.start(self.needed.max(from))]
    }

    /// Takes the answers to the next operations.
    pub fn take_answers(&mut self, answers: &[u8]) {
        let mut rest = answers;
        while self.answer_starts.len() < self.starts.len() {
            let start = self.answers.len() + answers.len() - rest.len();
            if OperationAnswer::take(&mut rest).is_none() {
                break;
            }
            self.answer_starts.push(start);
        }
        self.answers.extend_from_slice(answers);
    }

    /// The write set to apply at commit.
    pub fn work(&self) -> Vec<u8> {
        let mut work = Vec::new();
        for (index, (start, _)) in self.starts.iter().enumerate().filter(|(_, (_, is_work))| *is_work) {
            work.extend_from_slice(&self.operations[*start..self.start(index + 1)]);
        }
        work
    }

    fn start(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.operations.len(), |(start, _)| *start)
    }
}

/// One operation of one part.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    part: usize,
    index: usize,
}

/// Why a command has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    /// An answer has not come yet.
    Waits,
    /// The data to transfer between shards is too large: about this many bytes.
    TooLong(u64),
    /// A shard is out of space.
    NoRoom,
}

/// Whether an operation is needed for its answer, for the write set, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Answer,
    Work,
    Both,
}

/// All parts of an attempt.
#[derive(Debug)]
pub(super) struct Parts {
    pub all: Vec<AttemptPart>,
    /// Whether writes queued from now on must be refused when memory or disks are full.
    pub adds: bool,
    /// The maximum length of a written key.
    pub key_bytes_max: usize,
    pub level: Level,
    of_slot: BTreeMap<Slot, usize>,
    /// The operations that the current command has issued. `at` is the position of the current run among them.
    journal: Vec<Asked>,
    at: usize,
    /// The total size of all operations.
    bytes: usize,
    seeds: Random,
}

impl Parts {
    pub fn new(seed: u64) -> Self {
        let seeds = Random::new(seed);
        Self {
            all: Vec::new(),
            adds: false,
            key_bytes_max: usize::MAX,
            level: Level::FIRST,
            of_slot: BTreeMap::new(),
            journal: Vec::new(),
            at: 0,
            bytes: 0,
            seeds,
        }
    }

    /// Ensures that each slot belongs to a part. Slots not yet covered get one new part per shard.
    pub fn cover(&mut self, slots: impl Iterator<Item = Slot>, owner: &dyn Fn(Slot) -> ShardId) {
        let first_new = self.all.len();
        for slot in slots {
            if self.of_slot.contains_key(&slot) {
                continue;
            }
            let shard = owner(slot);
            let part =
                (first_new..self.all.len()).find(|part| self.all[*part].shard == shard).unwrap_or(self.all.len());
            if part == self.all.len() {
                self.all.push(AttemptPart {
                    shard,
                    slots: Vec::new(),
                    adds: false,
                    operations: Vec::new(),
                    starts: Vec::new(),
                    needed: 0,
                    answers: Vec::new(),
                    answer_starts: Vec::new(),
                });
            }
            self.all[part].slots.push(slot);
            self.of_slot.insert(slot, part);
        }
    }

    pub fn cover_all(&mut self, owner: &dyn Fn(Slot) -> ShardId) {
        if self.of_slot.len() < Slot::all().len() {
            self.cover(Slot::all(), owner);
        }
    }

    /// The part of a slot, which must be covered.
    pub fn of(&self, slot: Slot) -> usize {
        self.of_slot[&slot]
    }

    /// Restarts the current command.
    pub const fn rewind(&mut self) {
        self.at = 0;
    }

    /// Finishes the current command.
    pub fn advance(&mut self) {
        self.journal.clear();
        self.at = 0;
    }

    /// Random bits for an operation.
    pub fn seed(&mut self) -> u64 {
        self.seeds.next()
    }

    /// Issues the current command's next operation, unless an earlier run already did.
    pub fn ask(&mut self, part: usize, purpose: Purpose, operation: Operation<'_>) -> Result<Asked, Halt> {
        if self.at == self.journal.len() {
            let of = &mut self.all[part];
            let (index, start) = (of.starts.len(), of.operations.len());
            operation.put(&mut of.operations);
            of.starts.push((start, purpose != Purpose::Answer));
            of.adds |= self.adds && purpose != Purpose::Answer;
            if purpose != Purpose::Work {
                of.needed = index + 1;
            }
            self.bytes += of.operations.len() - start;
            self.journal.push(Asked { part, index });
        }
        self.at += 1;
        // A lent value may come back in a write set, so it can count twice.
        if self.bytes > 2 * TRAVEL_BYTES_MAX || self.all[part].operations.len() > TRAVEL_BYTES_MAX + (1 << 20) {
            return Err(Halt::TooLong(self.bytes as u64));
        }
        match self.all[part].answers.len() {
            bytes if bytes > 2 * TRAVEL_BYTES_MAX => Err(Halt::TooLong(bytes as u64)),
            _ => Ok(self.journal[self.at - 1]),
        }
    }

    pub fn answer(&self, Asked { part, index }: Asked) -> Result<OperationAnswer<'_>, Halt> {
        let of = &self.all[part];
        match of.answer_starts.get(index).and_then(|start| OperationAnswer::take(&mut &of.answers[*start..])) {
            Some(OperationAnswer::NoRoom) => Err(Halt::NoRoom),
            answer => answer.ok_or(Halt::Waits),
        }
    }

    /// The reply to a command or a probe.
    pub fn reply(&self, asked: Asked) -> Result<&[u8], Halt> {
        match self.answer(asked)? {
            OperationAnswer::Reply { reply } => Ok(reply),
            OperationAnswer::TooLong { bytes } => Err(Halt::TooLong(bytes)),
            _ => Err(Halt::Waits),
        }
    }
}
