//! Access tracking for LRU, LFU and `OBJECT IDLETIME`. Each replica sees all writes but only some of the reads,
//! so replicas report their reads to each other.
//!
//! A read is reported as an address and a `u8 counter`, and only if it adds information. So a hot key costs a few bytes per second.
//!
//! Invariant: an idle time is never overstated, except for the second that reports may lag. A replica that has missed
//! reads assumes that all its keys were read at that time.

use std::collections::BTreeSet;

use super::{ADDRESS_BYTES, Address, Eviction};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::last_access::Stamp;
use crate::keyspace::store::record::Record;
use crate::keyspace::{Keyspace, Store};
use crate::topology::{Database, LogTime, ShardId};

const READ_BYTES: usize = ADDRESS_BYTES + 1;
/// The limit on unreported reads: one tick's worth at a million reads per second.
const UNREPORTED_BYTES_MAX: usize = 25_000 * READ_BYTES;
/// Under LRU, only a key's first read in each interval of this length is reported.
const REPORT_INTERVAL_MS: u64 = 64;
/// The same two limits under the policies that need no access times. Reports then serve only `OBJECT IDLETIME`, and must cost little.
const FEW_BYTES_MAX: usize = 64 * READ_BYTES;
const RARE_INTERVAL_MS: u64 = 512;
/// Ends a report that has left out reads. It is not a valid address.
const MORE_READS: [u8; READ_BYTES] = [u8::MAX; READ_BYTES];

/// Collects the reports of an engine's shards.
///
/// Each reported read costs every other replica a lookup. So under the policies that need no access times, all shards
/// share the limit of one. The shortest reports go first, which keeps idle times exact in quiet shards. Any other shard
/// sends only [`MORE_READS`], which stands for all its reads until the end of the interval.
#[derive(Debug, Default)]
pub struct ReadReports {
    interval: u64,
    /// The shards that have sent `MORE_READS` in this interval.
    overflowed: BTreeSet<ShardId>,
}

impl ReadReports {
    /// Takes one tick's reports.
    pub fn take<'a>(
        &mut self,
        shards: impl Iterator<Item = (ShardId, &'a Keyspace)>,
        wall: LogTime,
    ) -> Vec<(ShardId, Vec<u8>)> {
        let interval = wall.get() / RARE_INTERVAL_MS;
        if std::mem::replace(&mut self.interval, interval) != interval {
            self.overflowed.clear();
        }
        let mut unlimited = Vec::new();
        let mut limited = Vec::new();
        for (shard, keyspace) in shards {
            let Some(reads) = keyspace.take_reads() else { continue };
            if keyspace.eviction.needs_all_reads() {
                unlimited.push((shard, reads));
            } else if !self.overflowed.contains(&shard) {
                limited.push((shard, reads));
            }
        }
        limited.sort_by_key(|(_, reads)| reads.len());
        let mut bytes = 0;
        for (shard, reads) in &mut limited {
            bytes += reads.len();
            if bytes > FEW_BYTES_MAX {
                *reads = MORE_READS.to_vec();
                self.overflowed.insert(*shard);
            }
        }
        unlimited.append(&mut limited);
        unlimited
    }

    /// Makes a shard's next report say that reads are missing, because one could not be sent.
    pub fn note_lost(&mut self, shard: ShardId, keyspace: &Keyspace) {
        self.overflowed.remove(&shard);
        keyspace.eviction.reads.borrow_mut().extend_from_slice(&MORE_READS);
    }
}

impl Eviction {
    /// A lower bound of the time since any replica has read the key.
    pub fn idle_ms_min(&self, record: &Record, now_ms: u64) -> u64 {
        let stamp = self.stamp_of(record);
        stamp.idle_ms(now_ms).min(self.unstamped_read.get().or(stamp).idle_ms(now_ms))
    }

    /// Notes a read that no record remembers.
    pub(in crate::keyspace) fn note_unstamped(&self, read: Stamp, now_ms: u64) {
        let known = self.unstamped_read.get().or(read);
        self.unstamped_read.set(if read.idle_ms(now_ms) < known.idle_ms(now_ms) { read } else { known });
    }

    const fn needs_all_reads(&self) -> bool {
        self.policy.is_lru() || self.policy.is_lfu()
    }

    const fn unreported_bytes_max(&self) -> usize {
        if self.needs_all_reads() { UNREPORTED_BYTES_MAX } else { FEW_BYTES_MAX }
    }

    #[inline(never)]
    fn report_rarely(&self, database: Database, record: &Record, is_logged: bool) {
        let mut reads = self.reads.borrow_mut();
        if reads.len() < FEW_BYTES_MAX && (!is_logged || self.is_scratch) {
            Address { slot: database.slot(record.key()), database, position: record.position }.encode(&mut reads);
            reads.push(0);
        }
    }

