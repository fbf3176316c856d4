//! Decides what an `EXEC` must wait for, and how it is answered. `exec` carries that out.

use crate::protocol::command::{Category, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{ReplyPlan, Transaction};
use crate::proxy::routing::wants_key_counts;

/// What follows from a transaction's own commands, whatever else its client has in flight.
pub struct ExecRules {
    /// Whether its connection commands run later, in their turn.
    pub is_deferred: bool,
    /// Whether it has connection commands that run at once, and so must not overtake deferred ones.
    pub runs_commands_now: bool,
    /// Whether all earlier requests must be answered before it is sent.
    pub follows_all_replies: bool,
    /// Whether later requests wait for its answer.
    pub is_awaited: bool,
    pub logs_messages: bool,
    pub may_publish: bool,
    pub may_stray: bool,
}

impl ExecRules {
    /// Redis servers tie watches to a connection, which matters if the shards `are_external`.
    #[inline]
    pub fn of(transaction: &Transaction, can_defer: impl FnOnce() -> bool, are_external: bool) -> Self {
        let is_of_messages = |spec: &CommandSpec, _: Args<'_>| spec.categories.has(Category::PubSub);
        let local = transaction.plan().filter(|plan| !plan.is_shards_alone());
        let is_deferred = local.is_some() && can_defer();
        let runs_commands_now = local.is_some() && !is_deferred;
        let holds_connection = are_external && transaction.watches();
        let logs_messages = transaction.logs_messages();
        Self {
            is_deferred,
            runs_commands_now,
            follows_all_replies: holds_connection || local.is_some_and(|plan| plan.any_local(is_of_messages)),
            is_awaited: runs_commands_now || holds_connection,
            logs_messages,
            may_publish: logs_messages || transaction.scripts.may_publish,
            may_stray: transaction.scripts.may_stray,
        }
    }

    /// How a transaction that concerns no shard is answered.
    pub fn local_answer(&self, plan: &ReplyPlan, can_count_keys: impl FnOnce() -> bool) -> LocalAnswer {
        if self.is_deferred || plan.any_local(|spec, _| spec.name == "client|unblock") {
            LocalAnswer::InTurn
        } else if plan.any_local(wants_key_counts) && can_count_keys() {
            LocalAnswer::WithKeyCounts
        } else {
            LocalAnswer::AtOnce
        }
    }
}

pub enum LocalAnswer {
    /// Its commands run when its answer is due.
    InTurn,
    /// After the shards have reported their numbers of keys.
    WithKeyCounts,
    AtOnce,
}
