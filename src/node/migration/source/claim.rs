//! A source's claim to room on the nodes of one target shard. It is settled before a batch starts, so a move that
//! waits for room costs nothing.
//!
//! Invariant: a batch starts only once all replicas that answer, and at least half, have reserved room for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::{ReserveKind, RoomAnswer};
use crate::topology::ReplicaId;

const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How long a majority waits for the other replicas, and how long an answer is relied on.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long batches stay smaller after a refusal.
const SMALLER_FOR: Duration = Duration::from_secs(2);

/// What to send to all replicas of the target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inquiry {
    pub number: u64,
    pub more_bytes: u64,
    pub kind: ReserveKind,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Admission {
    Start,
    Ask(Inquiry),
    Wait,
}

#[derive(Debug, Default)]
pub struct RoomClaim {
    open: Option<OpenInquiry>,
    asked: Option<Moment>,
    /// The replicas that a batch has waited for in vain. No batch waits for them until they answer again.
    silent: BTreeSet<ReplicaId>,
    /// The replica that last had no room, and the size that it refused.
    refusal: Option<(ReplicaId, u64)>,
    /// Half of that size, and when it was asked for. It outlasts the next batches, which would otherwise each be refused first.
    smaller: (u64, Option<Moment>),
    /// When all replicas last said that they have no limit.
    unlimited_at: Option<Moment>,
}

#[derive(Debug)]
struct OpenInquiry {
    inquiry: Inquiry,
    grants: BTreeMap<ReplicaId, RoomAnswer>,
    majority_since: Option<Moment>,
}

impl RoomClaim {
    /// Decides on a batch of this size.
    pub fn admit(&mut self, bytes: u64, replicas: &[ReplicaId], now: Moment) -> Admission {
        if is_within(self.unlimited_at, ANSWER_TIMEOUT, now) {
            return Admission::Start;
        }
        // Writes change a batch's size a little while it waits.
        let is_fresh = is_within(self.asked, ANSWER_TIMEOUT, now);
        self.open.take_if(|open| !is_fresh || bytes > open.inquiry.more_bytes + (64 << 10) + bytes / 16);
        if self.is_granted(replicas, now) {
            let is_unlimited = |open: OpenInquiry| open.grants.values().all(|it| *it == RoomAnswer::NoLimit);
            self.unlimited_at = self.open.take().is_some_and(is_unlimited).then_some(now);
            self.refusal = None;
            return Admission::Start;
        }
        if (self.open.is_some() || self.refusal.is_some()) && is_within(self.asked, ASK_AGAIN, now) {
            return Admission::Wait;
        }
        self.asked = Some(now);
        // The time keeps the numbers apart from those of an earlier term.
        let inquiry = Inquiry {
            number: now.since(Moment::default()).as_micros() as u64 + 1,
            more_bytes: bytes,
            ..Inquiry::default()
        };
        let open = self.open.get_or_insert(OpenInquiry { inquiry, grants: BTreeMap::new(), majority_since: None });
        Admission::Ask(open.inquiry)
    }

    fn is_granted(&mut self, replicas: &[ReplicaId], now: Moment) -> bool {
        let Some(open) = &mut self.open else { return false };
        let mut missing = replicas.iter().filter(|replica| !open.grants.contains_key(replica));
        if 2 * missing.clone().count() > replicas.len() || open.grants.is_empty() {
            return false;
        }
        if now.since(*open.majority_since.get_or_insert(now)) >= ANSWER_TIMEOUT {
            self.silent.extend(missing.clone());
        }
        missing.all(|replica| self.silent.contains(replica)) || planted::is(Bug::MoveRoomOfMajority)
    }

    /// Returns whether the batch was refused. The other nodes must then be released, or two sources could block each
    /// other.
    pub fn hear(&mut self, replica: ReplicaId, number: u64, answer: RoomAnswer) -> bool {
        self.silent.remove(&replica);
        let Some(open) = self.open.as_mut().filter(|open| open.inquiry.number == number) else { return false };
        if answer != RoomAnswer::NoRoom {
            open.grants.insert(replica, answer);
            return false;
        }
        self.refusal = Some((replica, open.inquiry.more_bytes));
        self.smaller = (open.inquiry.more_bytes / 2, self.asked);
        self.open = None;
        true
    }

    /// Whether an inquiry is being repeated, which also renews the room of the batches in flight.
    pub fn is_asking(&self, now: Moment) -> bool {
        self.open.is_some() && is_within(self.asked, ANSWER_TIMEOUT, now)
    }

    /// The size of the next batch that is worth asking for.
    pub fn room_bytes(&self, now: Moment) -> u64 {
        let (bytes, asked) = self.smaller;
        if self.refusal.is_some() || is_within(asked, SMALLER_FOR, now) { bytes } else { u64::MAX }
    }

    pub const fn refusal(&self) -> Option<(ReplicaId, u64)> {
        self.refusal
    }

    /// Why the next batch does not start.
    pub fn obstacle(&self) -> Option<&'static str> {
        match &self.open {
            _ if self.refusal.is_some() => Some(NO_ROOM),
            Some(open) if open.grants.is_empty() => Some("no replica of the other shard answers"),
            Some(_) => Some("too few replicas of the other shard answer"),
            None => None,
        }
    }
}

pub const NO_ROOM: &str = "a node of the other shard has no room for the next slots";

fn is_within(time: Option<Moment>, span: Duration, now: Moment) -> bool {
    time.is_some_and(|time| now.since(time) < span)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [ReplicaId; 3] = [ReplicaId(1), ReplicaId(2), ReplicaId(3)];

    /// Lets so many replicas grant an inquiry, and returns whether the batch starts.
    fn starts(claim: &mut RoomClaim, granting: usize, ms: u64) -> bool {
        let now = Moment::at(Duration::from_millis(ms));
        match claim.admit(100, &ALL, now) {
            Admission::Ask(Inquiry { number, .. }) => {
                assert!(ALL[..granting].iter().all(|replica| !claim.hear(*replica, number, RoomAnswer::Reserved)));
                claim.admit(100, &ALL, now) == Admission::Start
            }
            admission => admission == Admission::Start,
        }
    }

    #[test]
    fn one_full_node_holds_a_batch_back_and_a_dead_one_delays_only_the_first() {
        let mut claim = RoomClaim::default();
        assert!(!starts(&mut claim, 2, 0));
        assert!(claim.hear(ALL[2], 1, RoomAnswer::NoRoom));
        assert_eq!(claim.obstacle(), Some(NO_ROOM));
        assert!(starts(&mut claim, 3, 500));
        assert!((1..9).all(|second| !starts(&mut claim, 1, second * 1000)));
        assert_eq!([9000, 10_000, 11_000, 11_001].map(|ms| starts(&mut claim, 2, ms)), [false, false, true, true]);
    }
}
