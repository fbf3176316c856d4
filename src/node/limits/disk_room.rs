//! Which writes a disk, or a shard's majority of disks, has space for. `engine/disk_space.rs` has the reasons for these levels.

/// With less free space than this, only the node's own records and the entries that reads need are written.
pub const LEAST_BYTES: u64 = 8 << 20;
/// Hysteresis: this much extra space must be free before all writes are accepted again.
const AGAIN_BYTES: u64 = 8 << 20;
/// The hysteresis for accepting deletions again. Discarding a received snapshot that did not fit may free only a little.
const LITTLE_AGAIN_BYTES: u64 = 1 << 20;

/// Which writes a disk has space for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Room {
    /// No writes.
    Nothing = 0,
    /// Only writes that add no data, such as deletions.
    Little = 1,
    /// All writes.
    #[default]
    Enough = 2,
}

impl Room {
    pub fn of(free: u64, wanted: u64, before: Self) -> Self {
        let more = |than: Self, bytes| if before < than { bytes } else { 0 };
        if free < LEAST_BYTES + more(Self::Little, LITTLE_AGAIN_BYTES) {
            Self::Nothing
        } else if free < wanted + more(Self::Enough, AGAIN_BYTES) {
            Self::Little
        } else {
            Self::Enough
        }
    }

    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Nothing),
            1 => Some(Self::Little),
            2 => Some(Self::Enough),
            _ => None,
        }
    }
}

/// Which writes a shard's leader may accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardRoom {
    /// The space on the disks that a commit needs: this node's, and those of a majority.
    pub room: Room,
    /// The space that a majority of the voters has. Only a lack of this fails a write.
    pub of_majority: Room,
    /// Whether another voter has more space and should lead.
    pub is_elsewhere: bool,
    /// Whether this replica votes, and nothing can commit without a voter whose disk is full.
    pub needs_full_voters: bool,
}
