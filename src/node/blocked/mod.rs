//! The leader's side of blocking commands: maps each blocked client's write ID to the ticket that its reply goes to.
//!
//! The waiters themselves are replicated state, and this module holds only their return addresses. On losing leadership, a replica refuses
//! them all, and their proxies retry at the next leader with the same write IDs. The leader detaches the waiters of a dead or stalled
//! proxy, and refuses their requests so that the proxy resends them if it recovers. A waiter that has no live request for a while is
//! cancelled.
//!
//! Invariant: every write ID here is a waiter in the keyspace. One without a ticket, or whose ticket is no longer awaited, has a deadline
//! after which it counts as gone.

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
/// The most waiters cancelled in one batch.
const GONE_MAX: usize = 1024;

/// A leader's table of blocked requests.
#[derive(Debug, Default)]
pub struct Blocked {
    requests: BTreeMap<WriteId, Request>,
    /// The connections that the requests arrived on.
    pub links: BlockedLinks,
    returning: Returning,
    /// How many connections the node had closed when the requests were last checked.
    closed: u64,
    /// The timers that wake clients waiting for tasks.
    pub alarms: super::replica::waking::Alarms,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    ticket: Option<Ticket>,
    gone_at: Option<Moment>,
    /// Whether the request was resent, and has already been held for reordering with the others.
    has_returned: bool,
}

impl Request {
    const fn is_away(&self) -> bool {
        self.ticket.is_none() && !self.has_returned
    }
}

impl Blocked {
    /// The number of blocked requests.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Records a blocked request's ticket. Returns its previous ticket if the request is a retry.
    pub fn hold(&mut self, id: WriteId, ticket: Ticket) -> Option<Ticket> {
        let held = Request { ticket: Some(ticket), gone_at: None, has_returned: false };
        self.requests.insert(id, held).and_then(|before| before.ticket)
    }

    /// Tracks a waiter whose request this leader may not have received.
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

    /// Removes a request that has completed, and returns its ticket.
    pub fn end(&mut self, id: WriteId) -> Option<Ticket> {
        self.requests.remove(&id)?.ticket
    }

    /// Tracks the waiters that a new leader inherits, whose requests must all be resent.
    pub fn lead(&mut self, waiters: impl Iterator<Item = WriteId>, now: Moment) {
        waiters.for_each(|id| self.without_ticket(id, now));
    }

    /// Removes all requests on losing leadership, and returns their tickets.
    pub fn release(&mut self) -> Vec<Ticket> {
        self.links = BlockedLinks::default();
        let held = std::mem::take(&mut self.requests).into_values().filter_map(|request| request.ticket);
        held.chain(self.returning.take().map(|request| request.ticket)).collect()
    }

    /// The waiters that now count as gone. They stay in the table until their cancellation is applied.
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
                    // Retry later, in case the cancellation is lost.
                    request.gone_at = Some(now + LOST_MAX);
                }
                (false, Some(_)) => {}
            }
        }
        gone
    }
}

impl Replica {
    /// The number of blocked requests held here.
    pub fn blocked(&self) -> usize {
        self.blocked.len()
    }

    /// Whether the keyspace knows the request's write ID. Such a retry gets its cached reply, or keeps waiting.
    pub(super) fn was_taken(&self, kind: &WriteKind) -> bool {
        let keyspace = self.machine.keyspace();
        kind.named().is_some_and(|named| keyspace.is_some_and(|keyspace| keyspace.knows_write(named.identity.id)))
    }

    /// Whether a write is too old to be executed at `time`.
    pub(super) fn is_forgotten(&self, kind: &WriteKind, time: LogTime) -> bool {
        let keyspace = self.machine.keyspace();
        kind.named().is_some_and(|named| keyspace.is_some_and(|keyspace| keyspace.would_refuse(named.identity, time)))
    }

    /// Answers the blocked clients that the last entry served or cancelled.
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

    /// Answers the blocked clients that the last entry detached or released. Their proxies retry at the slot's owner with the same write
    /// IDs.
    pub(super) fn answer_parted(&mut self, turn: &mut Turn<'_>) {
        for (id, slot) in self.machine.take_parted() {
            if self.machine.keyspace().is_some_and(|keyspace| keyspace.waiter_slot(id).is_some()) {
                self.ask_for_return(id, turn);
            } else if let Some(ticket) = self.blocked.end(id) {
                self.redirect(ticket, self.location(slot), turn);
            }
        }
    }

    /// Makes a detached waiter's proxy resend its request. For a client of the node's own port, the leader reattaches the waiter itself.
    fn ask_for_return(&mut self, id: WriteId, turn: &mut Turn<'_>) {
        let ticket = self.blocked.requests.get(&id).and_then(|request| request.ticket);
        if ticket.is_some_and(|ticket| !ticket.is_of_proxy()) {
            let entry = self.machine.keyspace().and_then(|keyspace| keyspace.reattachment(id, self.entry_level()));
            self.propose_encoded(entry);
        } else if let Some(ticket) = self.blocked.detach(id, turn.now) {
            self.refuse(ticket, RefusalReason::Unknown, turn);
        }
    }

    /// Holds the ticket of a request that has started to block.
    pub(super) fn hold_blocked(&mut self, id: WriteId, ticket: Ticket, turn: &mut Turn<'_>) {
        if self.leading.is_none() {
            // The next leader knows the waiter, and the proxy retries there.
            return self.refuse(ticket, RefusalReason::NotLeader, turn);
        }
        if let Some(before) = self.blocked.hold(id, ticket) {
            self.refuse(before, RefusalReason::Superseded, turn);
        }
    }

    /// Starts tracking all waiters in the keyspace, whose proxies must resend their requests to this leader.
    pub(super) fn await_blocked(&mut self, now: Moment) {
        let waiters = self.machine.keyspace().into_iter().flat_map(Keyspace::waiters).map(|(id, _)| id);
        self.blocked.lead(waiters, now);
    }

    /// Refuses all blocked requests, to be retried at the new leader.
    pub fn release_blocked(&mut self, turn: &mut Turn<'_>) {
        for ticket in self.blocked.release() {
            self.refuse(ticket, RefusalReason::NotLeader, turn);
        }
    }

    /// On a leader: holds back the resent request of a waiter without a ticket, until the other such waiters have returned too. Returns
    /// whether it was held back.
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

    /// On a leader, before a turn's entries are proposed: updates the log on which waiters belong to live proxies.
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

    /// Releases a held-back request before its cancellation is logged. Otherwise a timeout could miss an element that arrived in time.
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

    /// Detaches the waiters that no live proxy holds. The entry is logged before this turn's proposals, which may push elements, and again
    /// after them, since they may include blocking commands from the same connection.
    fn detach_unheld(&mut self, turn: &Turn<'_>) {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.entry_level() >= DETACHING_FROM) else { return };
        // Do not advance log time: the first entry that does determines how long task leases were paused.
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

    /// On a leader: cancels the waiters whose clients are gone.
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
