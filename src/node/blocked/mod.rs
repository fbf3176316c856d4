//! The requests of blocked clients that a leader holds: whom to answer once the state says what became of them.
//!
//! Who waits is in the state, on every replica; this is only the way back. When leadership goes, all are refused and their
//! proxies ask the next leader under the same names. The leader detaches the waiters of a proxy that has died or stalled, and refuses their
//! requests so that a proxy that recovers sends them again. A waiter whose request nobody holds for a while is cancelled.
//!
//! Invariant: every name here waits in the state. One that has no ticket, or whose ticket nobody awaits, has a moment from
//! which on it counts as gone.

mod links;
mod returning;

use std::collections::BTreeMap;
use std::time::Duration;

use self::links::BlockedLinks;
use self::returning::{Resent, Returning};
use super::answers::Ticket;
use super::machine::EntryOutcome;
use super::replica::{Replica, Turn};
use crate::keyspace::{CachedAnswer, DETACHING_FROM, Entry, Keyspace, Served};
use crate::net::Moment;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::request_kind::WriteKind;
use crate::topology::{LogIndex, LogTime, WriteId};

/// How long a waiter that is not detached may be without a connection before it is cancelled.
const LOST_MAX: Duration = Duration::from_secs(1);
/// How long a waiter keeps its place after an election, or after it was detached.
const PLACE_KEPT: Duration = Duration::from_secs(10);
/// How many waits are ended in one go.
const GONE_MAX: usize = 1024;

/// Who holds the requests of blocked clients.
#[derive(Debug, Default)]
pub struct Blocked {
    requests: BTreeMap<WriteId, Request>,
    /// The connections that they came over.
    pub links: BlockedLinks,
    returning: Returning,
    /// How many connections the node had closed when the requests were last checked.
    closed: u64,
    /// When those who wait for tasks are to be tried.
    pub alarms: super::replica::waking::Alarms,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    ticket: Option<Ticket>,
    gone_at: Option<Moment>,
    /// Whether it came back, and has waited for the others.
    has_returned: bool,
}

impl Request {
    const fn is_away(&self) -> bool {
        self.ticket.is_none() && !self.has_returned
    }
}

impl Blocked {
    /// How many requests are known of.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// A request waits. Returns the ticket that it had before: it was sent again.
    pub fn hold(&mut self, id: WriteId, ticket: Ticket) -> Option<Ticket> {
        let held = Request { ticket: Some(ticket), gone_at: None, has_returned: false };
        self.requests.insert(id, held).and_then(|before| before.ticket)
    }

    /// A request waits that nobody here may have asked for.
    pub fn without_ticket(&mut self, id: WriteId, now: Moment) {
        self.requests.entry(id).or_insert(Request {
            ticket: None,
            gone_at: Some(now + PLACE_KEPT),
            has_returned: false,
        });
    }

    /// A waiter was detached. Returns the ticket to refuse.
    fn detach(&mut self, id: WriteId, now: Moment) -> Option<Ticket> {
        let request = self.requests.get_mut(&id)?;
        request.gone_at = Some(now + PLACE_KEPT);
        request.ticket.take()
    }

    /// The request has its answer.
    pub fn end(&mut self, id: WriteId) -> Option<Ticket> {
        self.requests.remove(&id)?.ticket
    }

    /// This replica leads from now on: all who wait have to be asked for again.
    pub fn lead(&mut self, waiters: impl Iterator<Item = WriteId>, now: Moment) {
        waiters.for_each(|id| self.without_ticket(id, now));
    }

    /// This replica does not lead any more.
    pub fn release(&mut self) -> Vec<Ticket> {
        self.links = BlockedLinks::default();
        let held = std::mem::take(&mut self.requests).into_values().filter_map(|request| request.ticket);
        held.chain(self.returning.take().map(|request| request.ticket)).collect()
    }

    /// Those who are taken for gone now. They stay until the end of their wait is logged.
    pub fn gone(&mut self, now: Moment, is_awaited: impl Fn(Ticket) -> bool) -> Vec<WriteId> {
        let mut gone = Vec::new();
        for (id, request) in &mut self.requests {
            match (request.ticket.is_some_and(&is_awaited), request.gone_at) {
                (true, _) => request.gone_at = None,
                (false, None) if request.ticket.is_some_and(|it| !it.is_of_proxy()) && gone.len() < GONE_MAX => {
                    gone.push(*id);
                    request.gone_at = Some(now + LOST_MAX);
                }
                (false, None) => request.gone_at = Some(now + LOST_MAX),
                (false, Some(at)) if at <= now && gone.len() < GONE_MAX => {
                    gone.push(*id);
                    // Should that be lost, it is said again.
                    request.gone_at = Some(now + LOST_MAX);
                }
                (false, Some(_)) => {}
            }
        }
        gone
    }
}

impl Replica {
    /// Requests of blocked clients that are held here.
    pub fn blocked(&self) -> usize {
        self.blocked.len()
    }

