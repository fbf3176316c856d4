//! A set of hashes that continues in a file when memory is full.
//!
//! The file is a series of hash tables, each four times as large as the one before. A hash goes into the first table whose bucket for it
//! has a free place. Nothing is ever moved or removed, so a search also ends at the first such bucket. The page cache does the caching.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use super::directory::new_path;
use super::{WorkError, WorkOptions};

/// A hash takes up to 27 bytes while its table grows, and an import has two sets and a workspace at once.
const MEMORY_BYTES_PER_HASH: u64 = 64;
const HASH_BYTES: usize = 8;
const BUCKET_BYTES: usize = 512;
const FIRST_BUCKETS: u64 = if cfg!(test) { 4 } else { 1 << 15 };
const GROWTH: u64 = 4;

pub struct SpillingSet {
    resident: HashSet<u64>,
    resident_max: u64,
    /// The file is unlinked as soon as it has been created, so even a crash leaves nothing behind.
    path: PathBuf,
    file: Option<File>,
}

impl SpillingSet {
    pub fn new(WorkOptions { parent, memory_bytes }: &WorkOptions) -> Self {
        let resident_max = memory_bytes / MEMORY_BYTES_PER_HASH;
        Self { resident: HashSet::new(), resident_max, path: new_path(parent), file: None }
    }

    pub fn is_empty(&self) -> bool {
        self.resident.is_empty() && self.file.is_none()
    }

    pub fn contains(&self, hash: u64) -> Result<bool, WorkError> {
        match &self.file {
            _ if self.resident.contains(&hash) => Ok(true),
            Some(file) => Ok(free_place(file, hash).map_err(|it| WorkError::io("read", &self.path, it))?.is_none()),
            None => Ok(false),
        }
    }

    /// Returns whether the hash is new. Hashes must be evenly distributed.
    pub fn insert(&mut self, hash: u64) -> Result<bool, WorkError> {
        // Zero marks a free place in the file.
        if (self.resident.len() as u64) < self.resident_max || hash == 0 {
            return Ok(self.resident.insert(hash));
        }
        if self.resident.contains(&hash) {
            return Ok(false);
        }
        self.insert_on_disk(hash).map_err(|error| WorkError::io("write", &self.path, error))
    }

    fn insert_on_disk(&mut self, hash: u64) -> io::Result<bool> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&self.path)?;
                fs::remove_file(&self.path)?;
                &*self.file.insert(file)
            }
        };
        let Some(offset) = free_place(file, hash)? else { return Ok(false) };
        file.write_all_at(&hash.to_le_bytes(), offset).map(|()| true)
    }
}

/// The offset at which a hash belongs, or `None` if the file has it.
fn free_place(file: &File, hash: u64) -> io::Result<Option<u64>> {
    let (mut first, mut buckets) = (0, FIRST_BUCKETS);
    loop {
        // A read is short only at the end of the file, beyond which all places are free.
        let (offset, mut bucket) = ((first + hash % buckets) * BUCKET_BYTES as u64, [0; BUCKET_BYTES]);
        file.read_at(&mut bucket, offset)?;
        for (at, place) in bucket.as_chunks::<HASH_BYTES>().0.iter().enumerate() {
            match u64::from_le_bytes(*place) {
                0 => return Ok(Some(offset + (at * HASH_BYTES) as u64)),
                other if other == hash => return Ok(None),
                _ => {}
            }
        }
        (first, buckets) = (first + buckets, buckets * GROWTH);
    }
}
