//! Rebalancing: divides shares of work among a group's members by weight, moving as few as possible.
//!
//! From the round that revokes a share, replies to its holder omit it. The share becomes free when the holder confirms that it has seen
//! that round or a later one, or stops being a member. So a share never has two owners, even if replies are lost.
//!
//! Invariant: shares are revoked only when a round begins. Otherwise the holder might already have confirmed the round.

use super::GroupHead;
use crate::keyspace::call::meter;
use crate::keyspace::value::{Queue, Task};
use crate::planted::{self, Bug};
use crate::topology::compact::CompactSort;

pub const SHARES_MAX: u64 = 16_384;
const LEAVING_BYTES: usize = 10;

/// The shares of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberShares {
    /// The shares assigned to the member, sorted.
    pub own: Vec<u16>,
    /// Revoked shares that the member may still be working on, each with the round that revoked it.
    leaving: Vec<(u16, u64)>,
}

impl MemberShares {
    /// Decodes a member's `extra`: a `u16` count, that many own shares, and then `u16 share | u64 round` for each revoked share.
    pub fn of(member: &Task) -> Self {
        let (count, rest) = member.extra.split_first_chunk().unwrap_or((&[0; 2], &[]));
        let (own, leaving) = rest.split_at(rest.len().min(2 * usize::from(u16::from_le_bytes(*count))));
        let pair = |&[low, high, ref round @ ..]: &[u8; LEAVING_BYTES]| {
            (u16::from_le_bytes([low, high]), u64::from_le_bytes(*round))
        };
        Self {
            own: own.as_chunks().0.iter().map(|share| u16::from_le_bytes(*share)).collect(),
            leaving: leaving.as_chunks().0.iter().map(pair).collect(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }
        let own = std::iter::once(self.own.len() as u16).chain(self.own.iter().copied()).flat_map(u16::to_le_bytes);
        let leaving =
            self.leaving.iter().flat_map(|(share, round)| share.to_le_bytes().into_iter().chain(round.to_le_bytes()));
        own.chain(leaving).collect()
    }

    /// Frees the shares revoked up to round `seen`, which the member has confirmed. Returns whether any were freed.
    pub fn release(&mut self, seen: u64) -> bool {
        self.leaving.extract_if(.., |(_, round)| *round <= seen).count() > 0
    }
}

/// Assigns free shares to members below their quota. When a round begins, also revokes shares from members above their quota.
pub fn divide(group: &mut Queue, is_new_round: bool) {
    let GroupHead { round, shares } = GroupHead::of(group);
    if shares == 0 || !meter::spend(group.task_count() as usize * meter::TASK_STEPS + usize::from(shares)) {
        return;
    }
    let mut members: Vec<(Task, MemberShares)> =
        group.tasks().map(|(member, _)| (member.clone(), MemberShares::of(&member))).collect();
    members.compact_sort_by_key(|(member, _)| member.number);
    let quotas = quotas(&members, shares.into());
    for ((_, holding), quota) in members.iter_mut().zip(&quotas).filter(|_| is_new_round) {
        let too_many = holding.own.split_off(holding.own.len().min(*quota));
        if planted::is(Bug::SharesMoveAtOnce) {
            continue;
        }
        holding.leaving.extend(too_many.into_iter().map(|share| (share, round)));
    }
    let mut is_free = vec![true; shares.into()];
    for share in members.iter().flat_map(|(_, it)| it.own.iter().chain(it.leaving.iter().map(|(share, _)| share))) {
        is_free.get_mut(usize::from(*share)).into_iter().for_each(|is_free| *is_free = false);
    }
    let mut free = (0..shares).filter(|share| is_free[usize::from(*share)]);
    for ((member, mut holding), quota) in members.into_iter().zip(quotas) {
        // Prefer shares that the member has not released yet, since they need not move.
        while holding.own.len() < quota
            && let Some(share) = holding.leaving.pop().map(|(share, _)| share).or_else(|| free.next())
        {
            holding.own.push(share);
        }
        holding.own.sort_unstable();
        let extra = holding.encode();
        if extra != member.extra {
            group.put(&Task { extra, ..member }, None);
        }
    }
}

/// Each member's quota: its weighted fraction, rounded down or up. Members that already hold the higher count are rounded up first.
fn quotas(members: &[(Task, MemberShares)], shares: u64) -> Vec<usize> {
    let total = members.iter().map(|(member, _)| u64::from(member.priority)).sum::<u64>().max(1);
    let part = |at: usize| shares * u64::from(members[at].0.priority);
    let mut quotas: Vec<usize> = (0..members.len()).map(|at| (part(at) / total) as usize).collect();
    let mut rounded: Vec<usize> = (0..members.len()).filter(|at| part(*at) % total > 0).collect();
    rounded.compact_sort_by_key(|at| (members[*at].1.own.len() <= quotas[*at], std::cmp::Reverse(part(*at) % total)));
    let left = shares as usize - quotas.iter().sum::<usize>();
    rounded.into_iter().take(left).for_each(|at| quotas[at] += 1);
    quotas
}
