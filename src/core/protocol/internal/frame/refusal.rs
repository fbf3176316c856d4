//! Refusals: a replica's response that it will not serve a request.

use super::{FrameError, Kind, put_message, u64_at};
use crate::topology::{Epoch, ReplicaId, ShardId, Slot, SlotLocation};

/// Why a replica did not answer a request. All but [`Unknown`](Self::Unknown) and
/// [`Forgotten`](Self::Forgotten) promise that nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RefusalReason {
    /// The request needs the leader, and this replica does not lead.
    NotLeader = 1,
    /// The shard does not own a slot of the request.
    NotOwner = 2,
    /// An earlier request of this (client, shard) generation was refused (docs/internals/consistency.md: in order, R1).
    Superseded = 3,
    /// The replica is starting or installing a snapshot.
    Loading = 4,
    /// The replica has not applied the minimum read index, or is too stale for the read level.
    Behind = 5,
    /// The answer depends on an expiry between log time and this follower's clock: only the leader can tell.
    ExpiryUnsettled = 6,
    /// The remaining time passed before the request was proposed or answered.
    DeadlinePassed = 7,
    /// The shard has reached its limit of in-flight writes.
    Busy = 8,
    /// The write was overwritten by another leader's entry.
    Dropped = 9,
    /// The write may or may not take effect.
    Unknown = 10,
    /// This node has no replica of the shard.
    NoReplica = 11,
    /// The write is older than the shard's reply cache. Only its sender can tell whether it was answered.
    Forgotten = 12,
    /// The blocked client was presumed gone while no proxy held its request. It received nothing and must block again.
    Cancelled = 13,
    /// The shard's disks are nearly full.
    DiskFull = 14,
    /// The replica lacks the script's source, so the call must be resent with it.
    NoSource = 15,
    /// The node has a reply backlog for this proxy, or spent its turn on expensive reads.
    Backpressure = 16,
    /// The deadline passed while the request waited for locks.
    Locked = 17,
    /// The deadline passed while a cross-shard transaction went back and forth between its shards.
    RoundTrips = 18,
    /// The deadline passed while another shard of a cross-shard transaction did not answer.
    ShardSilent = 19,
    /// The deadline passed while the request's slot was frozen for a move.
    SlotMoving = 20,
    /// The deadline would pass before the transactions that wait for the same slots are done.
    Shed = 21,
    /// The request is too long for the free memory of a node.
    TooLong = 22,
}

impl RefusalReason {
    pub const ALL: [Self; 22] = [
        Self::NotLeader,
        Self::NotOwner,
        Self::Superseded,
        Self::Loading,
        Self::Behind,
        Self::ExpiryUnsettled,
        Self::DeadlinePassed,
        Self::Busy,
        Self::Dropped,
        Self::Unknown,
        Self::NoReplica,
        Self::Forgotten,
        Self::Cancelled,
        Self::DiskFull,
        Self::NoSource,
        Self::Backpressure,
        Self::Locked,
        Self::RoundTrips,
        Self::ShardSilent,
        Self::SlotMoving,
        Self::Shed,
        Self::TooLong,
    ];

    /// Whether the request's deadline has passed at the node, or cannot be met.
    pub const fn is_timeout(self) -> bool {
        matches!(
            self,
            Self::DeadlinePassed | Self::Locked | Self::RoundTrips | Self::ShardSilent | Self::SlotMoving | Self::Shed
        )
    }

    /// The name in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotLeader => "not_leader",
            Self::NotOwner => "not_owner",
            Self::Superseded => "superseded",
            Self::Loading => "loading",
            Self::Behind => "behind",
            Self::ExpiryUnsettled => "expiry_unsettled",
            Self::DeadlinePassed => "deadline_passed",
            Self::Busy => "busy",
            Self::Dropped => "dropped",
            Self::Unknown => "unknown",
            Self::NoReplica => "no_replica",
            Self::Forgotten => "forgotten",
            Self::Cancelled => "cancelled",
            Self::DiskFull => "disk_full",
            Self::NoSource => "no_source",
            Self::Backpressure => "backpressure",
            Self::Locked => "locked",
            Self::RoundTrips => "round_trips",
            Self::ShardSilent => "shard_silent",
            Self::SlotMoving => "slot_moving",
            Self::Shed => "shed",
            Self::TooLong => "too_long",
        }
    }
}

/// A replica's response that it will not serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The id of the request.
    pub id: u64,
    pub reason: RefusalReason,
    /// The shard's leader as this replica knows it.
    pub leader: Option<ReplicaId>,
    /// The new location of one of the request's slots. Sent with [`RefusalReason::NotOwner`] if the shard knows it.
    pub moved: Option<SlotLocation>,
}

const SHORT_BYTES: usize = 17;
const LONG_BYTES: usize = SHORT_BYTES + 18;

impl Refusal {
    /// Appends a whole frame.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_message(out, Kind::Refusal, |out| {
            out.extend_from_slice(&self.id.to_le_bytes());
            out.extend_from_slice(&self.leader.map_or(0, ReplicaId::get).to_le_bytes());
            out.push(self.reason as u8);
            if let Some(SlotLocation { slot, owner, epoch }) = self.moved {
                out.extend_from_slice(&owner.0.to_le_bytes());
                out.extend_from_slice(&epoch.0.to_le_bytes());
                out.extend_from_slice(&slot.number().to_le_bytes());
            }
        });
    }

    pub fn decode(payload: &[u8]) -> Result<Self, FrameError> {
        let malformed = FrameError::Malformed("refusal");
        let moved = match payload.len() {
            SHORT_BYTES => None,
            LONG_BYTES => {
                let slot = Slot::new(u16::from_le_bytes([payload[33], payload[34]])).ok_or(malformed)?;
                Some(SlotLocation { slot, owner: ShardId(u64_at(payload, 17)), epoch: Epoch(u64_at(payload, 25)) })
            }
            _ => return Err(malformed),
        };
        let reason = RefusalReason::ALL.into_iter().find(|r| *r as u8 == payload[16]).ok_or(malformed)?;
        let leader = Some(ReplicaId(u64_at(payload, 8))).filter(|r| r.0 != 0);
        Ok(Self { id: u64_at(payload, 0), reason, leader, moved })
    }
}
#[cfg(test)]
mod tests {
    use super::super::HEADER_BYTES;
    use super::*;

    #[test]
    fn refusals_read_back_what_they_wrote() {
        let short = Refusal { id: 9, reason: RefusalReason::Unknown, leader: Some(ReplicaId(8)), moved: None };
        let moved = SlotLocation { slot: Slot::of_key(b"k"), owner: ShardId(3), epoch: Epoch(4) };
        let long = Refusal { reason: RefusalReason::NotOwner, moved: Some(moved), ..short };
        for refusal in [short, long] {
            let mut out = Vec::new();
            refusal.put(&mut out);
            assert_eq!(Refusal::decode(&out[HEADER_BYTES..]), Ok(refusal));
            assert!(Refusal::decode(&out[HEADER_BYTES..out.len() - 1]).is_err());
        }
    }
}
