//! The keys that an eviction entry removes.

use crate::keyspace::store::address::{ADDRESS_BYTES, Address};

pub const VICTIM_BYTES: usize = ADDRESS_BYTES + 8;

/// A key chosen for eviction: its address, then `u64 version`. Versions are unique within a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Victim {
    pub(in crate::keyspace) address: Address,
    pub(in crate::keyspace) version: u64,
}

impl Victim {
    pub const fn address(&self) -> Address {
        self.address
    }

    /// Appends it to the victims of an [entry](super::Entry::Evict).
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.address.encode(out);
        out.extend_from_slice(&self.version.to_le_bytes());
    }

    /// Decodes an entry's victims, yielding `None` for a malformed one.
    pub(in crate::keyspace) fn decode_all(bytes: &[u8]) -> impl Iterator<Item = Option<Self>> {
        bytes.chunks(VICTIM_BYTES).map(|bytes| {
            let (address, version) = Address::decode(bytes)?;
            Some(Self { address, version: u64::from_le_bytes(version.try_into().ok()?) })
        })
    }
}
