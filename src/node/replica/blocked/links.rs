//! The proxy connections over which a leader has accepted blocking commands, and which of them it has to detach
//! (docs/internals/consistency.md: live waiters, R18).
//!
//! Invariant: every proxy's waiter that is attached at the end of the leader's log belongs to a connection that is listed here, or
//! [`BlockedLinks::due`] reports all connections.
//!
//! The leader logs `Detach` ahead of the other entries of its turn, so a push that arrives later cannot overtake it.

use std::collections::BTreeMap;

use crate::keyspace::WaiterLink;
use crate::net::Moment;
use crate::node::TICK;
use crate::node::answers::{Answers, Ticket};
use crate::planted::{self, Bug};
use crate::topology::Term;

/// The connections that may have attached waiters.
#[derive(Debug, Default)]
pub struct BlockedLinks {
    /// The term in which this leader has detached the waiters of its predecessors.
    term: Option<Term>,
    /// A representative ticket for each connection.
    links: BTreeMap<WaiterLink, Ticket>,
    /// When all connections were last found alive, and how many the node had closed by then.
    checked: Option<(Moment, u64)>,
}

impl BlockedLinks {
    /// Registers the connection of a blocking command that is about to be proposed. Clients of the node's own port get no link: they
    /// cannot retry, so their waits are cancelled when they disconnect.
    pub fn register(&mut self, ticket: Ticket) -> WaiterLink {
        if !ticket.is_of_proxy() {
            return WaiterLink::UNKNOWN;
        }
        let link = WaiterLink(ticket.connection_generation);
        self.links.insert(link, ticket);
        link
    }

    /// The connections to detach now; `None` stands for all. Each is reported until [`Self::detached`] is called for it.
    pub fn due(&mut self, term: Term, now: Moment, answers: &dyn Answers) -> Vec<Option<WaiterLink>> {
        if planted::is(Bug::WaitersSurviveElection) {
            self.term = Some(term);
        }
        if self.term != Some(term) {
            return vec![None];
        }
        let is_recent = |(at, closed)| now.since(at) < TICK && closed == answers.closed_connections();
        if self.links.is_empty() || self.checked.is_some_and(is_recent) {
            return Vec::new();
        }
        let lost = self.links.iter().filter(|(_, ticket)| !answers.is_awaited(**ticket, now));
        let lost: Vec<_> = lost.map(|(link, _)| Some(*link)).collect();
        self.checked = lost.is_empty().then(|| (now, answers.closed_connections()));
        lost
    }

    /// Whether nothing can come [due](Self::due) in this term, unless a connection is registered.
    pub fn is_idle(&self, term: Term) -> bool {
        self.term == Some(term) && self.links.is_empty()
    }

    /// Called when the entry that detaches a connection, or all connections, is in the log.
    pub fn detached(&mut self, term: Term, link: Option<WaiterLink>) {
        match link {
            Some(link) => drop(self.links.remove(&link)),
            None => self.term = Some(term),
        }
    }
}
