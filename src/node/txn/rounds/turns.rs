//! Lets the workers whose rounds keep conflicting take turns (docs/internals/rounds.md). Turns are not logged, because only locks provide
//! safety.

use std::collections::VecDeque;
use std::time::Duration;

use crate::net::Moment;
use crate::node::answers::{Client, Ticket};
use crate::node::txn::{TxnAction, TxnActions, TxnContext};
use crate::protocol::internal::frame::RefusalReason;

/// A turn ends after this time, plus the round trips of a stage, even if its worker has not said so.
const TURN_MAX: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct Turns {
    current: Option<(Client, Moment)>,
    waiting: VecDeque<Ticket>,
}

impl Turns {
    pub fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Queues a worker. One that has stopped waiting for its earlier request loses that place.
    pub fn ask(&mut self, ticket: Ticket, actions: &mut TxnActions) {
        self.end(ticket.sender(), actions);
        self.waiting.push_back(ticket);
    }

    /// Ends a worker's turn, or its wait.
    pub fn end(&mut self, worker: Client, actions: &mut TxnActions) {
        self.current.take_if(|(holder, _)| *holder == worker);
        if let Some(ticket) =
            self.waiting.iter().position(|it| it.sender() == worker).and_then(|at| self.waiting.remove(at))
        {
            actions.0.push(TxnAction::Reply(ticket, Vec::new()));
        }
    }

    /// Begins the next turn if the last one is over.
    pub fn review(&mut self, context: &TxnContext<'_>, actions: &mut TxnActions) {
        self.current.take_if(|(_, until)| *until <= context.now);
        while self.current.is_none()
            && let Some(ticket) = self.waiting.pop_front()
        {
            let until = context.now + TURN_MAX + context.round_trip * 3;
            self.current = (context.is_awaited)(ticket).then_some((ticket.sender(), until));
            actions.0.push(TxnAction::Reply(ticket, Vec::new()));
        }
    }

    pub fn refuse_all(self, actions: &mut TxnActions) {
        self.waiting.into_iter().for_each(|ticket| actions.refuse(ticket, RefusalReason::NotLeader));
    }
}
