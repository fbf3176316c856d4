//! Reads from a fixed set of files.
//!
//! The library's own reads take a lock that commits and compactions hold over their syncs, and its snapshots keep every file that is written
//! after them. A view therefore holds the tables and blob files of one version, and reads them through the library's hidden API. A file
//! that compaction has replaced is deleted when its last holder drops it.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes};
use lsm_tree::file::{BLOBS_FOLDER, TABLES_FOLDER};
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{AbstractTree, AnyTree, BlobFile, InternalValue, Slice, Table, TreeId, ValueType};
use xxhash_rust::xxh3::xxh3_128;

use super::blooms::BloomFilter;
use super::{Directory, cached, failed};
use crate::protocol::wire::take_varint;
use crate::storage::disk::read_cached;
use crate::storage::error::StorageError;
use crate::storage::store::{Bounds, Entries, KeyFilter, NotCached, Usage, View};

/// A blob begins with four magic bytes, the XXH3 of its key and value (16 bytes), and fields that no checksum covers and reads do not need.
const BLOB_HEADER_BYTES: usize = 38;
const BLOB_CHECKSUM_AT: usize = 4;
/// A larger blob takes too long to copy and check for a caller that must not block.
const CACHED_BLOB_BYTES_MAX: u64 = 32 << 10;
/// A table lists the blob files that it points into: a count, and an entry for each.
const LINK_COUNT_BYTES: usize = 4;
const LINK_BYTES: usize = 32;

pub struct LsmView {
    tree: TreeId,
    version: u64,
    /// The newest first. The tables of a run are sorted, and do not overlap.
    runs: Vec<Vec<Table>>,
    /// By table.
    filters: HashMap<u64, OnceLock<Arc<BloomFilter>>>,
    blobs: HashMap<u64, BlobFile>,
    bytes: u64,
    /// Last, so that the directory stays claimed until the files above have been deleted.
    directory: Arc<Directory>,
}

impl LsmView {
    pub(super) fn of(tree: &AnyTree, directory: &Arc<Directory>) -> Self {
        let version = tree.current_version();
        Self {
            tree: tree.id(),
            version: version.id(),
            runs: version.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec()).collect(),
            filters: version.iter_tables().map(|table| (table.id(), OnceLock::new())).collect(),
            blobs: version.blob_files.iter().map(|file| (file.id(), file.clone())).collect(),
            bytes: version.iter_levels().map(|level| level.size()).sum::<u64>() + version.blob_files.on_disk_size(),
            directory: directory.clone(),
        }
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    /// The folder and ID of each file.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let tables = self.tables().map(|table| (TABLES_FOLDER, table.id()));
        tables.chain(self.blobs.keys().map(|&id| (BLOBS_FOLDER, id)))
    }

    /// Takes the filters that it lacks from an earlier view, or else from disk.
    pub fn load_filters(&self, earlier: Option<&Self>) {
        for table in self.tables().filter(|table| self.filters[&table.id()].get().is_none()) {
            let known = earlier.and_then(|earlier| earlier.filters.get(&table.id())?.get().cloned());
            if let Some(filter) = known.or_else(|| self.directory.stores.blooms.load(table)) {
                self.filters[&table.id()].get_or_init(|| filter);
            }
        }
    }

    /// Checks the tables' lists of blob files. They have no checksum, and a compaction panics if one is wrong.
    pub fn check_links(&self) -> Result<(), StorageError> {
        for table in self.tables() {
            let Some(region) = table.regions.linked_blob_files else { continue };
            let links = table.list_blob_file_references().map_err(failed("read the file", &table.path))?;
            let known = links.iter().flatten().filter(|link| self.blobs.contains_key(&link.blob_file_id)).count();
            if LINK_COUNT_BYTES + known * LINK_BYTES != region.size() as usize {
                return Err(StorageError::damaged(&table.path, *region.offset(), "the list of blob files is wrong"));
            }
        }
        Ok(())
    }

    fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flatten()
    }

    /// The tables that may have this key, the newest first.
    fn candidates(&self, key: &[u8]) -> impl Iterator<Item = &Table> {
        let hash = Bloom::get_hash(key);
        self.runs.iter().filter_map(move |run| {
            let table = run.get(run.partition_point(|table| &table.metadata.key_range.max()[..] < key))?;
            let is_excluded = || self.filters[&table.id()].get().is_some_and(|filter| filter.excludes(hash));
            (table.metadata.key_range.contains_key(key) && !is_excluded()).then_some(table)
        })
    }

    fn entry(&self, key: &[u8]) -> Result<Option<InternalValue>, StorageError> {
        let find = |table: &Table| {
            // `Table::get` would read the filter again.
            let key = Slice::from(key);
            Some(table.range(key.clone()..=key).next()?.map_err(failed("read the file", &table.path)))
        };
        Ok(self.candidates(key).find_map(find).transpose()?.filter(|entry| !entry.is_tombstone()))
    }

    /// The blob file that has a key's value, if it is in one and its table can be read.
    pub fn blob_file_of(&self, key: &[u8]) -> Option<u64> {
        let entry = self.entry(key).ok()??;
        (entry.key.value_type == ValueType::Indirection).then(|| varints(&entry.value)[1])
    }

    /// The blob files of which the tables leave at least this share unused.
    pub fn stale_blob_files(&self, garbage_share: f64) -> lsm_tree::Result<HashSet<u64>> {
        let mut linked = HashMap::<u64, (u64, u64)>::new();
        for table in self.tables() {
            for link in table.list_blob_file_references()?.into_iter().flatten() {
                let (blobs, bytes) = linked.entry(link.blob_file_id).or_default();
                *blobs = blobs.saturating_add(link.len as u64);
                *bytes = bytes.saturating_add(link.on_disk_bytes);
            }
        }
        let mut stale = HashSet::new();
        for (id, (blobs, bytes)) in linked {
            if let Some(file) = self.blobs.get(&id).filter(|file| blobs < file.len())
                && bytes as f64 <= (1.0 - garbage_share) * file.path().metadata()?.len() as f64
            {
                stale.insert(id);
            }
        }
        Ok(stale)
    }

    fn value(&self, entry: InternalValue) -> Result<Bytes, StorageError> {
        if entry.key.value_type != ValueType::Indirection {
            return Ok(Bytes::from_owner(entry.value));
        }
        let key = &entry.key.user_key[..];
        let [offset, id, len] = varints(&entry.value);
        let missing = || StorageError::damaged(&self.directory.path, 0, format!("the manifest lacks blob file {id}"));
        let path = self.blobs.get(&id).ok_or_else(missing)?.path();
        let read = || -> lsm_tree::Result<Slice> {
            let file = self.open_blob_file(id)?;
            Ok(lsm_tree::file::read_exact(&file, offset, BLOB_HEADER_BYTES + key.len() + len as usize)?)
        };
        // Blobs bypass the cache, from which they would push the indexes.
        let blob = Bytes::from_owner(read().map_err(failed("read the file", path))?);
        value_in_blob(&blob, key)
            .ok_or_else(|| StorageError::damaged(path, offset, "a blob has the wrong checksum or key"))
    }

    fn cached_value(&self, entry: InternalValue) -> Result<Bytes, NotCached> {
        if entry.key.value_type != ValueType::Indirection {
            return Ok(Bytes::from_owner(entry.value));
        }
        let key = &entry.key.user_key[..];
        let [offset, id, len] = varints(&entry.value);
        if len > CACHED_BLOB_BYTES_MAX {
            return Err(NotCached);
        }
        let file = self.directory.stores.descriptors.access_for_blob_file(&(self.tree, id).into()).ok_or(NotCached)?;
        let blob = read_cached(&file, offset, BLOB_HEADER_BYTES + key.len() + len as usize).ok_or(NotCached)?;
        value_in_blob(&blob.into(), key).ok_or(NotCached)
    }

    #[allow(clippy::disallowed_methods, reason = "the library's files are outside of the simulation")]
    fn open_blob_file(&self, id: u64) -> std::io::Result<Arc<File>> {
        let (descriptors, global_id) = (&self.directory.stores.descriptors, (self.tree, id).into());
        if let Some(file) = descriptors.access_for_blob_file(&global_id) {
            return Ok(file);
        }
        let file = Arc::new(File::open(self.blobs[&id].path())?);
        descriptors.insert_for_blob_file(global_id, file.clone());
        Ok(file)
    }
}

