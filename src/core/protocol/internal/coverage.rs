//! Slot coverage for commands over all keys (docs/internals/consistency.md: each slot once, R15). Each sub-request lists the slots that it
//! asks for, and its response lists the slots that it covered. The proxy retries the rest until every slot is covered exactly once.
//!
//! Requests and responses share one little-endian format: `u16 count`, `count` times `u16 first slot | u16 last slot`, then the request as
//! one RESP array, or the reply.
//!
//! Invariant: runs are ascending and never adjacent.

use std::ops::Range;

use crate::topology::{SLOT_COUNT, Slot};

const COUNT_BYTES: usize = 2;
const RUN_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed slots of a command over all keys")]
pub struct MalformedSlots;

/// A set of slots, as runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotRuns(Vec<(Slot, Slot)>);

impl SlotRuns {
    pub fn all() -> Self {
        let mut all = Self::default();
        all.push(0..SLOT_COUNT);
        all
    }

    /// Builds a set from slots in ascending order.
    pub fn of(slots: impl IntoIterator<Item = Slot>) -> Self {
        let mut runs = Self::default();
        slots.into_iter().for_each(|slot| runs.push(slot.index()..slot.index() + 1));
        runs
    }

    /// Adds the slots with these indexes, none of which may be below the set's last slot.
    pub fn push(&mut self, indexes: Range<usize>) {
        if indexes.is_empty() {
            return;
        }
        let slot = |index: usize| Slot::new(index as u16).expect("it is the index of a slot");
        match self.0.last_mut() {
            Some((_, last)) if last.index() + 1 >= indexes.start => *last = slot(indexes.end - 1),
            _ => self.0.push((slot(indexes.start), slot(indexes.end - 1))),
        }
    }

    /// The slots that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for (first, last) in &self.0 {
            let later = &other.0[other.0.partition_point(|(_, end)| end < first)..];
            let mut from = first.index();
            for (start, end) in later.iter().take_while(|(start, _)| start <= last) {
                rest.push(from..start.index());
                from = end.index() + 1;
            }
            rest.push(from..last.index() + 1);
        }
        rest
    }

    /// The slots in order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.0.iter().flat_map(|(first, last)| (first.number()..=last.number()).filter_map(Slot::new))
    }

    /// First and last slot of each run.
    pub fn runs(&self) -> &[(Slot, Slot)] {
        &self.0
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|(first, last)| last.index() - first.index() + 1).sum()
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, slot: Slot) -> bool {
        self.end_of_run(slot).is_some()
    }

    /// The last slot of the run that contains `slot`.
    pub fn end_of_run(&self, slot: Slot) -> Option<Slot> {
        let run = self.0.get(self.0.partition_point(|(_, last)| *last < slot));
        run.filter(|(first, _)| *first <= slot).map(|(_, last)| *last)
    }
}

/// Appends the slot prefix of a request or response. The caller appends the RESP bytes.
pub fn put(out: &mut Vec<u8>, slots: &SlotRuns) {
    out.extend_from_slice(&(slots.0.len() as u16).to_le_bytes());
    for (first, last) in &slots.0 {
        out.extend_from_slice(&first.number().to_le_bytes());
        out.extend_from_slice(&last.number().to_le_bytes());
    }
}

/// Splits off the slot prefix, and returns it with the request or reply.
pub fn split(bytes: &[u8]) -> Result<(SlotRuns, &[u8]), MalformedSlots> {
    let (count, rest) = bytes.split_first_chunk::<COUNT_BYTES>().ok_or(MalformedSlots)?;
    let length = usize::from(u16::from_le_bytes(*count)) * RUN_BYTES;
    let (runs, rest) = rest.split_at_checked(length).ok_or(MalformedSlots)?;
    let (mut read, mut from) = (Vec::new(), 0);
    for run in runs.as_chunks::<RUN_BYTES>().0 {
        let first = Slot::new(u16::from_le_bytes([run[0], run[1]])).ok_or(MalformedSlots)?;
        let last = Slot::new(u16::from_le_bytes([run[2], run[3]])).ok_or(MalformedSlots)?;
        if first.number() < from || last < first {
            return Err(MalformedSlots);
        }
        from = last.number() + 2;
        read.push((first, last));
    }
    Ok((SlotRuns(read), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(numbers: &[u16]) -> Vec<Slot> {
        numbers.iter().map(|number| Slot::new(*number).unwrap()).collect()
    }

    #[test]
    fn what_is_written_reads_back() {
        for numbers in [&[][..], &[0], &[0, 1, 2, 5, 7, 8, 16383]] {
            let (slots, mut out) = (slots(numbers), Vec::new());
            let runs = SlotRuns::of(slots.iter().copied());
            put(&mut out, &runs);
            out.extend_from_slice(b"rest");
            assert_eq!(split(&out), Ok((runs.clone(), &b"rest"[..])));
            assert_eq!((runs.slots().collect::<Vec<_>>(), runs.len()), (slots.clone(), slots.len()));
            assert!(Slot::all().all(|slot| runs.contains(slot) == slots.contains(&slot)));
        }
        assert_eq!((SlotRuns::all().len(), SlotRuns::all().runs().len()), (16384, 1));
    }

    #[test]
    fn what_cannot_be_is_an_error() {
        for bytes in [&[][..], &[1], &[1, 0, 0, 0], &[1, 0, 2, 0, 1, 0], &[1, 0, 0, 0, 0, 0x40]] {
            assert_eq!(split(bytes), Err(MalformedSlots), "{bytes:?}");
        }
        assert_eq!(split(&[2, 0, 1, 0, 2, 0, 3, 0, 3, 0]), Err(MalformedSlots), "runs that touch");
    }

    #[test]
    fn subtracting_runs_equals_subtracting_slots() {
        let of = |bits: u32| SlotRuns::of(Slot::all().take(7).filter(|slot| bits >> slot.index() & 1 == 1));
        for one in 0..128 {
            (0..128).for_each(|other| assert_eq!(of(one).without(&of(other)), of(one & !other)));
        }
        assert!(SlotRuns::of(Slot::all()).without(&SlotRuns::all()).is_empty());
    }
}
