//! A [batch] at its coordinator. It waits and commits as one request, and its items run as consecutive members of an execution.
//!
//! Invariant: the first item never fails because of a shard or slot that only later items need. The batch is *shortened* to that item
//! instead, and the proxy sends the others again.

use super::attempt::TxnRequest;
use crate::keyspace::ExecutionStart;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::txn::batch::{self, Item, Pace};
use crate::protocol::script::calls_max;
use crate::topology::Slot;

#[derive(Debug)]
pub struct Batch {
    items: Vec<ExecutionStart>,
    first_slots: Vec<Slot>,
    is_shortened: bool,
}

impl Batch {
    /// Splits a request into its items, if it is a batch, and removes the duplicates from its slots.
    pub fn of(start: &mut ExecutionStart) -> Option<Self> {
        let items = batch::items(&start.body, start.selection);
        let Item { is_transaction, body, .. } = items.first()?;
        let first = if *is_transaction { RequestBody::Transaction(body) } else { RequestBody::Command(body) };
        let mut first_slots = vec![start.slots[0]];
        first.put_slots(start.selection, &mut Vec::new(), &mut first_slots);
        let mut seen = std::collections::BTreeSet::new();
        start.slots.retain(|slot| seen.insert(*slot));
        let items = items.into_iter().zip(0_u64..).map(|(Item { is_transaction, selection, body }, number)| {
            let seed = xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), start.seed);
            ExecutionStart { body: body.into(), is_transaction, selection, slots: Vec::new(), seed, ..*start }
        });
        Some(Self { items: items.collect(), first_slots, is_shortened: false })
    }

    /// The slots that the first item declares.
    pub fn first_slots(&self) -> &[Slot] {
        &self.first_slots
    }
}

impl TxnRequest {
    pub const fn is_batch(&self) -> bool {
        self.batch.is_some()
    }

    /// How many members it adds to an execution.
    pub(super) fn item_count(&self) -> usize {
        self.batch.as_ref().map_or(1, |batch| batch.items.len())
    }

    /// Appends those members.
    pub(super) fn put_starts(&self, starts: &mut Vec<ExecutionStart>) {
        let Some(batch) = &self.batch else { return starts.push(self.start.clone()) };
        let mut slots = self.start.slots.clone();
        let mut date_us = self.start.date_us;
        for item in &batch.items {
            starts.push(ExecutionStart { slots: std::mem::take(&mut slots), date_us, ..item.clone() });
            date_us += calls_max(&item.body) as u64;
        }
    }

    /// Takes the replies of those members, and returns its own. As for a member, an empty reply means that it was deferred.
    pub(super) fn take_reply(
        &self,
        replies: &mut impl Iterator<Item = Vec<u8>>,
        is_first: bool,
        pace: Pace,
    ) -> Vec<u8> {
        let Some(batch) = &self.batch else { return replies.next().unwrap_or_default() };
        let mut prefix: Vec<_> = replies.take(batch.items.len()).collect();
        prefix.truncate(prefix.iter().take_while(|reply| !reply.is_empty()).count());
        if prefix.is_empty() && !is_first {
            return Vec::new();
        }
        batch::encode_reply(if batch.is_shortened || prefix.is_empty() { Pace::Singly } else { pace }, &prefix)
    }

    /// When a batch is shortened if it has not begun, whatever delays it. Its first item then has most of its time left.
    pub(super) fn shortens_at(&self) -> Option<Moment> {
        (self.item_count() > 1).then(|| self.came + self.deadline.since(self.came) / 3)
    }

    /// Drops all items of a batch but the first.
    pub(super) fn shorten(&mut self) {
        let Some(batch) = self.batch.as_mut().filter(|batch| !batch.is_shortened) else { return };
        if planted::is(Bug::BatchNeverShortened) {
            return;
        }
        batch.items.truncate(1);
        batch.is_shortened = true;
        self.start.slots.clone_from(&batch.first_slots);
        self.sure_slots = None;
    }
}
