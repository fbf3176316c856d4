//! Drops the verdicts that no worker has reported as settled, because it has gone, has been idle, or has given up on a shard.
//!
//! Invariant: a verdict is dropped only after each of its shards has ended its part, or has retired.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::net::Moment;
use crate::node::txn::{Addressee, PATIENCE, TxnActions, TxnContext};
use crate::protocol::internal::round::Choice;
use crate::protocol::internal::txn::{TxnBody, TxnStep};
use crate::protocol::wire::Wire;
use crate::topology::{ShardId, WriteId};

/// The interval between two sweeps. A closing shard sweeps more often, because it cannot retire with a verdict.
const INTERVAL: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub struct VerdictSweep {
    last: Moment,
    /// The verdicts at the last sweep.
    seen: BTreeSet<WriteId>,
    /// For each other shard, a lock number below which all parts have ended.
    ended_below: BTreeMap<ShardId, u64>,
}

impl VerdictSweep {
    pub fn is_due(&self, is_closing: bool, now: Moment) -> bool {
        now.since(self.last) >= if is_closing { PATIENCE } else { INTERVAL }
    }

    pub fn note_ended(&mut self, shard: ShardId, below: u64) {
        let known = self.ended_below.entry(shard).or_default();
        *known = below.max(*known);
    }

    /// Drops the old verdicts that are known to be needless, and asks the shards of the others.
    pub fn run(&mut self, context: &TxnContext<'_>, actions: &mut TxnActions) {
        let (verdicts, mut asked) = (context.keyspace.ledger().rounds().verdicts(), BTreeSet::new());
        let may_need = |choice: &Choice<'_>| {
            choice.shard != context.shard
                && !context.is_retired(choice.shard)
                && self.ended_below.get(&choice.shard).is_none_or(|below| choice.lock >= *below)
        };
        for (round, verdict) in verdicts.iter().filter(|(round, _)| self.seen.contains(round)) {
            let shards = Vec::from_iter(Choice::all_in(verdict).filter(may_need).map(|choice| choice.shard));
            if shards.is_empty() {
                actions.log(TxnStep::ForgetVerdict { round: *round }, None);
            }
            asked.extend(shards);
        }
        asked.into_iter().for_each(|shard| actions.send(shard, Addressee::All, TxnBody::AskEnded));
        self.seen = verdicts.keys().copied().collect();
        self.last = context.now;
    }
}
