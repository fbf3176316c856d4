//! Hash slots: the unit of routing, ownership and migration.
//!
//! `crc32(hashtag(key)) % 16384`, CRC-32/ISO-HDLC. Hash tags follow Redis Cluster's rule: the bytes between the first
//! `{` and the first `}` after it, unless there are none.

use std::fmt;

use serde::{Deserialize, Serialize};

pub const SLOT_COUNT: usize = 16384;

/// The bit offset of the slot in a `SCAN` cursor. Cursors stay below 2^53, because some clients parse them as floating point numbers.
pub const CURSOR_SLOT_SHIFT: u32 = 32;

/// One of the [`SLOT_COUNT`] slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Slot(u16);

impl Slot {
    /// The slot with this number, if there is one.
    pub const fn new(number: u16) -> Option<Self> {
        if (number as usize) < SLOT_COUNT { Some(Self(number)) } else { None }
    }

    pub fn of_key(key: &[u8]) -> Self {
        // Creating a hasher runs CPU feature detection, which takes as long as hashing a key.
        static EMPTY: std::sync::LazyLock<crc32fast::Hasher> = std::sync::LazyLock::new(crc32fast::Hasher::new);
        let mut sum = EMPTY.clone();
        sum.update(hash_tag(key));
        Self((sum.finalize() % SLOT_COUNT as u32) as u16)
    }

    /// The slot's number, 0 to 16383.
    pub const fn number(self) -> u16 {
        self.0
    }

    /// The slot's number as an index into a table of [`SLOT_COUNT`] entries.
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The `SCAN` cursor for the slot's first key. The lower bits hold a position within the slot.
    pub const fn cursor(self) -> u64 {
        (self.0 as u64) << CURSOR_SLOT_SHIFT
    }

    /// The slot at which a `SCAN` resumes from this cursor, if it is valid.
    pub const fn of_cursor(cursor: u64) -> Option<Self> {
        let number = cursor >> CURSOR_SLOT_SHIFT;
        if number < SLOT_COUNT as u64 { Some(Self(number as u16)) } else { None }
    }

    pub fn all() -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator {
        (0..SLOT_COUNT as u16).map(Self)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The slot of a key in a Redis Cluster: CRC-16/XMODEM of its hash tag.
pub fn redis_cluster_slot(key: &[u8]) -> u16 {
    const CRC16: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
    CRC16.checksum(hash_tag(key)) % SLOT_COUNT as u16
}

/// The part of a key that decides its slot.
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if let (Some(first), Some(last), ..=16) = (key.first_chunk(), key.last_chunk(), key.len())
        && !may_open(*first)
        && !may_open(*last)
    {
        return key;
    }
    // `memchr` takes longer to start than to search so few bytes.
    if key.len() < 8 && key.iter().all(|byte| *byte != b'{') {
        return key;
    }
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    match memchr::memchr(b'}', &key[open + 1..]) {
        None | Some(0) => key,
        Some(length) => &key[open + 1..open + 1 + length],
    }
}

/// Tests all eight bytes at once for a `{`. It has no false negatives and few false positives
/// (<https://graphics.stanford.edu/~seander/bithacks.html#ZeroInWord>).
const fn may_open(bytes: [u8; 8]) -> bool {
    const LOW: u64 = u64::from_ne_bytes([1; 8]);
    let zero_where_open = u64::from_ne_bytes(bytes) ^ (LOW * b'{' as u64);
    zero_where_open.wrapping_sub(LOW) & !zero_where_open & (LOW << 7) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        let keys = ["", "123456789", "foo", "{foo}.bar", "somekey", "foo{hash_tag}"];
        assert_eq!(keys.map(|key| redis_cluster_slot(key.as_bytes())), [0, 0x31c3, 12182, 12182, 11058, 2515]);
    }

    #[test]
    fn hash_tags_follow_redis_cluster() {
        for (key, tag) in [
            ("plain", "plain"),
            ("{user1000}.following", "user1000"),
            ("foo{}{bar}", "foo{}{bar}"),
            ("foo{{bar}}zap", "{bar"),
            ("foo{bar}{zap}", "bar"),
            ("open{only", "open{only"),
            ("}{a}", "a"),
            ("", ""),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), tag.as_bytes(), "{key}");
        }
    }

    #[test]
    fn a_tag_is_found_wherever_it_is_in_a_key_of_any_length() {
        for length in 3..40 {
            for open in 0..length - 2 {
                let mut key = vec![b'|'; length];
                (key[open], key[open + 1], key[open + 2]) = (b'{', b'z', b'}');
                assert_eq!(hash_tag(&key), b"z", "{open} of {length}");
            }
            assert_eq!(hash_tag(&vec![b'z'; length]).len(), length);
        }
    }

    #[test]
    fn slots_are_crc32_iso_hdlc() {
        // The check value of CRC-32/ISO-HDLC is 0xcbf43926.
        assert_eq!(Slot::of_key(b"123456789").number(), (0xcbf4_3926_u32 % 16384) as u16);
        assert_eq!(Slot::of_key(b"{123456789}x"), Slot::of_key(b"123456789"));
        assert_eq!(Slot::new(16384), None);
    }
}
