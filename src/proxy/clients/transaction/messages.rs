//! Puts a transaction's messages among the requests for its shard, so that they are published if and only if it commits.
//!
//! A transaction that concerns no shard has nothing to commit, so its messages are relayed like any others.

use super::Queue;
use crate::protocol::command::{CommandSpec, command_of};
use crate::protocol::internal::pubsub::{LoggedMessage, MESSAGE_BYTES_MAX, check_channel};
use crate::protocol::resp::request::Args;

fn is_valid_message(spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.publishes() && args.bytes().len() <= MESSAGE_BYTES_MAX && check_channel(args.get(1)).is_ok()
}

impl Queue {
    /// Whether a request is a message that can be logged. The proxy reports the errors of the others.
    pub(super) fn can_log(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        !self.has_subscribed && is_valid_message(spec, args)
    }

    pub(super) fn log_message(&mut self, spec: &CommandSpec, args: Args<'_>) {
        self.logs_messages = true;
        LoggedMessage::sent_as(spec, args).write(&mut self.requests);
    }

    /// Logs the messages that were queued before the first request for a shard.
    pub(super) fn log_earlier_messages(&mut self) {
        if self.has_subscribed {
            return;
        }
        let mut plan = std::mem::take(&mut self.plan);
        let mut spans = Vec::new();
        for location in &mut plan.locations {
            let request = location.as_ref().map(|range| &plan.bytes[range.start as usize..range.end as usize]);
            if let Some((spec, args)) = request.and_then(|request| command_of(request, &mut spans))
                && is_valid_message(spec, args)
            {
                self.log_message(spec, args);
                *location = None;
            }
        }
        if plan.locations.iter().all(Option::is_none) {
            plan.locations.clear();
            plan.bytes.clear();
        }
        self.plan = plan;
    }
}
