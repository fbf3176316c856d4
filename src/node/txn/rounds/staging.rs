//! Decides which items of a [`Stage`] a leader takes. A stage never waits: it leaves out what cannot be locked now.
//!
//! Invariant: nothing that is known before an item's keys are locked can refuse it later. The rest is checked by
//! [`review_part`](crate::keyspace::review_part).

use crate::keyspace::needs_review;
use crate::node::txn::TxnContext;
use crate::node::txn::participant::Participant;
use crate::planted::{self, Bug};
use crate::protocol::command::{Flag, resolve_at};
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::round::{Item, Receipt, Stage, can_be_staged};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::Wire;

/// Which items a leader may take, whatever their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Openness {
    All,
    /// During a lull: not those of requests that have several.
    NoShares,
    /// None, and they get this receipt.
    Nothing(Receipt),
}

/// What a leader has taken of a stage.
#[derive(Debug, Default)]
pub struct Taken {
    pub receipts: Vec<Receipt>,
    /// The encoded items.
    pub items: Vec<u8>,
    /// One for each key of each item.
    pub locks: Vec<KeyLock>,
    pub has_shares: bool,
    pub needs_review: bool,
}

impl Taken {
    pub fn of(stage: &Stage<'_>, openness: Openness, participant: &Participant, context: &TxnContext<'_>) -> Self {
        let (mut taken, mut spans) = (Self::default(), Vec::new());
        taken.items.reserve(stage.items.len());
        let mut rest = stage.items;
        while let (before, Some(item)) = (rest, Item::take(&mut rest)) {
            let is_cut_off = item.has(Item::FOLLOWS) && taken.receipts.last() != Some(&Receipt::Staged);
            let lock_count = taken.locks.len();
            let receipt = match openness {
                Openness::Nothing(receipt) => receipt,
                Openness::NoShares if item.has(Item::SHARE) => Receipt::Later,
                _ if is_cut_off => Receipt::Later,
                _ if usize::from(item.number) != taken.receipts.len() => Receipt::Unfit,
                _ => taken.lock_keys(item, &mut spans, participant, context),
            };
            if receipt == Receipt::Staged {
                taken.items.extend_from_slice(&before[..before.len() - rest.len()]);
                taken.has_shares |= item.has(Item::SHARE);
            } else {
                taken.locks.truncate(lock_count);
            }
            taken.receipts.push(receipt);
        }
        taken
    }

    /// Adds the locks of an item, up to the first that cannot be taken.
    #[inline]
    fn lock_keys(
        &mut self,
        item: Item<'_>,
        spans: &mut Vec<Span>,
        participant: &Participant,
        context: &TxnContext<'_>,
    ) -> Receipt {
        let (keyspace, database) = (context.keyspace, item.selection.database);
        if parse_array(item.request, spans).is_err() {
            return Receipt::Unfit;
        }
        let (args, limits) = (Args::new(item.request, spans), keyspace.limits());
        let Some(spec) = resolve_at(args, context.level).ok().filter(|spec| can_be_staged(spec, args, database)) else {
            return Receipt::Unfit;
        };
        // Such an item gets its error outside a round.
        let exceeds_quota = context.full_databases.contains(database) && spec.flags.has(Flag::DenyOom);
        if item.request.len() > limits.value_bytes_max as usize || exceeds_quota && !planted::is(Bug::StageIgnoresQuota)
        {
            return Receipt::Unfit;
        }
        for key in spec.key_positions(args).map(|at| args.get(at)) {
            let lock = KeyLock::of_key(database, key, spec.is_write());
            if key.len() > limits.key_bytes_max as usize || !keyspace.owned().contains(lock.slot()) {
                return Receipt::Unfit;
            }
            if !participant.is_open_to_stages(lock.slot()) {
                return Receipt::Later;
            }
            if participant.staged().blocks(lock) && !planted::is(Bug::LocksOverlap) {
                return Receipt::Conflict;
            }
            self.locks.push(lock);
        }
        self.needs_review |= needs_review(spec, args, item.has(Item::SHARE));
        Receipt::Staged
    }
}
