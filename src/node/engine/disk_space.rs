//! How much room the node's disk has, and what that allows.
//!
//! A disk that runs full would end its node, and disks are equal as a rule: all nodes at once. So while there is still enough for the next
//! state of the largest shard, which lets go of the log behind it, and for the log of what makes room, leaders turn away what adds (before the
//! log: apply knows nothing of disks: pure apply, R6). Deletions go on. With less than [`LEAST_BYTES`] followers take no entries, as if they had been
//! lost, and leaders no writes.
//!
//! What counts for a shard is what a majority of its voters has. Nodes tell each other (`Kind::Room`) when it changes and once in a while. One full
//! disk among others with room falls behind alone; where its node leads, a voter with room takes over.

use std::collections::BTreeMap;

use super::Engine;
use crate::node::replica::Replica;
use crate::protocol::internal::frame::{Kind, RefusalReason, RequestHead, put_message};
use crate::protocol::internal::request_kind::RequestKind;
use crate::topology::{Level, NodeName, ReplicaId, ShardId};

/// Ticks between two looks at the disk.
pub const LOOK_TICKS: u64 = 4;
/// Ticks between two tellings.
const TELL_TICKS: u64 = 40;
/// Ticks between two states that are written to make room.
const SNAPSHOT_TICKS: u64 = 40;
/// With less than this nothing is written but what the node itself needs.
pub const LEAST_BYTES: u64 = 8 << 20;
/// What is kept, beside a state, for the log of deletions and of what was under way.
const KEPT_BYTES: u64 = 32 << 20;
/// So much more must be free before there is room for all writes again: one that is refused now and taken then helps nobody.
const AGAIN_BYTES: u64 = 8 << 20;
/// The same for what makes room: a state that came and found no place may have left little more than was there before.
const LITTLE_AGAIN_BYTES: u64 = 1 << 20;
/// A state is written to make room if so much goes.
const WORTH_BYTES: u64 = 4 << 20;

/// What a disk has room for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Room {
    /// For nothing but the node's own records.
    Nothing = 0,
    /// For what makes room.
    Little = 1,
    /// For everything.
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

/// What a shard's leader may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardRoom {
    /// What there is room for on the disks that a write needs.
    pub room: Room,
    /// Whether another voter has more, and is to lead.
    pub is_elsewhere: bool,
}

/// The disks, as this node knows them.
#[derive(Debug, Default)]
pub struct Disks {
    /// What was free at the last look; nothing where nobody looks.
    free_bytes: Option<u64>,
    looked_tick: u64,
    /// What has been taken in since.
    taken_bytes: u64,
    /// With less there is little room.
    wanted_bytes: u64,
    room: Room,
    told: BTreeMap<NodeName, Room>,
}

impl Disks {
    /// What the node's own disk has room for.
    pub const fn room(&self) -> Room {
        self.room
    }

    /// What is free there, as far as is known.
    pub const fn free_bytes(&self) -> Option<u64> {
        self.free_bytes
    }

    /// What must be free for all writes to go on.
    pub const fn wanted_bytes(&self) -> u64 {
        self.wanted_bytes
    }

    /// Whether another node's disk has more.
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
                Room::Enough => tracing::info!(free_mib, "the disk has room again: all writes go on"),
                Room::Little => tracing::error!(free_mib, wanted_mib, "the disk is nearly full: make room"),
                Room::Nothing => tracing::error!(free_mib, "the disk is full, and its replicas fall behind: make room"),
            }
        }
        self.room = room;
        changes
    }
}

impl Engine {
    /// What is known of disks.
    pub const fn disks(&self) -> &Disks {
        &self.disks
    }

