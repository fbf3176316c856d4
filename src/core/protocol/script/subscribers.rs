//! The subscriber counts in the [head](super::CallHead::subscribers) of a call.
//!
//! Each channel has `u64 XXH3 of its name | u32 subscribers | u32 sharded subscribers`, little endian, sorted by hash.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

const ENTRY_BYTES: usize = 16;

/// The counts of one call, while they are collected.
#[derive(Debug, Default)]
pub struct SubscriberCounts(BTreeMap<u64, [u32; 2]>);

impl SubscriberCounts {
    /// Returns whether the channel takes another entry.
    pub fn add(&mut self, channel: &[u8], plain: u32, sharded: u32) -> bool {
        let before = self.0.len();
        self.0.entry(xxh3_64(channel)).or_insert([plain, sharded]);
        self.0.len() > before
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() * ENTRY_BYTES);
        for (hash, [plain, sharded]) in &self.0 {
            bytes.extend_from_slice(&hash.to_le_bytes());
            bytes.extend_from_slice(&plain.to_le_bytes());
            bytes.extend_from_slice(&sharded.to_le_bytes());
        }
        bytes
    }
}

/// Whether a word is the name of `PUBLISH` or `SPUBLISH`.
pub fn is_publish(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"publish") || word.eq_ignore_ascii_case(b"spublish")
}

pub fn mentions_publish(source: &[u8]) -> bool {
    memchr::memchr2_iter(b'p', b'P', source).filter_map(|at| source.get(at..at + b"publish".len())).any(is_publish)
}

/// Looks up a channel in encoded counts.
pub fn subscriber_count(encoded: &[u8], is_sharded: bool, channel: &[u8]) -> Option<u32> {
    let (entries, _) = encoded.as_chunks::<ENTRY_BYTES>();
    let found = entries.binary_search_by_key(&xxh3_64(channel), |entry| u128::from_le_bytes(*entry) as u64);
    let shift = if is_sharded { 96 } else { 64 };
    found.ok().map(|at| (u128::from_le_bytes(entries[at]) >> shift) as u32)
}
