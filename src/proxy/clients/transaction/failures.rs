//! Attributes the errors in the reply to `EXEC` to the commands that caused them.

use super::{ReplyPlan, Transaction};
use crate::protocol::command::CommandRow;
use crate::protocol::resp::reply_scan::{array, is_error};
use crate::proxy::process::CommandStats;

impl Transaction {
    /// Records the command of the request that was queued last, unless that has one already.
    pub(in crate::proxy::clients) fn label_queued(&mut self, command: CommandRow) {
        if let Some(queue) = self.queue.as_mut().filter(|queue| !queue.broken) {
            queue.plan.commands.resize(queue.count, command);
        }
    }
}

impl ReplyPlan {
    /// The commands that the proxy answers itself, in their order.
    pub fn local_commands(&self) -> impl Iterator<Item = CommandRow> {
        self.commands
            .iter()
            .zip(&self.locations)
            .filter(|(_, location)| location.is_some())
            .map(|(command, _)| *command)
    }

    /// Counts the errors among the replies in a shard's `answer`.
    pub fn count_shard_errors(&self, answer: &[u8], stats: &CommandStats) {
        if memchr::memchr2(b'-', b'!', answer).is_none() {
            return;
        }
        let is_local = |at: usize| self.locations.get(at).is_some_and(Option::is_some);
        let commands = self.commands.iter().enumerate().filter(|(at, _)| !is_local(*at));
        for (reply, (_, command)) in array(answer).unwrap_or_default().into_iter().zip(commands) {
            if is_error(reply) {
                stats.failed_in_transaction(*command, reply);
            }
        }
    }
}
