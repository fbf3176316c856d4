//! Follower messages that need not wait for a disk sync.
//!
//! raft-rs holds back all messages until earlier entries are persisted. But writing a large value may outlast the election timeout,
//! and a leader that receives nothing in that time considers its followers dead. A heartbeat response confirms only the term, not the log,
//! so it can be sent as soon as the term is on disk. A ReadIndex request promises nothing, so it never waits.

use raft::eraftpb::MessageType;

use super::Message;
use crate::topology::Term;

/// The term that is known to be on disk.
#[derive(Debug)]
pub(super) struct DurableTerm {
    term: Term,
    /// The number of the `Ready` that persists the newest term, and that term.
    next: (u64, Term),
}

impl DurableTerm {
    /// Starts from the term found on disk.
    pub(super) const fn of(term: Term) -> Self {
        Self { term, next: (0, term) }
    }

    /// Records that the `Ready` with this number was collected in this term.
    pub(super) fn collected(&mut self, number: u64, term: Term) {
        if self.next.1 != term {
            self.next = (number, term);
        }
    }

    /// Records that every `Ready` up to this number is on disk.
    pub(super) const fn persisted(&mut self, number: u64) {
        if self.next.0 <= number {
            self.term = self.next.1;
        }
    }

    /// Whether a message may be sent now.
    pub(super) fn may_go(&self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse => Term(message.term) == self.term,
            MessageType::MsgReadIndex => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_waits_for_its_term_and_for_nothing_else() {
        let message = |kind, term| {
            let mut message = Message { term, ..Message::default() };
            message.set_msg_type(kind);
            message
        };
        let mut terms = DurableTerm::of(Term(5));
        let answers =
            |terms: &DurableTerm| [5, 6, 7].map(|t| terms.may_go(&message(MessageType::MsgHeartbeatResponse, t)));
        terms.collected(1, Term(5));
        assert_eq!(answers(&terms), [true, false, false]);
        terms.collected(2, Term(6));
        terms.collected(3, Term(6));
        terms.persisted(1);
        assert_eq!(answers(&terms), [true, false, false]);
        terms.persisted(2);
        assert_eq!(answers(&terms), [false, true, false]);
        terms.collected(4, Term(7));
        terms.persisted(3);
        assert_eq!(answers(&terms), [false, true, false]);
        assert!(!terms.may_go(&message(MessageType::MsgAppendResponse, 6)));
        assert!(terms.may_go(&message(MessageType::MsgReadIndex, 0)));
    }
}
