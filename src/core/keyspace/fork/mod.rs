//! Forks: copy-on-write copies of a keyspace that execute slow commands on another thread (docs/internals/threads.md).
//!
//! A read gets a copy of the slots that it uses. A write gets a copy of the whole replicated state, which then replaces the original.
//! `estimate` predicts what is slow, from the prices in `cost::worst_case`, and `attempt` measures the rest as it runs. `turn` limits
//! their sum. `work` counts the same steps by slot.
//!
//! Invariant: whether a command runs on a fork changes neither its reply nor the replicated state. So each replica decides for itself.

mod attempt;
mod estimate;
#[cfg(test)]
mod tests;
mod turn;
mod work;

pub(super) use attempt::Attempt;
pub(super) use estimate::may_exceed_estimate;
pub use estimate::{SLOW_STEPS, SlowLimit};
pub(super) use turn::TurnWork;
pub use work::SlotWork;

use super::commands::tasks::QueueNews;
use super::store::garbage::Garbage;
use super::store::last_transactions::LastTransactions;
use crate::keyspace::Keyspace;
use crate::keyspace::call::events::Recorder;
use crate::keyspace::search::Indexes;
use crate::protocol::command::{Route, resolve};
use crate::protocol::resp::request::Args;
use crate::topology::{Selection, Slot};

impl Keyspace {
    /// A copy that can apply a [slow](Self::is_slow) entry, at about the cost of [`freeze`](Self::freeze).
    pub fn fork(&self) -> Self {
        Self {
            store: self.store.fork(),
            blocking: self.blocking.clone(),
            reply_cache: self.reply_cache.clone(),
            moves: self.moves.clone(),
            ledger: self.ledger.clone(),
            scripts: self.scripts.fork(),
            eviction: self.eviction.fork(),
            tiering: self.tiering.fork(),
            indexes: Indexes::of_fork(),
            last_transactions: LastTransactions::default(),
            // A client may subscribe while the entry runs.
            recorder: Recorder::of_everything(),
            queue_news: QueueNews::default(),
            garbage: Garbage::default(),
            buffers: None,
            work: self.work.clone(),
            read_limit: self.read_limit,
            time_jump_ms: 0,
        }
    }

    /// Takes over the replicated state of a fork and what its entry has produced, and keeps this replica's local state. `fork` is left
    /// with the old state, which may be slow to free.
    ///
    /// No entry may have been applied here since the fork was made. Call [`Self::drop_unrecorded`] before taking the notices.
    pub fn adopt(&mut self, fork: &mut Self) {
        let Self {
            store,
            blocking,
            reply_cache,
            moves,
            ledger,
            scripts,
            recorder,
            queue_news,
            garbage,
            time_jump_ms,
            indexes,
            last_transactions,
            eviction: _,
            tiering: _,
            buffers: _,
            work: _,
            read_limit: _,
        } = fork;
        std::mem::swap(&mut self.store, store);
        std::mem::swap(&mut self.blocking, blocking);
        std::mem::swap(&mut self.reply_cache, reply_cache);
        std::mem::swap(&mut self.moves, moves);
        std::mem::swap(&mut self.ledger, ledger);
        std::mem::swap(&mut self.garbage, garbage);
        self.time_jump_ms += *time_jump_ms;
        self.scripts.adopt(scripts);
        self.indexes.adopt(indexes);
        self.last_transactions.adopt(last_transactions);
        self.recorder.adopt(recorder);
        self.queue_news.adopt(queue_news);
    }

    /// A copy on which a read gets the reply that it would get here. Pass its [reads](Self::take_reads) to [`Self::adopt_reads`].
    pub fn fork_for_read(&self, args: Args<'_>, selection: Selection) -> Self {
        if resolve(args).is_ok_and(|spec| spec.route == Route::Script) {
            return self.fork_for_script(args);
        }
        let names_all_keys = |spec: &&crate::protocol::command::CommandSpec| {
            let has_patterns = spec.is_sort() && (2..args.len()).any(|at| args.is(at, "by") || args.is(at, "get"));
            spec.key_positions(args).next().is_some() && !has_patterns && spec.queue.is_none()
        };
        if let Some(spec) = resolve(args).ok().filter(names_all_keys) {
            return self.fork_of(spec.slots(args, selection));
        }
        let mut fork = Self { store: self.store.fork(), ledger: self.ledger.clone(), ..Self::new(self.seed()) };
        self.lend_index(args, &mut fork);
        fork.read_limit = self.read_limit;
        fork.track_reads_for(self);
        fork
    }

    /// A script may use any key, and its source may be in this replica's cache only.
    fn fork_for_script(&self, args: Args<'_>) -> Self {
        let mut fork = self.fork();
        fork.track_reads_for(self);
        fork.take_source_from(self, args);
        fork
    }

    /// A copy with only the data of these slots, and no locks.
    pub(super) fn fork_of(&self, slots: impl Iterator<Item = Slot>) -> Self {
        let mut fork = Self::new(self.seed());
        fork.store.share(&self.store, slots);
        fork.read_limit = self.read_limit;
        fork.track_reads_for(self);
        fork
    }
}
