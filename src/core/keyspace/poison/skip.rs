//! Stands in for an entry that cannot be applied, when a log is replayed outside its Raft group. Replicas never skip.
//!
//! A skip runs no command. It advances log time, releases the locks that the entry would have released, and caches an error under each of
//! its write IDs, so that retries further down the log do nothing.

use crate::keyspace::apply::exactly_once::{part_of, record_slot};
use crate::keyspace::outcome::Applied;
use crate::keyspace::{Entry, Keyspace};
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::txn::{DecidedWrite, LockDecision, TxnStep};
use crate::protocol::internal::{coverage, split};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::wire::Wire;
use crate::topology::Slot;

impl Keyspace {
    /// Skips an entry that has a [`skip_effect`](Entry::skip_effect).
    pub fn skip(&mut self, entry: &Entry<'_>) {
        assert!(entry.skip_effect().is_some(), "only requests and commits can be skipped");
        self.store.advance_time(entry.time());
        let mut writes = entry.write_ids();
        writes.retain(|(identity, _)| !self.knows_write(identity.id) && !planted::is(Bug::SkipCachesNoError));
        self.with_context(|apply, _| {
            for abort in entry.aborts() {
                apply
                    .apply_cross_shard(&abort.encoded(), &mut Vec::new())
                    .expect("a step that was just encoded is understood");
            }
            for (identity, slot) in writes {
                apply.once(Some(identity), slot, &mut Vec::new(), |_, out| {
                    ReplyWriter::new(out, false).error(errors::SKIPPED_BY_OPERATOR);
                    Applied::Reply
                });
            }
        });
    }
}

impl Entry<'_> {
    /// Its write IDs, each with the slot that stores the reply.
    fn write_ids(&self) -> Vec<(Identity, Option<Slot>)> {
        let (selection, mut spans) = (self.selection(), Vec::new());
        let mut first_slot = || self.request_body()?.find_slot(selection, &mut spans, |_| true);
        match (self, self.txn_step()) {
            (&Self::Write { identity: Some(identity), .. }, _)
            | (&Self::Exec { identity: Some(identity), .. }, _)
            | (&Self::Block { identity, .. }, _) => vec![(identity, first_slot())],
            (&Self::Cover { identity: Some(identity), body, .. }, _) => {
                vec![(identity, coverage::split(body).ok().and_then(|(wanted, _)| wanted.slots().next()))]
            }
            (&Self::Split { identity, mut body, .. }, _) => {
                let mut parts = Vec::new();
                while let Some(part) = split::next_part(&mut body, &mut spans) {
                    let slot = record_slot(Args::new(part.request, &spans), selection);
                    parts.push((part_of(identity, part.ordinal), slot));
                }
                parts
            }
            (_, Some(TxnStep::Decide { identity, slot, .. })) => vec![(identity, Some(slot))],
            (_, Some(TxnStep::DecideGroup { members, .. })) => {
                DecidedWrite::all_in(members).map(|member| (member.identity, Some(member.slot))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The steps that release the locks of this shard that it ends, and do nothing else.
    fn aborts(&self) -> Vec<TxnStep<'static>> {
        let abort = |lock| TxnStep::Finish { lock, work: &[] };
        let own = |decision| if let LockDecision::Here { lock, .. } = decision { Some(abort(lock)) } else { None };
        match self.txn_step() {
            Some(TxnStep::Finish { lock, .. }) => vec![abort(lock)],
            Some(TxnStep::Run { identity, counts, .. }) => {
                vec![TxnStep::Run { identity, counts, chosen: &[], verdict: &[] }]
            }
            _ => self.lock_decisions().into_iter().filter_map(own).collect(),
        }
    }
}
