//! The log entries of a slot migration: their types, encoding and dispatch.
//!
//! Little endian, after the common entry header:
//!
//! | kind | payload |
//! | --- | --- |
//! | 32 export start | `u64 target shard`, `u64 revision`, `u16 slot` each |
//! | 33 export round | `u64 number`, `u32 round` |
//! | 34 freeze | `u64 number`, `u32 round` |
//! | 35 export end | `u64 number`, `u8 how` |
//! | 36 import start | move, `u16 slot`, `u64 epoch` each |
//! | 37 import piece | move, `u64 sequence`, `u32 cursor length`, cursor, body |
//! | 38 import finish | move, `u64 sequence`, `u64 log time`, `u32 slots`, seals, body |
//! | 39 import refuse | `u16 slot`, `u64 epoch` each |
//! | 40 closing | |
//!
//! A move is `u64 source shard | u64 number`, a seal `u64 version | u64 last removal version | u64 digest`.

use std::borrow::Cow;

use super::super::error::EntryError;
use crate::keyspace::Keyspace;
use crate::protocol::internal::migration::SlotSeal;
use crate::topology::{Epoch, LogTime, MoveId, Revision, ShardId, Slot, SlotEpoch};

/// The lowest entry kind of a migration step.
pub const KIND_FIRST: u8 = 32;
/// The highest entry kind of a migration step.
pub const KIND_LAST: u8 = 40;

const TOO_SHORT: EntryError = EntryError::Malformed("a step of a move shorter than its kind needs");
const TOO_LONG: EntryError = EntryError::Malformed("a step of a move longer than its kind needs");

/// A migration step at the source (`Export..`, `Freeze`) or the target (`Import..`). A step that does not match the state is a no-op.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Source: starts an export, under the next number, of those slots that are owned and not already being exported.
    ExportStart {
        /// The target.
        to: ShardId,
        /// The catalog revision that requested it.
        revision: Revision,
        /// The slots.
        slots: Vec<Slot>,
    },
    /// Source: the target has received the previous round, so start a round for the keys changed since that one began.
    ExportRound {
        /// The export.
        number: u64,
        /// The round that begins: the one before plus one.
        round: u32,
    },
    /// Source: starts the last round, and stops serving the slots.
    Freeze {
        /// The export.
        number: u64,
        /// The round that begins.
        round: u32,
    },
    /// Source: ends the export.
    ExportEnd {
        /// The export.
        number: u64,
        /// The outcome.
        how: ExportEndHow,
    },
    /// Target: starts an empty import.
    ImportStart {
        /// The attempt.
        id: MoveId,
        /// Its slots, in order, with the epochs of the attempt.
        slots: Vec<SlotEpoch>,
    },
    /// Target: stages a piece of the data.
    ImportPiece {
        /// The attempt.
        id: MoveId,
        /// The piece's sequence number, from zero.
        sequence: u64,
        /// The cursor from which the source resumes.
        cursor: Cow<'a, [u8]>,
        /// The data (`piece`).
        body: Cow<'a, [u8]>,
    },
    /// Target: stages the last piece, and commits or refuses the import.
    ImportFinish {
        /// The attempt.
        id: MoveId,
        /// The piece's sequence number.
        sequence: u64,
        /// The source's clock.
        log_time: LogTime,
        /// The digest and versions that each slot must have, in slot order.
        seals: Vec<SlotSeal>,
        /// The data.
        body: Cow<'a, [u8]>,
    },
    /// Target: permanently refuses these attempts.
    ImportRefuse {
        /// The slots with the epochs of the attempts.
        slots: Vec<SlotEpoch>,
    },
    /// Target: accepts no more imports, because the shard is being removed.
    Closing,
}

/// How an export ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExportEndHow {
    /// The target has the slots.
    Gone = 1,
    /// Rolled back before the freeze.
    Undo = 2,
    /// Rolled back because the target has logged its refusal.
    UndoRefused = 3,
}

impl ExportEndHow {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Gone, Self::Undo, Self::UndoRefused].into_iter().find(|how| *how as u8 == byte)
    }
}

impl<'a> Step<'a> {
    /// The kind of entry that it is.
    pub const fn kind(&self) -> u8 {
        match self {
            Self::ExportStart { .. } => KIND_FIRST,
            Self::ExportRound { .. } => 33,
            Self::Freeze { .. } => 34,
            Self::ExportEnd { .. } => 35,
            Self::ImportStart { .. } => 36,
            Self::ImportPiece { .. } => 37,
            Self::ImportFinish { .. } => 38,
            Self::ImportRefuse { .. } => 39,
            Self::Closing => KIND_LAST,
        }
    }