impl View for LsmView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.entry(key)?.map(|entry| self.value(entry)).transpose()
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, NotCached> {
        let find = |table| cached::find(&self.directory.stores, self.tree, table, key).transpose();
        let entry = self.candidates(key).find_map(find).transpose()?;
        entry.filter(|entry| !entry.is_tombstone()).map(|entry| self.cached_value(entry)).transpose()
    }

    fn range<'a>(&'a self, bounds: Bounds<'a>, wanted: &'a KeyFilter) -> Entries<'a> {
        let runs = self.runs.iter().map(|run| {
            let tables = run.iter().filter(move |table| table.metadata.key_range.overlaps_with_bounds(&bounds));
            tables.flat_map(move |table| table.range((bounds.0.map(Slice::from), bounds.1.map(Slice::from))))
        });
        let entries = MvccStream::new(Merger::new(runs.collect()))
            .filter(|entry| entry.as_ref().map_or(true, |entry| !entry.is_tombstone() && wanted(&entry.key.user_key)))
            .map(|entry| {
                let entry = entry.map_err(failed("read a table of the store", &self.directory.path))?;
                Ok((Bytes::from_owner(entry.key.user_key.clone()), self.value(entry)?))
            });
        // After an error, the merge would continue without the failed run, and yield the values that this run replaces.
        Box::new(
            entries
                .scan(false, |has_failed, entry| (!std::mem::replace(has_failed, entry.is_err())).then_some(entry))
                .fuse(),
        )
    }

    fn is_surely_absent(&self, key: &[u8]) -> bool {
        self.candidates(key).next().is_none()
    }

    fn usage(&self) -> Usage {
        let filter_bytes = self.tables().filter_map(|table| table.regions.filter).map(|at| u64::from(at.size())).sum();
        let cache_bytes = self.directory.stores.options.cache_bytes;
        Usage { bytes: self.bytes, runs: self.runs.len(), filter_bytes, cache_bytes }
    }
}

impl Drop for LsmView {
    /// The library leaves a closed tree's files open in the shared cache, so removing its directory would not free their space.
    fn drop(&mut self) {
        if self.directory.is_closed.load(Relaxed) {
            self.files().for_each(|file| self.directory.stores.close(self.tree, file));
        }
    }
}

/// Returns `None` if the blob has the wrong checksum or key.
fn value_in_blob(blob: &Bytes, key: &[u8]) -> Option<Bytes> {
    let checksum = (&blob[BLOB_CHECKSUM_AT..]).get_u128_le();
    let content = &blob[BLOB_HEADER_BYTES..];
    (xxh3_128(content) == checksum && content.starts_with(key)).then(|| blob.slice(BLOB_HEADER_BYTES + key.len()..))
}

/// Decodes a pointer to a blob, whose fields the library keeps private: offset, file and length, in LEB128.
fn varints(mut bytes: &[u8]) -> [u64; 3] {
    [(); 3].map(|()| take_varint(&mut bytes).unwrap_or(0))
}
