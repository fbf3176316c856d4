//! Disk monitoring: the free space on this node and on its peers, and whether the log's disk hangs. `engine::disk_space` has the rules
//! that follow from the space.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::peers::Peers;
use crate::node::engine::DiskSpace;
use crate::node::limits::disk_room::Room;
use crate::protocol::internal::frame::{Kind, put_message};
use crate::topology::NodeName;

/// Space reserved, in addition to a snapshot, for logging deletions and writes in flight.
const KEPT_BYTES: u64 = 32 << 20;
/// The disk counts as hung when a batch takes this many ticks to write, plus one for each MiB. A leader with a hung disk looks healthy to
/// its followers, but answers no write.
const HANGS_TICKS: u64 = 40;
/// After hanging for this many more ticks, it counts as stuck, and not merely as slow.
const STUCK_TICKS: u64 = 400;

#[derive(Debug, Default)]
pub struct Disks {
    space: DiskSpace,
    /// The peers that lack space.
    full_peers: BTreeMap<NodeName, Room>,
    /// The serial number of the batch that was being written at the last tick, and the tick at which it counts as hung.
    writing: Option<(u64, u64)>,
    /// For how many ticks that batch has counted as hung.
    hung_ticks: Option<u64>,
    missing_file: Option<PathBuf>,
}

impl Disks {
    /// Which writes this node's disk has space for.
    pub const fn room(&self) -> Room {
        self.space.room
    }

    /// The free space at the last check, if known.
    pub const fn free_bytes(&self) -> Option<u64> {
        self.space.free_bytes
    }

    /// The free space needed to accept all writes.
    pub const fn wanted_bytes(&self) -> u64 {
        self.space.wanted_bytes
    }

    /// Whether the batch that is being written should have been on disk long ago.
    pub const fn hangs(&self) -> bool {
        self.hung_ticks.is_some()
    }

    pub fn is_stuck(&self) -> bool {
        self.hung_ticks.is_some_and(|ticks| ticks >= STUCK_TICKS)
    }

    /// A file that the node needs, and that was deleted or replaced.
    pub fn missing_file(&self) -> Option<&Path> {
        self.missing_file.as_deref()
    }

    /// Records the result of a check of the node's files.
    pub fn set_missing_file(&mut self, file: Option<PathBuf>) {
        match (&self.missing_file, &file) {
            (None, Some(file)) => tracing::error!(
                file = %file.display(),
                "a data file was deleted or replaced, so this node accepts no writes; keep it running, because its memory may hold the last copy: see docs/alerts/files-gone.md"
            ),
            (Some(_), None) => tracing::info!("all data files are in place again"),
            _ => {}
        }
        self.space.lacks_files = file.is_some();
        self.missing_file = file;
    }

    pub(super) const fn space(&self) -> DiskSpace {
        self.space
    }

    pub(super) const fn full_peers(&self) -> &BTreeMap<NodeName, Room> {
        &self.full_peers
    }

    /// Records a check of the free space, with the size of the largest snapshot and the bytes accepted so far.
    pub(super) const fn measure(&mut self, free_bytes: u64, snapshot_bytes: u64, taken_before: u64) {
        let wanted_bytes = snapshot_bytes + KEPT_BYTES;
        self.space = DiskSpace { free_bytes: Some(free_bytes), wanted_bytes, taken_before, ..self.space };
    }

    /// Updates the verdict, given the bytes accepted so far. Returns whether it changed.
    pub(super) fn judge(&mut self, taken_bytes: u64) -> bool {
        let room = self.space.room_after(taken_bytes);
        if std::mem::replace(&mut self.space.room, room) == room {
            return false;
        }
        let (free_mib, wanted_mib) = (self.space.left_after(taken_bytes).unwrap_or(0) >> 20, self.wanted_bytes() >> 20);
        match room {
            _ if self.space.lacks_files => {}
            Room::Enough => tracing::info!(free_mib, "the disk has enough free space again: accepting all writes"),
            Room::Little => tracing::error!(free_mib, wanted_mib, "the disk is nearly full: free some space"),
            Room::Nothing => {
                tracing::error!(free_mib, "the disk is full, and its replicas fall behind: free some space")
            }
        }
        true
    }

    /// Follows the serial number and the size of the batch that is being written.
    pub(super) fn watch_log(&mut self, writing: Option<(u64, usize)>, ticks: u64) {
        self.writing = writing.map(|(serial, bytes)| {
            self.writing
                .filter(|(known, _)| *known == serial)
                .unwrap_or((serial, ticks + HANGS_TICKS + (bytes >> 20) as u64))
        });
        self.hung_ticks = self.writing.and_then(|(_, hangs_at)| ticks.checked_sub(hangs_at));
    }

    /// Handles another node's disk space report. Returns whether it changed.
    pub(super) fn receive(&mut self, payload: &[u8], peers: &Peers) -> bool {
        let Some((&byte, name)) = payload.split_first() else { return false };
        let (Some(room), Ok(name)) = (Room::from_byte(byte), std::str::from_utf8(name)) else { return false };
        let node = NodeName::new(name);
        match room {
            Room::Enough => self.full_peers.remove(&node).is_some(),
            _ => peers.contains(&node) && self.full_peers.insert(node, room) != Some(room),
        }
    }

    /// Sends the verdict for this node, which is called `own`, to its peers.
    pub(super) fn send(&self, own: &NodeName, peers: &Peers) {
        for (_, link) in peers.links() {
            link.send(|out| {
                put_message(out, Kind::Room, |out| {
                    out.push(self.room() as u8);
                    out.extend_from_slice(own.as_str().as_bytes());
                });
            });
        }
    }
}