    /// Appends the payload.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::ExportStart { to, revision, slots } => {
                put(out, &[to.get(), revision.get()]);
                slots.iter().for_each(|slot| out.extend_from_slice(&slot.number().to_le_bytes()));
            }
            Self::ExportRound { number, round } | Self::Freeze { number, round } => {
                put(out, &[*number]);
                out.extend_from_slice(&round.to_le_bytes());
            }
            Self::ExportEnd { number, how } => {
                put(out, &[*number]);
                out.push(*how as u8);
            }
            Self::ImportStart { id, slots } => {
                put(out, &[id.source.get(), id.number]);
                put_slots(out, slots);
            }
            Self::ImportPiece { id, sequence, cursor, body } => {
                put(out, &[id.source.get(), id.number, *sequence]);
                out.extend_from_slice(&(cursor.len() as u32).to_le_bytes());
                out.extend_from_slice(cursor);
                out.extend_from_slice(body);
            }
            Self::ImportFinish { id, sequence, log_time, seals, body } => {
                put(out, &[id.source.get(), id.number, *sequence, log_time.get()]);
                out.extend_from_slice(&(seals.len() as u32).to_le_bytes());
                seals.iter().for_each(|seal| put(out, &[seal.version, seal.last_removal_version, seal.digest]));
                out.extend_from_slice(body);
            }
            Self::ImportRefuse { slots } => put_slots(out, slots),
            Self::Closing => {}
        }
    }

    /// Reads the payload of a kind between `KIND_FIRST` and `KIND_LAST`.
    ///
    /// # Errors
    /// The payload is malformed, or the kind is unknown.
    pub fn decode(kind: u8, payload: &'a [u8]) -> Result<Self, EntryError> {
        let mut bytes = Reader(payload);
        let step = match kind {
            KIND_FIRST => Self::ExportStart {
                to: ShardId(bytes.u64()?),
                revision: Revision(bytes.u64()?),
                slots: bytes.all(Reader::slot)?,
            },
            33 => Self::ExportRound { number: bytes.u64()?, round: bytes.u32()? },
            34 => Self::Freeze { number: bytes.u64()?, round: bytes.u32()? },
            35 => {
                let (number, [how]) = (bytes.u64()?, bytes.array()?);
                let how = ExportEndHow::from_byte(how).ok_or(EntryError::Malformed("no such end of an export"))?;
                Self::ExportEnd { number, how }
            }
            36 => Self::ImportStart { id: bytes.id()?, slots: bytes.all(Reader::slot_epoch)? },
            37 => {
                let (id, sequence, length) = (bytes.id()?, bytes.u64()?, bytes.u32()? as usize);
                Self::ImportPiece { id, sequence, cursor: bytes.take(length)?.into(), body: bytes.rest().into() }
            }
            38 => {
                let (id, sequence, log_time) = (bytes.id()?, bytes.u64()?, LogTime(bytes.u64()?));
                let seals = (0..bytes.u32()?).map(|_| bytes.seal()).collect::<Result<_, _>>()?;
                Self::ImportFinish { id, sequence, log_time, seals, body: bytes.rest().into() }
            }
            39 => Self::ImportRefuse { slots: bytes.all(Reader::slot_epoch)? },
            KIND_LAST => Self::Closing,
            kind => return Err(EntryError::Kind(kind)),
        };
        if bytes.0.is_empty() { Ok(step) } else { Err(TOO_LONG) }
    }
}

impl Keyspace {
    /// Applies a step.
    pub(in super::super) fn apply_step(&mut self, step: &Step<'_>) {
        let Self { moves, store, reply_cache, garbage, .. } = self;
        match step {
            Step::ExportStart { to, revision, slots } => moves.start_export(*to, *revision, slots, store),
            Step::ExportRound { number, round } => drop(moves.next_round(*number, *round, garbage)),
            Step::Freeze { number, round } => self.freeze_export(*number, *round),
            Step::ExportEnd { number, how } => self.end_export(*number, *how),
            Step::ImportStart { id, slots } => moves.start_import(*id, slots, store, garbage),
            Step::ImportPiece { id, sequence, cursor, body } => {
                moves.import_piece((*id, *sequence), cursor, body, store, reply_cache, garbage);
            }
            Step::ImportFinish { id, sequence, log_time, seals, body } => {
                self.finish_import(*id, *sequence, *log_time, seals, body);
            }
            Step::ImportRefuse { slots } => moves.refuse_imports(slots, garbage),
            Step::Closing => moves.close(garbage),
        }
    }
}

fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
}

