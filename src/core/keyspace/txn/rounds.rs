//! The replicated state of [rounds](crate::protocol::internal::round): the parts that are staged here, and the verdicts that other shards
//! may still need (docs/internals/rounds.md). `apply/rounds.rs` changes it.
//!
//! Invariant: `keys` has exactly the locks of the parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::planted::{self, Bug};
use crate::protocol::internal::key_locks::{KeyLock, KeyLocks};
use crate::protocol::internal::round::{Settled, StagedPart};
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, SessionId, Slot, WriteId};

/// A part that waits for its verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub round: WriteId,
    /// An encoded [`StagedPart`].
    pub(super) bytes: Arc<[u8]>,
    pub staged_at: LogTime,
    /// Whether only a verdict that is known to count can still run it.
    pub is_fenced: bool,
}

impl Part {
    /// Returns `None` if `bytes` is not a [`StagedPart`].
    pub fn new(bytes: &[u8], staged_at: LogTime) -> Option<Self> {
        let round = StagedPart::decoded(bytes)?.identity.id;
        Some(Self { round, bytes: bytes.into(), staged_at, is_fenced: false })
    }

    pub fn contents(&self) -> StagedPart<'_> {
        StagedPart::decoded(&self.bytes).expect("it was decoded when it was staged")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundLedger {
    /// By lock number.
    pub(super) parts: BTreeMap<u64, Part>,
    keys: KeyLocks,
    part_bytes: usize,
    pub(super) verdicts: BTreeMap<WriteId, Arc<[u8]>>,
}

impl RoundLedger {
    #[inline]
    pub fn has_parts(&self) -> bool {
        !self.parts.is_empty()
    }

    /// The parts, by lock number.
    pub const fn parts(&self) -> &BTreeMap<u64, Part> {
        &self.parts
    }

    /// Their total size.
    pub const fn part_bytes(&self) -> usize {
        self.part_bytes
    }

    /// A round's part, and its lock number.
    pub fn part_of(&self, round: WriteId) -> Option<(u64, &Part)> {
        self.parts.iter().find(|(_, part)| part.round == round).map(|(lock, part)| (*lock, part))
    }

    /// The same, if a verdict would end that part now.
    pub fn ended_by(&self, round: WriteId, counts: bool) -> Option<(u64, &Part)> {
        self.part_of(round).filter(|(_, part)| counts || !part.is_fenced || planted::is(Bug::VerdictPassesFence))
    }

    pub const fn verdicts(&self) -> &BTreeMap<WriteId, Arc<[u8]>> {
        &self.verdicts
    }

    /// Whether a key lock delays an access.
    #[inline]
    pub fn blocks(&self, access: KeyLock) -> bool {
        self.keys.blocks(access)
    }

    /// Whether any key of a slot is locked.
    #[inline]
    pub fn has_slot(&self, slot: Slot) -> bool {
        self.has_parts() && self.keys.has_slot(slot) && !planted::is(Bug::StagedSlotFreezes)
    }

    pub(in crate::keyspace) fn add_part(&mut self, lock: u64, part: Part) {
        self.keys.add(part.contents().locks());
        self.part_bytes += part.bytes.len();
        self.parts.insert(lock, part);
    }

    pub(in crate::keyspace) fn take_part(&mut self, lock: u64) -> Option<Part> {
        let part = self.parts.remove(&lock)?;
        if self.parts.is_empty() {
            self.keys.clear();
        } else {
            self.keys.remove(part.contents().locks());
        }
        self.part_bytes -= part.bytes.len();
        Some(part)
    }

    /// Returns whether the round has a part here.
    pub(in crate::keyspace) fn fence(&mut self, round: WriteId) -> bool {
        self.parts.values_mut().find(|part| part.round == round).map(|part| part.is_fenced = true).is_some()
    }

    pub(in crate::keyspace) fn add_verdict(&mut self, round: WriteId, verdict: &[u8]) {
        self.verdicts.insert(round, verdict.into());
    }

    pub(in crate::keyspace) fn forget_verdicts(&mut self, session: SessionId, Settled { from, until }: Settled) {
        let range = WriteId { session, sequence: from }..WriteId { session, sequence: until.max(from) };
        self.verdicts.extract_if(range, |_, _| true).for_each(drop);
    }
}
