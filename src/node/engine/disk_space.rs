//! Which writes the free disk space allows. The [supervisor](crate::node::supervisor) monitors that space.
//!
//! A full disk would stop its node, and since disks are usually the same size, all nodes at once. So leaders start rejecting writes that
//! add data while there is still space for the largest shard's next snapshot, which lets the log be truncated, and for logging deletions.
//! They do so before proposing, because apply must not depend on disks (pure apply, R6). Deletions continue. Below [`LEAST_BYTES`],
//! followers drop incoming entries as if they had been lost, and leaders accept no writes.
//!
//! A shard's space is what a majority of its voters has. Nodes send theirs (`Kind::Room`) on each change and periodically. If only one disk
//! is full, only its replicas fall behind, and voters with more space take over its leaderships.
//!
//! Reads need commits too: of a new leader's first entry, and of a tick when a key expires. So if a majority is below [`LEAST_BYTES`], its
//! voters keep accepting entries, up to [`RESERVE_BYTES`] per node. Few arrive, because the leader accepts no writes then.
//!
//! If a shard has no majority without full disks, its leader also pauses imports and the removal of expired keys. A
//! node whose disk is filling writes snapshots early if they release much of the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::{Conditions, Engine};
use crate::consensus::{Message, appends_entries};
use crate::node::limits::disk_room::{LEAST_BYTES, Room, ShardRoom};
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::RequestKind;
use crate::topology::{NodeName, ReplicaId, ShardId};

/// The part of [`LEAST_BYTES`] that is for entries, until the disk has free space again.
const RESERVE_BYTES: u64 = LEAST_BYTES / 2;
/// What an append takes in the log in addition to its own length: the framing of its batch, and the record of its commit.
const APPEND_OVERHEAD_BYTES: u64 = 256;
/// An engine tells the others of the bytes that it accepts in steps of this size.
const STEP_BYTES: usize = 64 << 10;

/// The free space of this node's disk at the last check.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSpace {
    /// `None` if the disk is not monitored.
    pub free_bytes: Option<u64>,
    /// The free space needed to accept all writes.
    pub wanted_bytes: u64,
    /// [`LogLoad::written_bytes`] at the time.
    pub taken_before: u64,
    /// Whether files of the node are missing, so that a restart would lose what it accepts.
    pub lacks_files: bool,
    pub room: Room,
}

impl DiskSpace {
    /// What is left once the node has accepted `taken_bytes` in total. It is unknown how much of that goes into existing files.
    pub fn left_after(&self, taken_bytes: u64) -> Option<u64> {
        self.free_bytes.map(|free| free.saturating_sub(taken_bytes.saturating_sub(self.taken_before)))
    }

    pub fn room_after(&self, taken_bytes: u64) -> Room {
        if self.lacks_files {
            return Room::Nothing;
        }
        self.left_after(taken_bytes).map_or(Room::Enough, |left| Room::of(left, self.wanted_bytes, self.room))
    }
}

/// What all engines of a node have accepted for its log. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct LogLoad(Arc<LogTotals>);

#[derive(Debug, Default)]
struct LogTotals {
    taken_bytes: AtomicU64,
    /// The size of the batches that are still accumulating.
    gathered_bytes: AtomicUsize,
    /// The size of the long entries that wait to be written in pieces.
    delayed_bytes: AtomicUsize,
    /// How much of [`RESERVE_BYTES`] is spent.
    reserve_spent_bytes: AtomicU64,
}

impl LogLoad {
    /// The bytes accepted since startup.
    pub fn taken_bytes(&self) -> u64 {
        self.0.taken_bytes.load(Ordering::Relaxed)
    }

    /// Those of them that a check of the free space sees, or is about to.
    pub fn written_bytes(&self) -> u64 {
        self.taken_bytes().saturating_sub(self.0.delayed_bytes.load(Ordering::Relaxed) as u64)
    }

