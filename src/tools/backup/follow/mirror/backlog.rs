//! The replication stream of one full sync: the bytes that the replica has not acknowledged yet, and the batches among them. No I/O.
//!
//! An offset counts the bytes since the full sync, as in Redis.
//!
//! Invariant: `acknowledged` is at most `end`, and the chunks cover all bytes between them.

use std::collections::VecDeque;

use bytes::Bytes;

use super::refusals::{Counters, Refusals};
use crate::keyspace::LackingKeys;
use crate::protocol::internal::export::{ExportDialect, LoadedModules};
use crate::tools::backup::follow::CutMark;

/// Makes the replica acknowledge at once, instead of within a second.
const ASK_FOR_ACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
/// What a batch counts for in addition to its bytes, so that empty ones are bounded too.
const BATCH_BYTES: u64 = 256;

/// What the replica of a stream can load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamFormat {
    pub dialect: ExportDialect,
    pub modules: LoadedModules,
}

#[derive(Debug)]
pub struct Backlog {
    /// The replication ID.
    pub id: String,
    /// Each with the offset of its first byte.
    chunks: VecDeque<(u64, Bytes)>,
    end: u64,
    acknowledged: u64,
    /// The cuts that are not acknowledged yet, each with the offset at which the replica has it.
    cuts: VecDeque<(u64, CutMark)>,
    /// The newest cut that the replica has acknowledged.
    pub delivered: Option<CutMark>,
    pub refusals: Refusals,
    pub format: StreamFormat,
    /// What the full sync and all batches have left out.
    pub lacking: LackingKeys,
}

impl Backlog {
    /// `first` is the cut of the full sync, and `counters` are the replica's from before it.
    pub fn new(id: String, first: CutMark, format: StreamFormat, counters: Option<Counters>) -> Self {
        Self {
            id,
            chunks: VecDeque::new(),
            end: 0,
            acknowledged: 0,
            cuts: [(0, first)].into(),
            delivered: None,
            refusals: Refusals::new(counters),
            format,
            lacking: LackingKeys::default(),
        }
    }

    fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            let length = bytes.len() as u64;
            self.chunks.push_back((self.end, bytes));
            self.end += length;
        }
    }

    pub fn add_batch(&mut self, commands: Vec<u8>, mark: CutMark) {
        if !commands.is_empty() {
            self.refusals.note_batch(self.end + commands.len() as u64);
        }
        self.push(commands.into());
        self.cuts.push_back((self.end, mark));
        self.push(Bytes::from_static(ASK_FOR_ACK));
    }

    pub fn add_ping(&mut self) {
        self.push(Bytes::from_static(PING));
    }

    pub fn unacknowledged_bytes(&self) -> u64 {
        self.end - self.acknowledged + BATCH_BYTES * self.cuts.len() as u64
    }

    /// Whether a replica that has this many bytes can continue.
    pub fn has(&self, offset: u64) -> bool {
        (self.acknowledged..=self.end).contains(&offset)
    }

    /// The next bytes from an offset on, if there are any.
    pub fn read(&self, offset: u64) -> Option<Bytes> {
        let after = self.chunks.partition_point(|(start, _)| *start <= offset);
        let (start, chunk) = self.chunks.get(after.checked_sub(1)?).filter(|_| offset < self.end)?;
        Some(chunk.slice((offset - start) as usize..))
    }

    /// Returns the cuts that the replica is now known to have.
    pub fn acknowledge(&mut self, offset: u64) -> Vec<CutMark> {
        if !self.has(offset) {
            return Vec::new();
        }
        self.acknowledged = offset;
        while self.chunks.pop_front_if(|(start, chunk)| *start + chunk.len() as u64 <= offset).is_some() {}
        let count = self.cuts.partition_point(|(end, _)| *end <= offset);
        let marks = Vec::from_iter(self.cuts.drain(..count).map(|(_, mark)| mark));
        self.delivered = marks.last().copied().or(self.delivered);
        marks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(resolved_ms: u64) -> CutMark {
        let position = "0000000000000001-0000000001-00000001-0001".parse().unwrap();
        CutMark { position, resolved_ms, written_ms: resolved_ms }
    }

    #[test]
    fn a_replica_resumes_anywhere_after_its_last_acknowledgment() {
        let mut backlog = Backlog::new("id".to_owned(), mark(1), StreamFormat::default(), None);
        assert_eq!((backlog.read(0), backlog.acknowledge(0)), (None, vec![mark(1)]));
        backlog.add_batch(b"first".to_vec(), mark(2));
        backlog.add_batch(Vec::new(), mark(3));
        assert_eq!(backlog.read(2).unwrap(), "rst");
        assert_eq!(backlog.acknowledge(4), []);
        assert_eq!(backlog.acknowledge(5), [mark(2)]);
        assert!(!backlog.has(4) && backlog.has(5) && !backlog.has(1000));
        assert_eq!(backlog.acknowledge(1000), [], "it has not been sent that much");
        assert_eq!(backlog.read(5).unwrap(), ASK_FOR_ACK);
        assert_eq!(backlog.acknowledge(5 + 2 * ASK_FOR_ACK.len() as u64), [mark(3)]);
        assert_eq!((backlog.unacknowledged_bytes(), backlog.chunks.len(), backlog.delivered), (0, 0, Some(mark(3))));
    }
}