    /// Records a read of a key. A logged read is seen by all replicas, so it is not reported.
    #[inline]
    pub fn note_read(&self, store: &Store, database: Database, record: &Record, clock: LogTime, is_logged: bool) {
        if self.needs_all_reads() {
            return self.track_read(store, database, record, clock.get(), is_logged);
        }
        let (before, after) = (record.accessed.get(), Stamp::at(clock.get()));
        record.accessed.set(after);
        if !before.shares_interval::<RARE_INTERVAL_MS>(after) {
            self.report_rarely(database, record, is_logged);
        }
    }

    #[inline(never)]
    fn track_read(&self, store: &Store, database: Database, record: &Record, now_ms: u64, is_logged: bool) {
        let address = || Address { slot: database.slot(record.key()), database, position: record.position };
        let continues_count = self.cold_reads.is_some() && self.policy().is_lfu();
        let before =
            if continues_count { self.stamp_with_table(address(), record, now_ms) } else { self.stamp_of(record) };
        let (after, is_news) = if self.policy().is_lfu() {
            let after = before.count(now_ms, store.draw());
            (after, after != before)
        } else {
            (Stamp::at(now_ms), before.idle_ms(now_ms) > now_ms % REPORT_INTERVAL_MS)
        };
        record.accessed.set(after);
        if let Some(cold_reads) = self.cold_reads.as_ref().filter(|_| is_news) {
            cold_reads.set(address(), after, now_ms);
        }
        let mut reads = self.reads.borrow_mut();
        if is_news && (!is_logged || self.is_scratch) && reads.len() < UNREPORTED_BYTES_MAX {
            address().encode(&mut reads);
            reads.push(after.counter().unwrap_or(0));
        }
    }

    /// Under LFU, counts a write to a key if it exists.
    #[inline(never)]
    pub fn count_write(&self, store: &Store, key: FullKey<'_>) {
        if let Some(record) = store.record(key) {
            record.accessed.set(self.stamp_of(record).count(store.log_time().get(), store.draw()));
        }
    }
}

impl Keyspace {
    /// Takes the reads to report to the other replicas, if any.
    pub fn take_reads(&self) -> Option<Vec<u8>> {
        let mut reads = self.eviction.reads.take();
        if reads.len() >= self.eviction.unreported_bytes_max() {
            reads.extend_from_slice(&MORE_READS);
        }
        Some(reads).filter(|reads| !reads.is_empty())
    }

    /// Notes that reports may have been missed, because a peer was not connected.
    pub fn note_absence(&self) {
        self.eviction.has_joined.set(false);
    }

    /// Accounts for the reads from before this replica was started or connected. Call it only when the log is fully applied.
    pub fn join_readers(&self, clock: impl FnOnce() -> LogTime) {
        if !self.eviction.has_joined.replace(true) && self.usage().keys > 0 {
            let now_ms = clock().get();
            self.eviction.note_unstamped(Stamp::at(now_ms), now_ms);
        }
    }

    /// Makes this scratch keyspace collect its reads for `state`, whose slots it copies.
    pub(in crate::keyspace) fn track_reads_for(&mut self, state: &Self) {
        self.set_policy(state.eviction.policy);
        (self.eviction.is_scratch, self.eviction.loaded) = (true, state.eviction.loaded);
        self.eviction.cold_reads.clone_from(&state.eviction.cold_reads);
    }

    /// Counts the reads of a scratch keyspace or a fork as this replica's own, including those of records that either has copied.
    pub fn adopt_reads(&self, reads: &[u8]) {
        self.merge_reads(reads, self.log_time());
        let mut unreported = self.eviction.reads.borrow_mut();
        let room = self.eviction.unreported_bytes_max().saturating_sub(unreported.len());
        unreported.extend_from_slice(&reads[..room.min(reads.len())]);
    }

    /// Merges reads reported by another replica. They are stamped with the local time, so clocks need not agree.
    pub fn merge_reads(&self, reads: &[u8], clock: LogTime) {
        let now_ms = clock.max(self.log_time()).get();
        for read in reads.as_chunks::<READ_BYTES>().0 {
            let decoded = Address::decode(read);
            let is_cold =
                |(address, _): (Address, _)| self.has_cold_keys() && self.records_at(address).next().is_none();
            if decoded.is_none_or(is_cold) {
                self.eviction.note_unstamped(Stamp::at(now_ms), now_ms);
            }
            let Some((address, counter)) = decoded else { continue };
            let merged = |known: Option<Stamp>| {
                let frequency = || known.map_or(0, |known| known.frequency(now_ms)).max(counter[0]);
                if self.eviction.policy.is_lfu() { Stamp::counted(now_ms, frequency()) } else { Stamp::at(now_ms) }
            };
            let mut early_reads = self.eviction.early_reads.get();
            for record in self.records_at(address) {
                record.accessed.set(merged(Some(self.eviction.stamp_of(record))));
                early_reads = None;
            }
            if let Some(table) = self.eviction.cold_reads.as_ref().or(early_reads) {
                table.set(address, merged(table.get(address)), now_ms);
            }
        }
    }
}
