//! The databases of a slot in which nothing expires, because an import is filling them (`keyspace/commands/keys/hold.rs`).

use super::slot_data::SlotData;
use crate::topology::Database;

/// The holds in one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotHolds {
    /// A bit for each database.
    pub databases: u32,
    /// The import that holds the database anchored at this slot. Zero means no import, or one without an ID.
    pub holder: u32,
}

impl SlotHolds {
    /// The databases that are held in any of these slots.
    pub fn in_any_of<'a>(slots: impl Iterator<Item = &'a SlotData>) -> Self {
        Self { databases: slots.fold(0, |all, data| all | data.holds.databases), holder: 0 }
    }

    pub const fn any(self) -> bool {
        self.databases != 0
    }

    pub const fn has(self, database: Database) -> bool {
        self.databases as u64 >> database.byte() & 1 == 1
    }

    pub const fn to_le_bytes(self) -> [u8; 8] {
        (self.databases as u64 | (self.holder as u64) << 32).to_le_bytes()
    }

    pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
        let both = u64::from_le_bytes(bytes);
        Self { databases: both as u32, holder: (both >> 32) as u32 }
    }
}
