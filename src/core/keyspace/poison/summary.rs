//! Describes an entry to an operator: its kind, its commands, and what skipping it would lose.

use crate::keyspace::Entry;
use crate::protocol::command::{Route, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::txn::{LockDecision, Operation, TxnStep};
use crate::protocol::reports::poison::EntrySummary;
use crate::protocol::resp::request::Args;
use crate::protocol::script::CallHead;
use crate::protocol::wire::Wire;
use crate::topology::{Database, Selection};

/// The most commands that a summary names.
const COMMANDS_MAX: usize = 5;

/// What is lost if an entry is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipEffect {
    /// A client's request or transaction never takes effect.
    DropsRequest,
    /// A cross-shard transaction is aborted on all shards.
    AbortsTransaction,
    /// A cross-shard transaction or a round that has committed lacks its part in this shard.
    DropsWriteSet,
}

/// Adds a command's name, unless it is known or there are enough.
fn add_name(names: &mut Vec<String>, args: Args<'_>) {
    let Some(spec) = resolve(args).ok().filter(|_| names.len() < COMMANDS_MAX) else { return };
    // All calls have one form in the log, whichever command the client has sent.
    let name = match CallHead::of(args).filter(|_| spec.route == Route::Script) {
        Some(call) if call.function.is_empty() => "EVAL".to_owned(),
        Some(_) => "FCALL".to_owned(),
        None => spec.name.to_uppercase().replace('|', " "),
    };
    if !names.contains(&name) {
        names.push(name);
    }
}

/// The names of a request's first few distinct commands.
pub fn command_names(body: RequestBody<'_>) -> Vec<String> {
    let mut names = Vec::new();
    body.any_command(&mut Vec::new(), |args| {
        add_name(&mut names, args);
        false
    });
    names
}

impl<'a> Entry<'a> {
    /// The client's request, if this is one.
    pub(super) const fn request_body(&self) -> Option<RequestBody<'a>> {
        match *self {
            Self::Write { request, .. } | Self::Block { request, .. } => Some(RequestBody::Command(request)),
            Self::Exec { body, .. } => Some(RequestBody::Transaction(body)),
            Self::Split { body, .. } => Some(RequestBody::Split(body)),
            Self::Cover { body, .. } => Some(RequestBody::Cover(body)),
            _ => None,
        }
    }

    pub(super) fn txn_step(&self) -> Option<TxnStep<'a>> {
        if let Self::CrossShard { step, .. } = self { TxnStep::decoded(step) } else { None }
    }

    /// The decisions of a commit record. Other entries have none.
    pub fn lock_decisions(&self) -> Vec<LockDecision<'a>> {
        match self.txn_step() {
            Some(TxnStep::Decide { decisions, .. } | TxnStep::DecideGroup { decisions, .. }) => {
                LockDecision::all_in(decisions).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The operations of all its write sets.
    fn operations(&self) -> Vec<Operation<'a>> {
        if let Some(TxnStep::Finish { work, .. }) = self.txn_step() {
            return Operation::all_in(work).collect();
        }
        let operations = |(LockDecision::Here { work, .. } | LockDecision::There { work, .. })| Operation::all_in(work);
        self.lock_decisions().into_iter().flat_map(operations).collect()
    }

    /// Visits the commands of its request or its write sets.
    fn each_command(&self, mut visit: impl FnMut(Args<'_>, Selection)) {
        let of_operation = |operation| match operation {
            Operation::Command { selection, request, .. } => Some((RequestBody::Command(request), selection)),
            _ => None,
        };
        let own = self.request_body().map(|body| (body, self.selection()));
        let mut spans = Vec::new();
        for (body, selection) in own.into_iter().chain(self.operations().into_iter().filter_map(of_operation)) {
            body.any_selected(selection, &mut spans, |args, selection| {
                visit(args, selection);
                false
            });
        }
    }

    /// `None` if it cannot be skipped, because later entries or other shards depend on it.
    pub fn skip_effect(&self) -> Option<SkipEffect> {
        match self.txn_step() {
            Some(TxnStep::Decide { .. } | TxnStep::DecideGroup { .. }) => Some(SkipEffect::AbortsTransaction),
            Some(TxnStep::Finish { .. } | TxnStep::Run { .. }) => Some(SkipEffect::DropsWriteSet),
            _ => self.request_body().map(|_| SkipEffect::DropsRequest),
        }
    }

    pub fn summary(&self) -> EntrySummary {
        let mut commands = Vec::new();
        self.each_command(|args, _| add_name(&mut commands, args));
        EntrySummary { kind: self.kind_name().to_owned(), commands, is_skippable: self.skip_effect().is_some() }
    }

    /// The keys that it names, in order and without duplicates. A script may use others too.
    pub fn named_keys(&self) -> Vec<(Database, Vec<u8>)> {
        let operations = self.operations();
        let mut keys = Vec::from_iter(operations.iter().filter_map(Operation::key).map(|(db, key)| (db, key.to_vec())));
        self.each_command(|args, selection| {
            let named = resolve(args).map(|spec| spec.full_keys(args, selection)).unwrap_or_default();
            keys.extend(named.into_iter().map(|(database, key, _)| (database, key.to_vec())));
        });
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    fn kind_name(&self) -> &'static str {
        match self {
            Self::Write { .. } | Self::Split { .. } | Self::Cover { .. } | Self::Block { .. } => "write",
            Self::Exec { .. } => "transaction",
            Self::CrossShard { .. } => match self.txn_step() {
                Some(TxnStep::Decide { .. } | TxnStep::DecideGroup { .. }) => "cross-shard commit",
                Some(TxnStep::Finish { .. }) => "cross-shard write set",
                Some(TxnStep::Run { .. }) => "part of a round",
                _ => "cross-shard step",
            },
            Self::Reject { .. } | Self::Guard { .. } => "rejection of a write",
            Self::Tick { .. } | Self::Clock { .. } => "clock update",
            Self::Sweep { .. } | Self::Expire { .. } => "expiry",
            Self::Tier { .. } | Self::Ceiling { .. } | Self::Resume { .. } => "memory limit",
            Self::Evict { .. } => "eviction",
            Self::Mark { .. } | Self::ScriptSum { .. } => "verification",
            Self::Source { .. } => "script source",
            Self::Move { .. } => "slot move",
            Self::Queue { .. } => "queue upkeep",
            Self::Detach { .. } | Self::Cancel { .. } => "end of a wait",
        }
    }
}
