//! Accesses are noted and counted, and replicas tell each other of theirs: each sees all writes, but only a part of the reads.
//!
//! A read is told as an address and `u8 counter`, and only if it is news: so a hot key costs a few bytes a second.

use super::super::store::Keyspace;
use super::{ADDRESS_BYTES, Address, Stamp};
use crate::keyspace::store::record::Record;
use crate::topology::{Database, LogTime};

const READ_BYTES: usize = ADDRESS_BYTES + 1;
/// Reads that wait to be told at most: those of a tick, at a million a second.
const UNTOLD_BYTES_MAX: usize = 25_000 * READ_BYTES;
/// Under LRU the first read of a key in each such span is told.
const TOLD_SPAN_MS: u64 = 64;

impl Keyspace {
    /// Notes that a key is read. `is_logged`: all replicas see that.
    #[inline]
    pub(in crate::keyspace) fn note_read(&self, database: Database, record: &Record, clock: LogTime, is_logged: bool) {
        if self.policy().evicts() {
            self.track_read(database, record, clock.get(), is_logged);
        } else {
            record.accessed.set(Stamp::at(clock.get()));
        }
    }

    #[inline(never)]
    fn track_read(&self, database: Database, record: &Record, now_ms: u64, is_logged: bool) {
        let before = self.stamp_of(record);
        let (after, is_news) = if self.policy().is_lfu() {
            let after = before.count(now_ms, self.draw());
            (after, after != before)
        } else {
            (Stamp::at(now_ms), self.policy().is_lru() && before.idle_ms(now_ms) > now_ms % TOLD_SPAN_MS)
        };
        record.accessed.set(after);
        let mut reads = self.eviction.reads.borrow_mut();
        if is_news && !is_logged && reads.len() < UNTOLD_BYTES_MAX {
            Address { slot: database.slot(record.key.as_bytes()), database, position: record.position }
                .encode(&mut reads);
            reads.push(after.counter().unwrap_or(0));
        }
    }

    /// Under LFU: counts a write to a key, if that is there.
    #[inline(never)]
    pub(in crate::keyspace) fn count_write(&self, key: &[u8]) {
        if let Some(record) = self.peek(key) {
            record.accessed.set(self.stamp_of(record).count(self.log_time.get(), self.draw()));
        }
    }

    /// What the other replicas are to be told since the last call, if anything.
    pub fn take_reads(&mut self) -> Option<Vec<u8>> {
        Some(self.eviction.reads.take()).filter(|reads| !reads.is_empty())
    }

    /// Takes what another replica told. The reads count as of now, so clocks need not agree.
    pub fn merge_reads(&self, reads: &[u8], clock: LogTime) {
        let now_ms = clock.max(self.log_time).get();
        for (address, counter) in reads.chunks_exact(READ_BYTES).filter_map(Address::decode) {
            for record in self.records_at(address) {
                record.accessed.set(if self.policy().is_lfu() {
                    Stamp::counted(now_ms, self.stamp_of(record).frequency(now_ms).max(counter[0]))
                } else {
                    Stamp::at(now_ms)
                });
            }
        }
    }
}