    /// Whether a request has a name that the state knows: it is asked for again, and gets what it got or waits on.
    pub(super) fn was_taken(&self, kind: &WriteKind) -> bool {
        let keyspace = self.machine.keyspace();
        kind.named().is_some_and(|named| keyspace.is_some_and(|keyspace| keyspace.knows_write(named.identity.id)))
    }

    /// Whether a write is of so long ago that it would not be executed at `time`.
    pub(super) fn is_forgotten(&self, kind: &WriteKind, time: LogTime) -> bool {
        let keyspace = self.machine.keyspace();
        kind.named().is_some_and(|named| keyspace.is_some_and(|keyspace| keyspace.would_refuse(named.identity, time)))
    }

    /// Answers the blocked clients that the last entry served or let go.
    pub(super) fn answer_blocked(&mut self, index: LogIndex, outcome: EntryOutcome, turn: &mut Turn<'_>) {
        if let EntryOutcome::Waits(id) = outcome
            && self.leading.is_some()
        {
            self.blocked.without_ticket(id, turn.now);
        }
        for Served { id, answer } in self.machine.take_served() {
            match (self.blocked.end(id), answer) {
                (Some(ticket), CachedAnswer::Reply(reply)) => {
                    self.counts.writes += 1;
                    turn.answers.reply(ticket, index, &reply);
                }
                (Some(ticket), CachedAnswer::Gone) => self.refuse(ticket, RefusalReason::Cancelled, turn),
                (None, _) => {}
            }
        }
    }

    /// Answers the blocked clients that the last entry detached or let go: their proxies ask the slot's owner, with the same write IDs.
    pub(super) fn answer_parted(&mut self, turn: &mut Turn<'_>) {
        for (id, slot) in self.machine.take_parted() {
            if self.machine.keyspace().is_some_and(|keyspace| keyspace.waiter_slot(id).is_some()) {
                self.ask_for_return(id, turn);
            } else if let Some(ticket) = self.blocked.end(id) {
                self.redirect(ticket, self.location(slot), turn);
            }
        }
    }

    /// A waiter was detached. Its proxy is made to send the request again; for a client of the node's own port, the leader does.
    fn ask_for_return(&mut self, id: WriteId, turn: &mut Turn<'_>) {
        let ticket = self.blocked.requests.get(&id).and_then(|request| request.ticket);
        if ticket.is_some_and(|ticket| !ticket.is_of_proxy()) {
            let entry = self.machine.keyspace().and_then(|keyspace| keyspace.reattachment(id, self.entry_level()));
            self.propose_encoded(entry);
        } else if let Some(ticket) = self.blocked.detach(id, turn.now) {
            self.refuse(ticket, RefusalReason::Unknown, turn);
        }
    }

    /// A client's request waits from now on.
    pub(super) fn hold_blocked(&mut self, id: WriteId, ticket: Ticket, turn: &mut Turn<'_>) {
        if self.leading.is_none() {
            // The next leader knows who waits; the proxy asks it.
            return self.refuse(ticket, RefusalReason::NotLeader, turn);
        }
        if let Some(before) = self.blocked.hold(id, ticket) {
            self.refuse(before, RefusalReason::Superseded, turn);
        }
    }

    /// This replica leads from now on: who waits has to be asked for again.
    pub(super) fn await_blocked(&mut self, now: Moment) {
        let waiters = self.machine.keyspace().into_iter().flat_map(Keyspace::waiters).map(|(id, _)| id);
        self.blocked.lead(waiters, now);
    }

    /// Refuses what is held for blocked clients: another leader knows of them.
    pub fn release_blocked(&mut self, turn: &mut Turn<'_>) {
        for ticket in self.blocked.release() {
            self.refuse(ticket, RefusalReason::NotLeader, turn);
        }
    }

    /// As leader: holds back the request of a waiter that nobody holds, until the other such waiters have come back too. `false`: it is
    /// not held back.
    pub(super) fn gather_returning(
        &mut self,
        id: WriteId,
        head: &RequestHead,
        body: &[u8],
        ticket: Ticket,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_away =
            self.blocked.requests.get(&id).is_some_and(Request::is_away) && self.entry_level() >= DETACHING_FROM;
        let Some(place) = self.machine.keyspace().filter(|_| is_away).and_then(|keyspace| keyspace.waiter_place(id))
        else {
            return false;
        };
        let request = Resent { id, head: *head, body: body.into(), ticket };
        if let Some(earlier) = self.blocked.returning.hold(place, request, turn.now) {
            self.refuse(earlier, RefusalReason::Superseded, turn);
        }
        true
    }