    /// Returns `false` if the reserve has less than `bytes` left.
    fn spend_reserve(&self, bytes: u64) -> bool {
        let add = |spent: u64| Some(spent + bytes).filter(|total| *total <= RESERVE_BYTES);
        self.0.reserve_spent_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

/// One engine's part of the [`LogLoad`].
pub(super) struct DiskUse {
    load: LogLoad,
    room: Room,
    /// The node's total when this engine last added to it, and what this engine has accepted since.
    taken_bytes: u64,
    unshared_bytes: u64,
    /// What this engine has added to the gathered bytes, and to the delayed ones.
    gathered_bytes: usize,
    delayed_bytes: usize,
}

impl DiskUse {
    pub(super) fn new(load: LogLoad) -> Self {
        Self { load, room: Room::Enough, taken_bytes: 0, unshared_bytes: 0, gathered_bytes: 0, delayed_bytes: 0 }
    }

    /// Which writes the node's disk has space for.
    pub(super) const fn room(&self) -> Room {
        self.room
    }

    /// Counts accepted bytes. Returns the node's total.
    fn take(&mut self, bytes: usize) -> u64 {
        self.unshared_bytes += bytes as u64;
        if self.unshared_bytes >= STEP_BYTES as u64 {
            let bytes = std::mem::take(&mut self.unshared_bytes);
            self.taken_bytes = self.load.0.taken_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        }
        self.taken_bytes + self.unshared_bytes
    }

    /// Records the size of this engine's accumulating batch, and of its delayed records.
    pub(super) fn gather(&mut self, batch_bytes: usize, delayed_bytes: usize) {
        let share = |total: &AtomicUsize, own: &mut usize, bytes: usize| {
            let bytes = bytes / STEP_BYTES * STEP_BYTES;
            let change = bytes.wrapping_sub(std::mem::replace(own, bytes));
            if change != 0 {
                total.fetch_add(change, Ordering::Relaxed);
            }
        };
        share(&self.load.0.gathered_bytes, &mut self.gathered_bytes, batch_bytes);
        share(&self.load.0.delayed_bytes, &mut self.delayed_bytes, delayed_bytes);
    }

    /// The size of the other engines' accumulating batches.
    pub(super) fn gathered_elsewhere(&self) -> usize {
        self.load.0.gathered_bytes.load(Ordering::Relaxed) - self.gathered_bytes
    }
}

impl Conditions {
    /// Which writes a peer's disk has space for.
    pub(super) fn room_of(&self, node: &NodeName) -> Room {
        self.full_peers.get(node).copied().unwrap_or_default()
    }
}

impl Engine {
    /// Adopts the disk verdicts of new conditions.
    pub(super) fn follow_disks(&mut self, before: &Conditions) {
        let had_room = self.disk.room == Room::Enough && before.full_peers.is_empty();
        self.disk.room = self.conditions.disk.room;
        if before.disk.room == Room::Nothing && self.disk.room > Room::Nothing {
            self.disk.load.0.reserve_spent_bytes.store(0, Ordering::Relaxed);
        }
        if !had_room || self.disk.room < Room::Enough || !self.conditions.full_peers.is_empty() {
            self.judge_room();
        }
    }

    /// Accounts for bytes that are about to be written.
    pub(super) fn use_disk_space(&mut self, bytes: usize) {
        let room = self.conditions.disk.room_after(self.disk.take(bytes));
        if room < self.disk.room {
            self.disk.room = room;
            self.judge_room();
        }
    }

    /// Finds space for a message of `bytes`. Returns `false` if it must be dropped. The catalog is exempt: its entries are few, and may be
    /// what frees space.
    pub(super) fn find_room_for(&self, shard: ShardId, message: &Message, bytes: usize) -> bool {
        if self.disk.room > Room::Nothing || shard == ShardId::CATALOG || !appends_entries(message) {
            return true;
        }
        self.replicas.get(&shard).is_some_and(|replica| replica.room().needs_full_voters)
            && self.disk.load.spend_reserve(bytes as u64 + APPEND_OVERHEAD_BYTES)
    }

    /// Whether the shard's leader on this node would refuse a write for lack of disk space.
    pub fn is_full_for(&mut self, head: &RequestHead, body: &[u8]) -> bool {
        let RequestKind::Write(kind) = &head.kind else { return false };
        let replica = self.replicas.get(&head.shard).filter(|replica| replica.room().room < Room::Enough);
        let reason = replica.and_then(|replica| replica.lacks_room_for(kind, body, &mut self.buffers.spans));
        reason == Some(RefusalReason::DiskFull)
    }

    /// Recomputes which writes each shard has space for.
    fn judge_room(&mut self) {
        let (own, conditions) = (self.disk.room, &self.conditions);
        if own == Room::Enough && conditions.full_peers.is_empty() {
            return self.replicas.values_mut().for_each(|replica| replica.set_room(ShardRoom::default()));
        }
        let peers = &self.peers;
        // A disconnected node cannot acknowledge writes, however much space it has.
        let of = |id: ReplicaId| match peers.homes().get(&id) {
            Some(home) if home == peers.own() => own,
            Some(home) if peers.is_connected(home) => conditions.room_of(home),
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
            replica.set_room(ShardRoom {
                room: own.min(majority),
                of_majority: majority,
                is_elsewhere: own < Room::Enough && is_elsewhere,
                needs_full_voters: majority == Room::Nothing && replica.group().votes(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_entry_counts_against_the_free_space_until_its_pieces_are_written() {
        let mut engine = DiskUse::new(LogLoad::default());
        let taken_bytes = engine.take(60 << 20);
        engine.gather(0, 50 << 20);
        let taken_before = engine.load.written_bytes();
        let measured = DiskSpace { free_bytes: Some(90 << 20), taken_before, ..DiskSpace::default() };
        assert_eq!(measured.left_after(taken_bytes), Some(40 << 20));
    }
}
