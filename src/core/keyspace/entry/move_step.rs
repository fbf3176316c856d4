//! The log entries of a slot migration: their types and encoding.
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
use crate::keyspace::store::fields::{Fault, Fields, put_numbers};
use crate::protocol::internal::migration::SlotSeal;
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, MoveId, Revision, ShardId, Slot, SlotEpoch};

pub const KIND_FIRST: u8 = 32;
pub const KIND_LAST: u8 = 40;

/// A migration step at the source (`Export..`, `Freeze`) or the target (`Import..`). A step that does not match the state is a no-op.
///
/// `number` identifies an export at its source, and `id` the same attempt at its target. Pieces have `sequence` numbers from zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Source: starts an export, under the next number, of those slots that are owned and not already being exported. `revision` is the
    /// catalog revision that requested it.
    ExportStart { to: ShardId, revision: Revision, slots: Vec<Slot> },
    /// Source: the target has received the previous round, so start `round` for the keys changed since that one began.
    ExportRound { number: u64, round: u32 },
    /// Source: starts the last round, and stops serving the slots.
    Freeze { number: u64, round: u32 },
    /// Source: ends the export.
    ExportEnd { number: u64, how: ExportEndHow },
    /// Target: starts an empty import of these slots, which are in order and have the epochs of the attempt.
    ImportStart { id: MoveId, slots: Vec<SlotEpoch> },
    /// Target: stages a piece of the data, and stores the cursor from which the source resumes.
    ImportPiece { id: MoveId, sequence: u64, cursor: Cow<'a, [u8]>, body: Cow<'a, [u8]> },
    /// Target: stages the last piece, and commits the import if each slot, in order, matches its seal. Otherwise it refuses the import.
    /// `log_time` is the source's.
    ImportFinish { id: MoveId, sequence: u64, log_time: LogTime, seals: Vec<SlotSeal>, body: Cow<'a, [u8]> },
    /// Target: permanently refuses the attempts with these epochs.
    ImportRefuse { slots: Vec<SlotEpoch> },
    /// Target: accepts no more imports, because the shard is being removed.
    Closing,
}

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

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::ExportStart { to, revision, slots } => {
                put_numbers(out, &[to.get(), revision.get()]);
                slots.iter().for_each(|slot| slot.put(out));
            }
            Self::ExportRound { number, round } | Self::Freeze { number, round } => {
                number.put(out);
                round.put(out);
            }
            Self::ExportEnd { number, how } => {
                number.put(out);
                out.push(*how as u8);
            }
            Self::ImportStart { id, slots } => {
                id.put(out);
                slots.iter().for_each(|slot| slot.put(out));
            }
            Self::ImportPiece { id, sequence, cursor, body } => {
                id.put(out);
                sequence.put(out);
                (&**cursor).put(out);
                out.extend_from_slice(body);
            }
            Self::ImportFinish { id, sequence, log_time, seals, body } => {
                id.put(out);
                put_numbers(out, &[*sequence, log_time.get()]);
                (seals.len() as u32).put(out);
                seals.iter().for_each(|seal| seal.put(out));
                out.extend_from_slice(body);
            }
            Self::ImportRefuse { slots } => slots.iter().for_each(|slot| slot.put(out)),
            Self::Closing => {}
        }
    }

    pub fn decode(kind: u8, payload: &'a [u8]) -> Result<Self, EntryError> {
        if !(KIND_FIRST..=KIND_LAST).contains(&kind) {
            return Err(EntryError::Kind(kind));
        }
        Self::read(kind, Fields(payload)).map_err(EntryError::Malformed)
    }

    fn read(kind: u8, mut fields: Fields<'a>) -> Result<Self, Fault> {
        let step = match kind {
            KIND_FIRST => Self::ExportStart { to: fields.get()?, revision: fields.get()?, slots: fields.all()? },
            33 => Self::ExportRound { number: fields.get()?, round: fields.get()? },
            34 => Self::Freeze { number: fields.get()?, round: fields.get()? },
            35 => {
                let (number, how) = (fields.get()?, fields.get()?);
                Self::ExportEnd { number, how: ExportEndHow::from_byte(how).ok_or("no such end of an export")? }
            }
            36 => Self::ImportStart { id: fields.get()?, slots: fields.all()? },
            37 => {
                let (id, sequence, cursor) = (fields.get()?, fields.get()?, fields.get::<&[u8]>()?);
                Self::ImportPiece { id, sequence, cursor: cursor.into(), body: fields.rest().into() }
            }
            38 => {
                let (id, sequence, log_time) = (fields.get()?, fields.get()?, fields.get()?);
                let seals = (0..fields.get::<u32>()?).map(|_| fields.get()).collect::<Result<_, _>>()?;
                Self::ImportFinish { id, sequence, log_time, seals, body: fields.rest().into() }
            }
            39 => Self::ImportRefuse { slots: fields.all()? },
            _ => Self::Closing,
        };
        fields.end().map(|()| step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Epoch;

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
    fn steps_keep_their_released_encoding_and_truncation_is_detected() {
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
