//! Shares of work, divided among the members of a group by their weights, with the fewest moves.
//!
//! A share that is to move is left out of its holder's answers from a round on. It is free when the holder says that it has seen that round
//! or a later one, or is no member any more. So no share ever has two owners, though answers are lost.
//!
//! Invariant: shares are taken away only when a round begins. Else a holder might have said already that it has seen the round.

use super::GroupHead;
use crate::keyspace::value::{Queue, Task};
use crate::planted::{self, Bug};

pub const SHARES_MAX: u64 = 16_384;
const LEAVING_BYTES: usize = 10;

/// The shares of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberShares {
    /// Those that it is told of, in order.
    pub own: Vec<u16>,
    /// Those that it may still be working on, each with the round from which on it is told not to.
    leaving: Vec<(u16, u64)>,
}

impl MemberShares {
    /// As a member's task has it: `u16` how many are its own, these, then `u16 share | u64 round` of the others.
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

    /// The member has seen this round, and has stopped with what it lacked there. Returns whether shares are free now.
    pub fn let_go(&mut self, seen: u64) -> bool {
        self.leaving.extract_if(.., |(_, round)| *round <= seen).count() > 0
    }
}

/// Gives free shares to those who have too few. When a round begins, those who have too many are told to stop with some.
pub fn divide(group: &mut Queue, is_new_round: bool) {
    let GroupHead { round, shares } = GroupHead::of(group);
    if shares == 0 {
        return;
    }
    let mut members: Vec<(Task, MemberShares)> =
        group.tasks().map(|(member, _)| (member.clone(), MemberShares::of(&member))).collect();
    members.sort_by_key(|(member, _)| member.number);
    let quotas = quotas(&members, shares.into());
    for ((_, holding), quota) in members.iter_mut().zip(&quotas).filter(|_| is_new_round) {
        let too_many = holding.own.split_off(holding.own.len().min(*quota));
        holding
            .leaving
            .extend(too_many.into_iter().map(|share| (share, round)).filter(|_| !planted::is(Bug::SharesMoveAtOnce)));
    }
    let mut is_free = vec![true; shares.into()];
    for share in members.iter().flat_map(|(_, it)| it.own.iter().chain(it.leaving.iter().map(|(share, _)| share))) {
        is_free.get_mut(usize::from(*share)).into_iter().for_each(|is_free| *is_free = false);
    }
    let mut free = (0..shares).filter(|share| is_free[usize::from(*share)]);
    for ((member, mut holding), quota) in members.into_iter().zip(quotas) {
        // What it has not let go of yet need not move.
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

/// How many each is to have: its weight's part, rounded down or up. Up for those first who have so many already.
fn quotas(members: &[(Task, MemberShares)], shares: u64) -> Vec<usize> {
    let total = members.iter().map(|(member, _)| u64::from(member.priority)).sum::<u64>().max(1);
    let part = |at: usize| shares * u64::from(members[at].0.priority);
    let mut quotas: Vec<usize> = (0..members.len()).map(|at| (part(at) / total) as usize).collect();
    let mut rounded: Vec<usize> = (0..members.len()).filter(|at| part(*at) % total > 0).collect();
    rounded.sort_by_key(|at| (members[*at].1.own.len() <= quotas[*at], std::cmp::Reverse(part(*at) % total)));
    let left = shares as usize - quotas.iter().sum::<usize>();
    rounded.into_iter().take(left).for_each(|at| quotas[at] += 1);
    quotas
}
