//! A request's place in the queues for prepare permits (docs/internals/containers.md).
//!
//! An attempt needs its permits on several nodes at once. If each node ordered the refused attempts by itself, two attempts could each be
//! first on one node, and refuse each other forever. So the coordinator gives a refused request a [`Seniority`], which all nodes compare
//! alike, and announces it with every retry.

use super::attempt::TxnAttempt;
use super::{Addressee, TxnActions, TxnContext};
use crate::planted::{self, Bug};
use crate::protocol::internal::txn::{Seniority, TxnBody};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    seniority: Seniority,
    /// Whether the latest attempt was the one that was refused.
    is_fresh: bool,
}

/// Gives turns to the members of an attempt that was refused for lack of memory. A participant has discarded `answer_bytes`.
pub fn note_refusal(attempt: &mut TxnAttempt, answer_bytes: usize, context: &TxnContext<'_>) {
    let traffic_bytes = attempt.traffic_bytes().saturating_add(answer_bytes);
    attempt.group.expected_bytes = attempt.group.expected_bytes.max(traffic_bytes);
    for member in &mut attempt.group.members {
        let newest = Seniority { since_ms: context.date_ms(), coordinator: context.shard, arrival: member.number };
        member.turn = Some(Turn { seniority: member.turn.map_or(newest, |turn| turn.seniority), is_fresh: true });
    }
}

fn turn_of(attempt: &TxnAttempt) -> Option<Turn> {
    attempt.group.members.iter().filter_map(|member| member.turn).min()
}

/// Announces the turn of a new attempt, unless the one before it failed for another reason. A request that gets no lock must not keep
/// others waiting for memory.
pub fn begin(attempt: &mut TxnAttempt, context: &TxnContext<'_>, actions: &mut TxnActions) {
    let mut is_fresh = false;
    for turn in attempt.group.members.iter_mut().filter_map(|member| member.turn.as_mut()) {
        is_fresh |= std::mem::take(&mut turn.is_fresh);
    }
    if is_fresh {
        announce(attempt, context, actions);
    }
}

/// Tells the participants of an attempt about its turn, if it has one. They forget a turn that is not announced again.
pub fn announce(attempt: &TxnAttempt, context: &TxnContext<'_>, actions: &mut TxnActions) {
    let Some(Turn { seniority, .. }) = turn_of(attempt) else { return };
    if planted::is(Bug::TurnNotAnnounced) {
        return;
    }
    // The coordinator and all participants may be on one node.
    let traffic_bytes = attempt.group.expected_bytes;
    let bytes = (traffic_bytes + attempt.own_bytes(traffic_bytes)) as u64;
    // The attempt claims its first permit before any message arrives.
    context.memory.prepare_permits().note_turn(attempt.name(), seniority, bytes, context.now);
    for (shard, _) in attempt.needs().filter(|(shard, _)| *shard != context.shard) {
        actions.send(shard, Addressee::Leader, TxnBody::Turn { name: attempt.name(), seniority, bytes });
    }
}

/// Lets the next request go as soon as this attempt is decided.
pub fn end(attempt: &TxnAttempt, context: &TxnContext<'_>, actions: &mut TxnActions) {
    let Some(Turn { seniority, .. }) = turn_of(attempt) else { return };
    context.memory.prepare_permits().end_turn(seniority);
    for (shard, _) in attempt.needs().filter(|(shard, _)| *shard != context.shard) {
        actions.send(shard, Addressee::Leader, TxnBody::TurnEnded { seniority });
    }
}
