//! Short names for keys and tables, by which keys are evicted, stored on disk and fetched.

use super::Store;
use super::full_key::FullKey;
use super::record::HashPosition;
use crate::topology::{Database, Slot};

pub const ADDRESS_BYTES: usize = 7;

/// A compact, almost always unique reference to a key: `u16 slot | u8 database | u32 position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub(in crate::keyspace) slot: Slot,
    pub(in crate::keyspace) database: Database,
    pub(in crate::keyspace) position: HashPosition,
}

impl Address {
    /// Appends it, for example to the addresses of an [entry](crate::keyspace::Entry::Expire).
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.slot.number().to_le_bytes());
        out.push(self.database.byte());
        out.extend_from_slice(&self.position.0.to_le_bytes());
    }

    /// The address that `bytes` start with, and the rest.
    pub(in crate::keyspace) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&[low, high, database, position @ ..], rest) = bytes.split_first_chunk::<ADDRESS_BYTES>()?;
        let slot = Slot::new(u16::from_le_bytes([low, high]))?;
        let database = Database::from_byte(database)?;
        Some((Self { slot, database, position: HashPosition(u32::from_le_bytes(position)) }, rest))
    }

    /// Decodes consecutive addresses, yielding `None` for a malformed one.
    pub(in crate::keyspace) fn decode_all(bytes: &[u8]) -> impl Iterator<Item = Option<Self>> {
        bytes.chunks(ADDRESS_BYTES).map(|bytes| Some(Self::decode(bytes)?.0))
    }
}

/// Identifies a table on disk. A table that is flushed, emptied or moved away gets another ID when it is next stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TableId {
    pub slot: Slot,
    pub database: Database,
    /// The number of the checkpoint that first stored the table.
    pub generation: u64,
}

impl TableId {
    pub const fn address(self, position: HashPosition) -> Address {
        Address { slot: self.slot, database: self.database, position }
    }
}

impl Store {
    pub(in crate::keyspace) fn address_of(&self, key: FullKey<'_>) -> Address {
        Address { slot: key.slot(), database: key.database, position: self.position(key.bytes) }
    }
}
