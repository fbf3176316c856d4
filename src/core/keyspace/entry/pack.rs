//! Batches several entries into one Raft log entry: `u8 feature level + 1 | u8 kind 11 | (u32 length | entry)…`, little endian.
//!
//! Each Raft entry has a fixed cost on every node: it is proposed, sent, retained, written and committed. So requests that arrive together
//! share one. They commit atomically and are applied in order.

use bytes::Bytes;

use crate::keyspace::entry::{Entry, KIND_PACK, first_byte, level_of};
use crate::keyspace::error::EntryError;
use crate::topology::Level;

/// The feature level and the kind.
const HEAD_BYTES: usize = 2;
const LENGTH_BYTES: usize = 4;

/// A batch of entries under construction.
#[derive(Debug, Default)]
pub struct Pack {
    bytes: Vec<u8>,
    entries: u32,
}

impl Pack {
    /// Adds an entry to be applied at feature level `level`, and returns its encoded size.
    pub fn push(&mut self, entry: &Entry<'_>, level: Level) -> usize {
        if self.entries == 0 {
            self.bytes.clear();
            self.bytes.extend_from_slice(&[first_byte(level), KIND_PACK]);
        }
        self.entries += 1;
        let start = self.bytes.len() + LENGTH_BYTES;
        self.bytes.extend_from_slice(&[0; LENGTH_BYTES]);
        entry.encode(level, &mut self.bytes);
        let length = self.bytes.len() - start;
        let told = u32::try_from(length).expect("a request is shorter than 4 GiB");
        self.bytes[start - LENGTH_BYTES..start].copy_from_slice(&told.to_le_bytes());
        length
    }

    pub const fn entries(&self) -> u32 {
        self.entries
    }

    /// The approximate size of the batch in the log.
    pub const fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Empties the batch into one Raft entry. A single entry is returned without the batch framing.
    pub fn take(&mut self) -> Option<Bytes> {
        match std::mem::take(&mut self.entries) {
            0 => None,
            1 => Some(Bytes::copy_from_slice(&self.bytes[HEAD_BYTES + LENGTH_BYTES..])),
            _ => Some(Bytes::copy_from_slice(&self.bytes)),
        }
    }
}

/// Iterates over the entries in a Raft entry, in order. An entry that is not a batch yields itself.
pub fn unpack(data: &[u8]) -> Unpacked<'_> {
    match data {
        [first, KIND_PACK, rest @ ..] if !rest.is_empty() && level_of(*first).is_ok() => Unpacked { alone: None, rest },
        _ => Unpacked { alone: Some(data), rest: &[] },
    }
}

#[derive(Debug)]
pub struct Unpacked<'a> {
    alone: Option<&'a [u8]>,
    rest: &'a [u8],
}

impl<'a> Iterator for Unpacked<'a> {
    type Item = Result<&'a [u8], EntryError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(alone) = self.alone.take() {
            return Some(Ok(alone));
        }
        let rest = std::mem::take(&mut self.rest);
        if rest.is_empty() {
            return None;
        }
        let split = rest
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
        let Some((entry, rest)) = split else { return Some(Err(EntryError::Malformed("a truncated pack"))) };
        self.rest = rest;
        Some(Ok(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::LogTime;

    fn ticks(times: std::ops::Range<u64>) -> Vec<Vec<u8>> {
        let encoded = |time| {
            let mut bytes = Vec::new();
            Entry::Tick { time: LogTime(time) }.encode(Level::FIRST, &mut bytes);
            bytes
        };
        times.map(encoded).collect()
    }

    #[test]
    fn entries_come_back_in_their_order() {
        let mut pack = Pack::default();
        assert_eq!(pack.take(), None);
        for count in [1, 2, 40] {
            let entries = ticks(0..count);
            for (time, entry) in (0..).zip(&entries) {
                assert_eq!(pack.push(&Entry::Tick { time: LogTime(time) }, Level::FIRST), entry.len());
            }
            assert_eq!(u64::from(pack.entries()), count);
            let packed = pack.take().unwrap();
            assert_eq!(unpack(&packed).collect::<Result<Vec<_>, _>>().unwrap(), entries);
            assert_eq!(packed == entries[0], count == 1, "one alone is as it was");
            assert_eq!(pack.take(), None);
        }
    }

    #[test]
    fn data_that_is_not_a_pack_is_one_entry() {
        for data in [&b""[..], b"{}", &ticks(1..2)[0], &[1, KIND_PACK]] {
            assert_eq!(unpack(data).collect::<Vec<_>>(), [Ok(data)]);
        }
        assert!(Entry::decode(&[1, KIND_PACK]).is_err());
    }

    #[test]
    fn a_pack_that_is_cut_is_an_error_at_its_end() {
        let mut pack = Pack::default();
        for time in 0..3 {
            pack.push(&Entry::Tick { time: LogTime(time) }, Level::FIRST);
        }
        let packed = pack.take().unwrap();
        let each = (packed.len() - HEAD_BYTES) / 3;
        for cut in HEAD_BYTES + 1..packed.len() {
            let found: Vec<_> = unpack(&packed[..cut]).collect();
            let whole = (cut - HEAD_BYTES) / each;
            assert_eq!(found.iter().filter(|entry| entry.is_ok()).count(), whole, "{cut}");
            assert_eq!(found.last().unwrap().is_err(), !(cut - HEAD_BYTES).is_multiple_of(each), "{cut}");
        }
    }

    #[test]
    fn a_pack_in_a_pack_is_not_understood() {
        let mut pack = Pack::default();
        for time in 0..2 {
            pack.push(&Entry::Tick { time: LogTime(time) }, Level::FIRST);
        }
        assert_eq!(Entry::decode(&pack.take().unwrap()), Err(EntryError::Kind(KIND_PACK)));
    }
}