    /// So many bytes are free on the node's disk. To be told every [`LOOK_TICKS`].
    pub fn disk_has(&mut self, free_bytes: u64) {
        let largest = self.replicas.values().map(|replica| state_bytes(replica)).max().unwrap_or_default();
        (self.disks.free_bytes, self.disks.taken_bytes) = (Some(free_bytes), 0);
        self.disks.wanted_bytes = largest + KEPT_BYTES;
        let changes = self.disks.judge();
        // A node that sleeps looks less often.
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

    /// So much is about to be written.
    pub(super) fn take_room(&mut self, bytes: usize) {
        self.disks.taken_bytes += bytes as u64;
        // Between two looks at the disk nobody knows what of it goes into files that are there already.
        if self.disks.free_bytes.is_some_and(|free| free < self.disks.wanted_bytes + self.disks.taken_bytes)
            && self.disks.judge()
        {
            self.tell_room();
            self.judge_room();
        }
    }

    /// Whether entries of a shard find no room here. The catalog's are few, and it may be what makes room.
    pub(super) fn has_no_room_for(&self, shard: ShardId) -> bool {
        self.disks.room == Room::Nothing && shard != ShardId::CATALOG
    }

    /// Whether a write would be refused by its shard's leader here for want of room on disk.
    pub fn is_full_for(&mut self, head: &RequestHead, body: &[u8]) -> bool {
        let RequestKind::Write(kind) = &head.kind else { return false };
        let replica = self.replicas.get(&head.shard).filter(|replica| replica.room.room < Room::Enough);
        let reason = replica.and_then(|replica| replica.lacks_room_for(kind, body, &mut self.spans));
        reason == Some(RefusalReason::DiskFull)
    }

    /// Another node says what its disk has room for.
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

    /// Sees what each shard has room for, by all that is known.
    fn judge_room(&mut self) {
        let (own, told) = (self.disks.room, &self.disks.told);
        if own == Room::Enough && told.values().all(|room| *room == Room::Enough) {
            return self.replicas.values_mut().for_each(|replica| replica.room = ShardRoom::default());
        }
        let (node, homes, peers) = (&self.node, &self.homes, &self.peers);
        // Who is away takes part in no write, whatever room there is.
        let of = |id: ReplicaId| match homes.get(&id) {
            Some(home) if home == node => own,
            Some(home) if peers.get(home).is_some_and(|peer| peer.connected) => {
                told.get(home).copied().unwrap_or_default()
            }
            _ => Room::Nothing,
        };
        for replica in self.replicas.values_mut().filter(|replica| replica.shard != ShardId::CATALOG) {
            let of_majority = |voters: &[ReplicaId]| {
                let mut rooms: Vec<Room> = voters.iter().copied().map(of).collect();
                rooms.sort_unstable();
                // As many have as much, or more, as a majority is.
                rooms.len().checked_sub(rooms.len() / 2 + 1).map_or(Room::Enough, |at| rooms[at])
            };
            // While members change a write needs a majority of both sets.
            let members = replica.group.members();
            let majority = of_majority(&members.voters).min(of_majority(&members.voters_outgoing));
            // A leader gives way to who is in step, now or, if most have more, in a moment; who does not lead lets the others stand.
            let has_more = |id| of(id) > own;
            let leads = replica.group.leads_surely();
            let is_elsewhere = if leads {
                majority > own || replica.heirs().any(has_more)
            } else {
                replica.group.members().all_voters().any(has_more)
            };
            replica.room = ShardRoom { room: own.min(majority), is_elsewhere: own < Room::Enough && is_elsewhere };
        }
    }

    /// Writes the state that lets go of most.
    fn make_room(&mut self) {
        let gain = |replica: &Replica| replica.snapshot_bytes + replica.since_snapshot.bytes - state_bytes(replica);
        let gains = self.replicas.values().map(|replica| (gain(replica), replica.shard));
        if let Some((_, shard)) = gains.filter(|(gain, _)| *gain >= WORTH_BYTES).max() {
            self.snapshot(shard);
        }
    }
}

/// What a replica's state takes on disk at most.
fn state_bytes(replica: &Replica) -> u64 {
    (replica.snapshot_bytes + replica.since_snapshot.bytes).min(replica.machine.bytes())
}
