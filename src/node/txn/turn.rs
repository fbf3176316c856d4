//! A request's place in the queues for prepare permits (docs/internals/containers.md).
//!
//! An attempt needs its permits on several nodes at once. If each node ordered the refused attempts by itself, two attempts could each be
//! first on one node, and refuse each other forever. So the coordinator gives a refused request a [`Seniority`], which all nodes compare
//! alike, and announces it with every retry.

use super::attempt::TxnAttempt;
use super::{Addressee, TxnActions, TxnContext};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::LONG_REQUEST_BYTES;
use crate::protocol::internal::txn::{Seniority, TxnBody};
use crate::topology::gates::PREPARE_TURNS_FROM;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    seniority: Seniority,
    /// The size of the operations of its largest refused attempt.
    bytes: u64,
    /// Whether the latest attempt was the one that was refused.
    is_fresh: bool,
}

/// Gives turns to the members of an attempt that a participant may have refused for lack of a permit.
pub fn note_refusal(attempt: &mut TxnAttempt, context: &TxnContext<'_>) {
    let bytes = attempt.operation_bytes();
    if context.level < PREPARE_TURNS_FROM || bytes < LONG_REQUEST_BYTES {
        return;
    }
    for member in &mut attempt.group.members {
        let seniority = Seniority { since_ms: context.date_ms, coordinator: context.shard, arrival: member.number };
        let turn = member.turn.get_or_insert(Turn { seniority, bytes: 0, is_fresh: true });
        turn.is_fresh = true;
        turn.bytes = turn.bytes.max(bytes as u64);
    }
}

fn turn_of(attempt: &TxnAttempt) -> Option<Turn> {
    attempt.group.members.iter().filter_map(|member| member.turn).min()
}

/// Announces the turn of a new attempt, unless the one before it failed for another reason. A request that gets no lock must not keep
/// others waiting for memory.
pub fn begin(attempt: &mut TxnAttempt, actions: &mut TxnActions) {
    let mut is_fresh = false;
    for turn in attempt.group.members.iter_mut().filter_map(|member| member.turn.as_mut()) {
        is_fresh |= std::mem::take(&mut turn.is_fresh);
    }
    if is_fresh {
        announce(attempt, actions);
    }
}

/// Tells the participants of an attempt about its turn, if it has one. They forget a turn that is not announced again.
pub fn announce(attempt: &TxnAttempt, actions: &mut TxnActions) {
    let Some(Turn { seniority, bytes, .. }) = turn_of(attempt) else { return };
    if planted::is(Bug::TurnNotAnnounced) {
        return;
    }
    for (shard, _) in attempt.needs() {
        actions.send(shard, Addressee::Leader, TxnBody::Turn { name: attempt.name(), seniority, bytes });
    }
}

/// Lets the next request go as soon as this attempt is decided.
pub fn end(attempt: &TxnAttempt, actions: &mut TxnActions) {
    let Some(Turn { seniority, .. }) = turn_of(attempt) else { return };
    for (shard, _) in attempt.needs() {
        actions.send(shard, Addressee::Leader, TxnBody::TurnEnded { seniority });
    }
}
