//! Disk space monitoring, and which writes the free space allows.
//!
//! A full disk would stop its node, and since disks are usually the same size, all nodes at once. So leaders start rejecting writes that
//! add data while there is still space for the largest shard's next snapshot, which lets the log be truncated, and for logging deletions.
//! They do so before proposing, because apply must not depend on disks (pure apply, R6). Deletions continue. Below [`LEAST_BYTES`],
//! followers drop incoming entries as if they had been lost, and leaders accept no writes.
//!
//! A shard's space is what a majority of its voters has. Nodes send theirs (`Kind::Room`) on each change and periodically. If only one disk
//! is full, only its replicas fall behind, and voters with more space take over its leaderships.

use std::collections::BTreeMap;

use super::Engine;
use crate::node::replica::Replica;
use crate::protocol::internal::frame::{Kind, RefusalReason, RequestHead, put_message};
use crate::protocol::internal::request_kind::RequestKind;
use crate::topology::{Level, NodeName, ReplicaId, ShardId};

/// Ticks between two checks of the free space.
pub const LOOK_TICKS: u64 = 4;
/// Ticks between two reports to peers.
const TELL_TICKS: u64 = 40;
/// Ticks between two snapshots that are written to reclaim space.
const SNAPSHOT_TICKS: u64 = 40;
/// With less free space than this, only the node's own records are written.
pub const LEAST_BYTES: u64 = 8 << 20;
/// Space reserved, in addition to a snapshot, for logging deletions and writes in flight.
const KEPT_BYTES: u64 = 32 << 20;
/// Hysteresis: this much extra space must be free before all writes are accepted again.
const AGAIN_BYTES: u64 = 8 << 20;
/// The hysteresis for accepting deletions again. Discarding a received snapshot that did not fit may free only a little.
const LITTLE_AGAIN_BYTES: u64 = 1 << 20;
/// A snapshot is written to reclaim space only if it frees this much.
const WORTH_BYTES: u64 = 4 << 20;

/// Which writes a disk has space for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Room {
    /// Only the node's own records.
    Nothing = 0,
    /// Only writes that add no data, such as deletions.
    Little = 1,
    /// All writes.
    #[default]
    Enough = 2,
}

impl Room {
    fn of(free: u64, wanted: u64, before: Self) -> Self {
        let more = |than: Self, bytes| if before < than { bytes } else { 0 };
        if free < LEAST_BYTES + more(Self::Little, LITTLE_AGAIN_BYTES) {
            Self::Nothing
        } else if free < wanted + more(Self::Enough, AGAIN_BYTES) {
            Self::Little
        } else {
            Self::Enough
        }
    }

    const fn from_byte(byte: u8) -> Option<Self> {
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
    /// The space on the disks that a commit needs.
    pub room: Room,
    /// Whether another voter has more space and should lead.
    pub is_elsewhere: bool,
}

/// The free space of this node's disk and its peers' disks.
#[derive(Debug, Default)]
pub struct Disks {
    /// The free space at the last check. `None` if the disk is not monitored.
    free_bytes: Option<u64>,
    looked_tick: u64,
    /// Bytes accepted for writing since then.
    taken_bytes: u64,
    /// Below this much free space, the state is `Room::Little`.
    wanted_bytes: u64,
    room: Room,
    told: BTreeMap<NodeName, Room>,
}

impl Disks {
    /// Which writes this node's disk has space for.
    pub const fn room(&self) -> Room {
        self.room
    }

    /// The free space at the last check, if known.
    pub const fn free_bytes(&self) -> Option<u64> {
        self.free_bytes
    }

    /// The free space needed to accept all writes.
    pub const fn wanted_bytes(&self) -> u64 {
        self.wanted_bytes
    }

    /// Whether another node's disk has more space than this one's.
    pub(super) fn has_more_room(&self, node: &NodeName) -> bool {
        self.told.get(node).is_none_or(|room| *room > self.room)
    }

    fn judge(&mut self) -> bool {
        let Some(free) = self.free_bytes else { return false };
        let left = free.saturating_sub(self.taken_bytes);
        let room = Room::of(left, self.wanted_bytes, self.room);
        let changes = room != self.room;
        if changes {
            let mib = |bytes| bytes >> 20;
            let (free_mib, wanted_mib) = (mib(left), mib(self.wanted_bytes));
            match room {
                Room::Enough => tracing::info!(free_mib, "the disk has enough free space again: accepting all writes"),
                Room::Little => tracing::error!(free_mib, wanted_mib, "the disk is nearly full: free some space"),
                Room::Nothing => {
                    tracing::error!(free_mib, "the disk is full, and its replicas fall behind: free some space")
                }
            }
        }
        self.room = room;
        changes
    }
}

impl Engine {
    pub const fn disks(&self) -> &Disks {
        &self.disks
    }

