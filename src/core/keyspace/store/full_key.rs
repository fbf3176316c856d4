//! A key qualified by its database, and its encoding.
//!
//! In snapshots, migration pieces and their cursors, a key is `u24 length | u8 database | bytes`, little endian. No stored key comes near
//! 16 MiB, so a key of the first database also reads as `u32 length | bytes`, the format of the first release.

use crate::topology::{Database, Slot};

/// Identifies a key within a cluster. Sorts by database first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FullKey<'a> {
    pub database: Database,
    pub bytes: &'a [u8],
}

/// An owned `FullKey`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnedKey {
    database: Database,
    bytes: Box<[u8]>,
}

impl<'a> FullKey<'a> {
    #[inline]
    pub const fn new(database: Database, bytes: &'a [u8]) -> Self {
        Self { database, bytes }
    }

    /// These bytes in the first database.
    #[cfg(test)]
    pub const fn first(bytes: &'a [u8]) -> Self {
        Self::new(Database::FIRST, bytes)
    }

    #[inline]
    pub fn slot(self) -> Slot {
        self.database.slot(self.bytes)
    }

    /// Appends the encoded key.
    pub fn put(self, out: &mut Vec<u8>) {
        let [low, middle, high, _] = (self.bytes.len() as u32).to_le_bytes();
        out.extend_from_slice(&[low, middle, high, self.database.byte()]);
        out.extend_from_slice(self.bytes);
    }

    /// Decodes a key from the front of `rest`, and advances `rest`.
    pub fn take(rest: &mut &'a [u8]) -> Result<Self, &'static str> {
        const CUT: &str = "a truncated key";
        let (&[low, middle, high, database], after) = rest.split_first_chunk().ok_or(CUT)?;
        let (bytes, after) = after.split_at_checked(u32::from_le_bytes([low, middle, high, 0]) as usize).ok_or(CUT)?;
        *rest = after;
        Ok(Self { database: database.try_into()?, bytes })
    }
}

impl OwnedKey {
    pub fn as_key(&self) -> FullKey<'_> {
        FullKey::new(self.database, &self.bytes)
    }
}

impl From<FullKey<'_>> for OwnedKey {
    fn from(key: FullKey<'_>) -> Self {
        Self { database: key.database, bytes: key.bytes.into() }
    }
}