    /// As leader, before a turn's entries are proposed: brings the log up to date on which waiters live proxies hold.
    pub(super) fn follow_proxies(&mut self, turn: &mut Turn<'_>) {
        self.detach_unheld(turn);
        if self.blocked.requests.is_empty() && self.blocked.returning.is_empty() {
            return;
        }
        let closed = turn.answers.closed_connections();
        if std::mem::replace(&mut self.blocked.closed, closed) != closed {
            self.cancel_gone(turn);
        }
        let Blocked { requests, returning, .. } = &mut self.blocked;
        if returning.is_due(turn.now, || requests.values().filter(|request| request.is_away()).count()) {
            self.release_returning(turn);
        }
    }

    /// Before the end of a wait is logged: its request must not be overtaken, or a timeout would miss an element that came in time.
    pub(super) fn release_before_cancel(&mut self, id: WriteId, turn: &mut Turn<'_>) {
        let place = self.machine.keyspace().and_then(|keyspace| keyspace.waiter_place(id));
        if place.is_some_and(|place| self.blocked.returning.has(place)) {
            self.release_returning(turn);
        }
    }

    fn release_returning(&mut self, turn: &mut Turn<'_>) {
        for Resent { id, head, body, ticket } in self.blocked.returning.take() {
            self.blocked.requests.entry(id).and_modify(|request| request.has_returned = true);
            self.request(&head, &body, ticket, turn);
        }
    }

    /// Detaches the waiters that no live proxy holds. The entry goes ahead of those
    /// entries, which may push, and again behind them, since they may have blocking commands of the same connection.
    fn detach_unheld(&mut self, turn: &Turn<'_>) {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.entry_level() >= DETACHING_FROM) else { return };
        // It leaves log time alone: the first entry that raises it tells how long leases were paused.
        let (time, term) = (keyspace.log_time(), self.group.term());
        for link in self.blocked.links.due(term, turn.now, &*turn.answers) {
            let (entry, mut data) = (Entry::Detach { time, link }, Vec::new());
            entry.encode(self.entry_level(), &mut data);
            if self.group.propose([data.into()]).is_err() {
                return;
            }
            self.blocked.links.detached(term, link);
            if self.waiting_proposals() > 0 {
                self.propose_own(&entry);
            }
        }
    }

    /// As leader: ends the waits of clients that are gone.
    pub fn cancel_gone(&mut self, turn: &Turn<'_>) {
        let (Some(leading), Some(keyspace)) = (self.leading, self.machine.keyspace()) else { return };
        if self.is_full() {
            return;
        }
        let time = leading.at(turn.now, turn.wall, keyspace.log_time());
        let born = keyspace.log_time();
        let gone = self.blocked.gone(turn.now, |ticket| turn.answers.is_awaited(ticket, turn.now));
        let slots: Vec<_> = gone.into_iter().filter_map(|id| Some((id, keyspace.waiter_slot(id)?))).collect();
        for (id, slot) in slots {
            let identity = Identity { id, low: 0, born };
            self.propose_own(&Entry::Cancel { time, how: CancelHow::Gone, resp3: false, slot, identity });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{SessionId, ShardId};

    fn ticket(id: u64) -> Ticket {
        Ticket { connection: 0, connection_generation: 0, id, client: 0, generation: 0, shard: ShardId(1) }
    }

    fn name(sequence: u64) -> WriteId {
        WriteId { session: SessionId(1), sequence }
    }

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    #[test]
    fn a_client_that_comes_back_in_time_is_not_gone() {
        let mut blocked = Blocked::default();
        for id in 1..=4 {
            assert_eq!(blocked.hold(name(id), ticket(id)), None);
        }
        let lost = |ticket: Ticket| ticket.id >= 3;
        assert_eq!(blocked.gone(at(100), lost), []);
        assert_eq!(blocked.gone(at(1099), lost), []);
        assert_eq!(blocked.hold(name(2), ticket(20)), Some(ticket(2)), "sent again over another connection");
        assert_eq!(blocked.gone(at(1100), lost), [name(1)]);
        assert_eq!(blocked.gone(at(1101), lost), [], "said once");
        assert_eq!(blocked.gone(at(2100), lost), [name(1)], "and again while nothing came of it");
        assert_eq!(blocked.gone(at(2101), |_| true), [], "it was only silent");
        assert_eq!(blocked.gone(at(9999), |_| true), []);
        assert_eq!((blocked.end(name(1)), blocked.end(name(1))), (Some(ticket(1)), None));
        assert_eq!(blocked.len(), 3);
    }

    #[test]
    fn after_an_election_everybody_has_more_time() {
        let mut blocked = Blocked::default();
        blocked.hold(name(1), ticket(1));
        assert_eq!(blocked.release(), [ticket(1)]);
        blocked.lead([name(1), name(2)].into_iter(), at(1000));
        blocked.hold(name(2), ticket(2));
        blocked.without_ticket(name(2), at(2000));
        assert_eq!(blocked.gone(at(10_999), |_| true), []);
        assert_eq!(blocked.gone(at(11_000), |_| true), [name(1)]);
    }
}
