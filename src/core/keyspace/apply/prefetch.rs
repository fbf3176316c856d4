//! Prefetches the data that upcoming writes and reads will access into the CPU cache.
//!
//! Keys are spread at random, so each request incurs about six dependent cache misses: the slot, its directory, its chunk, the record and its
//! value. Performing each step for many requests at once overlaps those misses. No state is modified.

use crate::keyspace::collections::cache_lines::{prefetch, prefetch_shared};
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::entry::Entry;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::{Keyspace, Store};
use crate::protocol::internal::split;
use crate::protocol::resp::request::likely_key;
use crate::topology::Database;

/// The number of entries prefetched together. Their data fits easily in the L1 cache.
pub const PREFETCHED_ENTRIES: usize = 32;
/// Fewer reads have too few misses to overlap.
const PREFETCHED_READS_MIN: usize = 4;
/// The data of more keys would not stay in the L2 cache.
pub const PREFETCHED_KEYS_MAX: usize = 1024;

impl Store {
    /// Prefetches the record of each write's first key, which can be found without parsing the whole request.
    pub fn prefetch<'a>(&self, entries: impl Iterator<Item = &'a [u8]>) {
        Self::prefetch_keys(entries.filter_map(key_of).map(|key| (self, key)));
    }

    /// The same for the first [`PREFETCHED_ENTRIES`] of these reads.
    pub fn prefetch_reads<'a>(&self, reads: impl ExactSizeIterator<Item = (Database, &'a [u8])>) {
        if reads.len() >= PREFETCHED_READS_MIN {
            let key = |(database, request)| Some((self, FullKey::new(database, likely_key(request)?)));
            Self::prefetch_keys(reads.take(PREFETCHED_ENTRIES).filter_map(key));
        }
    }

    /// The same for the keys of one command.
    pub fn prefetch_many<'a>(&self, database: Database, keys: impl ExactSizeIterator<Item = &'a [u8]>) {
        let mut keys = keys.take(PREFETCHED_KEYS_MAX).map(|key| (self, FullKey::new(database, key)));
        while keys.len() >= PREFETCHED_READS_MIN {
            Self::prefetch_keys(keys.by_ref().take(PREFETCHED_ENTRIES));
        }
    }

    fn prefetch_keys<'s, 'a>(keys: impl Iterator<Item = (&'s Self, FullKey<'a>)>) {
        let mut places = Vec::with_capacity(PREFETCHED_ENTRIES);
        places.extend(keys.map(|(store, key)| {
            (&store.slots()[key.slot().index()], key.database, HashPosition::of_key(key.bytes, store.seed()))
        }));
        places.iter().for_each(|(slot, ..)| prefetch(*slot));
        places.iter().filter_map(|(slot, ..)| slot.as_deref()).for_each(prefetch_shared);
        let mut searches = Vec::with_capacity(places.len());
        for &(slot, database, position) in &places {
            searches.extend(slot.as_ref().and_then(|data| data.table(database)).map(|it| (it.records(), position)));
        }
        let nearest = ChunkMap::search_together(searches.into_iter(), |record| record.position);
        Record::prefetch_all(
            nearest.filter(|(record, position)| record.position == *position).map(|(record, _)| record),
        );
        // A CPU drops prefetches while too many are outstanding, and the search has read only a part of each slot.
        places.iter().filter_map(|(slot, ..)| slot.as_deref()).for_each(prefetch_shared);
    }
}

impl Keyspace {
    /// Prefetches together the reads of several shards, each of which has too few for [`Store::prefetch_reads`].
    pub fn prefetch_sparse_reads<'a, R>(shards: impl Iterator<Item = (&'a Self, R)>)
    where
        R: ExactSizeIterator<Item = (Database, &'a [u8])>,
    {
        let sparse = shards.filter(|(_, reads)| reads.len() < PREFETCHED_READS_MIN);
        Store::prefetch_keys(sparse.flat_map(|(keyspace, reads)| {
            let store: &Store = keyspace;
            reads.filter_map(move |(database, request)| Some((store, FullKey::new(database, likely_key(request)?))))
        }));
    }
}

fn key_of(entry: &[u8]) -> Option<FullKey<'_>> {
    match Entry::decode(entry) {
        Ok(Entry::Split { body, selection, .. }) => {
            Some(FullKey::new(selection.database, likely_key(split::first_request(body)?)?))
        }
        Ok(Entry::Write { request, selection, .. }) => Some(FullKey::new(selection.database, likely_key(request)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Keyspace;
    use crate::protocol::resp::request::write_array;
    use crate::topology::{Epoch, Level, LogTime, Selection, Slot};

    fn write(args: &[&[u8]]) -> Vec<u8> {
        let (mut request, mut entry) = (Vec::new(), Vec::new());
        write_array(&mut request, args.iter().copied());
        let (time, seed, resp3) = (LogTime(1), 0, false);
        Entry::Write {
            time,
            seed,
            selection: Selection::DEFAULT,
            resp3,
            identity: None,
            seen: u64::MAX,
            request: &request,
        }
        .encode(Level::FIRST, &mut entry);
        entry
    }

    #[test]
    fn only_complete_writes_have_a_key_to_prefetch() {
        let entry = write(&[b"SET", b"{tag}k", b"v"]);
        assert_eq!(key_of(&entry), Some(FullKey::first(b"{tag}k")));
        assert_eq!(key_of(&write(&[b"FLUSHALL"])), None);
        assert_eq!(key_of(&write(&[b"EVALSHA", b"head", b"1", b"k"])), Some(FullKey::first(b"k")));
        // Cut off somewhere, it may be the request of a shorter key, which is fetched in vain.
        (0..entry.len() - b"{tag}k\r\n$1\r\nv\r\n".len())
            .for_each(|end| assert_eq!(key_of(&entry[..end]), None, "{end}"));
    }

    #[test]
    fn prefetching_changes_nothing() {
        let mut keyspace = Keyspace::new(1);
        Slot::all().take(9_000).for_each(|slot| keyspace.own(slot, Epoch(1)));
        let value = [b'v'; 100];
        let keys: Vec<String> = (0..3_000).map(|n| format!("{{{}}}{n}", n % 40)).collect();
        let mut entries: Vec<Vec<u8>> = keys.iter().map(|key| write(&[b"SET", key.as_bytes(), &value])).collect();
        entries.extend([write(&[b"SADD", b"s", b"1"]), write(&[b"SET", b"i", b"7"]), write(&[b"SET", b"short", b"x"])]);
        let ahead = |keyspace: &Keyspace, entries: &[Vec<u8>]| keyspace.prefetch(entries.iter().map(Vec::as_slice));
        for some in entries.chunks(PREFETCHED_ENTRIES) {
            let before = keyspace.digest();
            ahead(&keyspace, some);
            assert_eq!(keyspace.digest(), before);
            for entry in some {
                let _ = keyspace.apply(&Entry::decode(entry).unwrap(), &mut Vec::new());
            }
        }
        ahead(&keyspace, &entries);
        assert!(keyspace.usage().keys > 1_000);
    }
}