    /// Records the free space on the node's disk. Call it every [`LOOK_TICKS`].
    pub fn disk_has(&mut self, free_bytes: u64) {
        let largest = self.replicas.values().map(|replica| state_bytes(replica)).max().unwrap_or_default();
        (self.disks.free_bytes, self.disks.taken_bytes) = (Some(free_bytes), 0);
        self.disks.wanted_bytes = largest + KEPT_BYTES;
        let changes = self.disks.judge();
        // A sleeping node checks less often.
        let (before, ticks) = (std::mem::replace(&mut self.disks.looked_tick, self.ticks), self.ticks);
        let is_due = |every: u64| ticks / every != before / every;
        if changes || is_due(TELL_TICKS) {
            self.tell_room();
        }
        self.judge_room();
        if self.disks.room < Room::Enough && is_due(SNAPSHOT_TICKS) {
            self.make_room();
        }
    }

    /// Accounts for bytes that are about to be written.
    pub(super) fn take_room(&mut self, bytes: usize) {
        self.disks.taken_bytes += bytes as u64;
        // Between two checks it is unknown how much of this goes into existing files.
        if self.disks.free_bytes.is_some_and(|free| free < self.disks.wanted_bytes + self.disks.taken_bytes)
            && self.disks.judge()
        {
            self.tell_room();
            self.judge_room();
        }
    }

    /// Whether a shard's entries must be dropped for lack of space. The catalog is exempt: its entries are few, and may be what frees
    /// space.
    pub(super) fn has_no_room_for(&self, shard: ShardId) -> bool {
        self.disks.room == Room::Nothing && shard != ShardId::CATALOG
    }

    /// Whether the shard's leader on this node would refuse a write for lack of disk space.
    pub fn is_full_for(&mut self, head: &RequestHead, body: &[u8]) -> bool {
        let RequestKind::Write(kind) = &head.kind else { return false };
        let replica = self.replicas.get(&head.shard).filter(|replica| replica.room().room < Room::Enough);
        let reason = replica.and_then(|replica| replica.lacks_room_for(kind, body, &mut self.buffers.spans));
        reason == Some(RefusalReason::DiskFull)
    }

    /// Handles another node's disk space report.
    pub fn peer_room(&mut self, payload: &[u8]) {
        let Some((&byte, name)) = payload.split_first() else { return };
        let (Some(room), Ok(name)) = (Room::from_byte(byte), std::str::from_utf8(name)) else { return };
        let node = NodeName::new(name);
        if self.peers.contains_key(&node) && self.disks.told.insert(node, room) != Some(room) {
            self.judge_room();
        }
    }

    fn tell_room(&mut self) {
        let (room, node) = (self.disks.room, &self.node);
        for outbox in self.peers.values_mut().filter(|peer| peer.connected && peer.level > Level::FIRST) {
            put_message(&mut outbox.frames, Kind::Room, |out| {
                out.push(room as u8);
                out.extend_from_slice(node.as_str().as_bytes());
            });
        }
    }

    /// Recomputes which writes each shard has space for.
    fn judge_room(&mut self) {
        let (own, told) = (self.disks.room, &self.disks.told);
        if own == Room::Enough && told.values().all(|room| *room == Room::Enough) {
            return self.replicas.values_mut().for_each(|replica| replica.set_room(ShardRoom::default()));
        }
        let (node, homes, peers) = (&self.node, &self.homes, &self.peers);
        // A disconnected node cannot acknowledge writes, however much space it has.
        let of = |id: ReplicaId| match homes.get(&id) {
            Some(home) if home == node => own,
            Some(home) if peers.get(home).is_some_and(|peer| peer.connected) => {
                told.get(home).copied().unwrap_or_default()
            }
            _ => Room::Nothing,
        };
        for replica in self.replicas.values_mut().filter(|replica| replica.shard() != ShardId::CATALOG) {
            let of_majority = |voters: &[ReplicaId]| {
                let mut rooms: Vec<Room> = voters.iter().copied().map(of).collect();
                rooms.sort_unstable();
                // The highest value that a majority has or exceeds.
                rooms.len().checked_sub(rooms.len() / 2 + 1).map_or(Room::Enough, |at| rooms[at])
            };
            // While members change a write needs a majority of both sets.
            let members = replica.group().members();
            let majority = of_majority(&members.voters).min(of_majority(&members.voters_outgoing));
            // A leader yields to a caught-up voter with more space, or waits for one if a majority has more. A follower lets such voters
            // campaign.
            let has_more = |id| of(id) > own;
            let leads = replica.group().leads_surely();
            let is_elsewhere = if leads {
                majority > own || replica.successors().any(has_more)
            } else {
                replica.group().members().all_voters().any(has_more)
            };
            replica.set_room(ShardRoom { room: own.min(majority), is_elsewhere: own < Room::Enough && is_elsewhere });
        }
    }

    /// Writes the snapshot that reclaims the most space.
    fn make_room(&mut self) {
        let gain = |replica: &Replica| replica.snapshots().disk_bytes() - state_bytes(replica);
        let gains = self.replicas.values().map(|replica| (gain(replica), replica.shard()));
        if let Some((_, shard)) = gains.filter(|(gain, _)| *gain >= WORTH_BYTES).max() {
            self.snapshot(shard);
        }
    }
}

/// An upper bound on the size of a replica's next snapshot.
fn state_bytes(replica: &Replica) -> u64 {
    replica.snapshots().disk_bytes().min(replica.machine().bytes())
}