fn put_slots(out: &mut Vec<u8>, slots: &[SlotEpoch]) {
    for SlotEpoch { slot, epoch } in slots {
        out.extend_from_slice(&slot.number().to_le_bytes());
        put(out, &[epoch.get()]);
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], EntryError> {
        let (head, rest) = self.0.split_at_checked(count).ok_or(TOO_SHORT)?;
        self.0 = rest;
        Ok(head)
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Reads items until the end of the input.
    fn all<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, EntryError>) -> Result<Vec<T>, EntryError> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], EntryError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(TOO_SHORT)?;
        self.0 = rest;
        Ok(*head)
    }

    fn u32(&mut self) -> Result<u32, EntryError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, EntryError> {
        self.array().map(u64::from_le_bytes)
    }

    fn id(&mut self) -> Result<MoveId, EntryError> {
        Ok(MoveId { source: ShardId(self.u64()?), number: self.u64()? })
    }

    fn slot(&mut self) -> Result<Slot, EntryError> {
        Slot::new(u16::from_le_bytes(self.array()?)).ok_or(EntryError::Malformed("a step of a move with no such slot"))
    }

    fn slot_epoch(&mut self) -> Result<SlotEpoch, EntryError> {
        Ok(SlotEpoch { slot: self.slot()?, epoch: Epoch(self.u64()?) })
    }

    fn seal(&mut self) -> Result<SlotSeal, EntryError> {
        Ok(SlotSeal { version: self.u64()?, last_removal_version: self.u64()?, digest: self.u64()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps, with the payloads that release 0.1.0 gives them.
    fn examples() -> Vec<(Step<'static>, &'static str)> {
        let id = MoveId { source: ShardId(4), number: 9 };
        let slot = |number| Slot::new(number).unwrap();
        let slots = || vec![SlotEpoch { slot: slot(3), epoch: Epoch(5) }, SlotEpoch { slot: slot(9), epoch: Epoch(6) }];
        let seals = vec![SlotSeal { version: 1, last_removal_version: 2, digest: 3 }; 2];
        let (cursor, body) = (b"here".into(), || b"data".into());
        vec![
            (
                Step::ExportStart { to: ShardId(2), revision: Revision(8), slots: vec![slot(3), slot(16383)] },
                "0200000000000000 0800000000000000 0300 ff3f",
            ),
            (Step::ExportRound { number: 1, round: 2 }, "0100000000000000 02000000"),
            (Step::Freeze { number: 1, round: u32::MAX }, "0100000000000000 ffffffff"),
            (Step::ExportEnd { number: 1, how: ExportEndHow::Gone }, "0100000000000000 01"),
            (Step::ExportEnd { number: 1, how: ExportEndHow::Undo }, "0100000000000000 02"),
            (Step::ExportEnd { number: 1, how: ExportEndHow::UndoRefused }, "0100000000000000 03"),
            (
                Step::ImportStart { id, slots: slots() },
                "0400000000000000 0900000000000000 0300 0500000000000000 0900 0600000000000000",
            ),
            (
                Step::ImportPiece { id, sequence: 5, cursor, body: body() },
                "0400000000000000 0900000000000000 0500000000000000 04000000 68657265 64617461",
            ),
            (
                Step::ImportFinish { id, sequence: 5, log_time: LogTime(77), seals, body: body() },
                "0400000000000000 0900000000000000 0500000000000000 4d00000000000000 02000000 \
                 0100000000000000 0200000000000000 0300000000000000 \
                 0100000000000000 0200000000000000 0300000000000000 64617461",
            ),
            (Step::ImportRefuse { slots: slots() }, "0300 0500000000000000 0900 0600000000000000"),
            (Step::Closing, ""),
        ]
    }

    #[test]
    fn what_is_written_is_as_released_and_reads_back_and_what_is_cut_does_not() {
        for (step, released) in examples() {
            let mut payload = Vec::new();
            step.encode(&mut payload);
            let written: String = payload.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(written, released.replace(' ', ""), "{step:?}");
            for cut in 0..payload.len() {
                assert_ne!(Step::decode(step.kind(), &payload[..cut]).as_ref(), Ok(&step), "cut at {cut}");
            }
            assert_eq!(Step::decode(step.kind(), &payload), Ok(step));
        }
        assert!(Step::decode(41, &[]).is_err() && Step::decode(KIND_LAST, &[0]).is_err());
        assert!(Step::decode(35, &[0, 0, 0, 0, 0, 0, 0, 0, 4]).is_err());
        let no_slot = [[0; 16].as_slice(), &[0xff, 0xff]].concat();
        assert!(Step::decode(KIND_FIRST, &no_slot).is_err() && Step::decode(39, &[0; 11]).is_err());
    }
}
