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
pub(super) mod waking;

use std::collections::BTreeMap;
use std::time::Duration;

use self::links::BlockedLinks;
use self::returning::{Resent, Returning};
use super::{AppliedLog, Context, Incoming, Proposals, Turn};
use crate::keyspace::{CachedAnswer, Entry, Keyspace, Served, WaiterLink};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::topology::{LogIndex, SlotLocation, WriteId};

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
    links: BlockedLinks,
    returning: Returning,
    /// How many connections the node had closed when the requests were last checked.
    closed: u64,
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
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether there is no request and no connection to watch.
    pub fn is_idle(&self, log: &AppliedLog) -> bool {
        self.requests.is_empty()
            && self.returning.is_empty()
            && (self.links.is_idle(log.group().term()) || log.led_keyspace().is_none())
    }

    /// Records a blocked request's ticket. Returns its previous ticket if the request is a retry.
    fn hold(&mut self, id: WriteId, ticket: Ticket) -> Option<Ticket> {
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
    fn end(&mut self, id: WriteId) -> Option<Ticket> {
        self.requests.remove(&id)?.ticket
    }

    /// Tracks the waiters that a new leader inherits, whose requests must all be resent.
    fn lead(&mut self, waiters: impl Iterator<Item = WriteId>, now: Moment) {
        waiters.for_each(|id| self.without_ticket(id, now));
    }

    /// Removes all requests on losing leadership, and returns their tickets.
    fn release(&mut self) -> Vec<Ticket> {
        self.links = BlockedLinks::default();
        let held = std::mem::take(&mut self.requests).into_values().filter_map(|request| request.ticket);
        held.chain(self.returning.take().map(|request| request.ticket)).collect()
    }

    /// The waiters that now count as gone. They stay in the table until their cancellation is applied.
    fn gone(&mut self, now: Moment, is_awaited: impl Fn(Ticket) -> bool) -> Vec<WriteId> {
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

    /// Registers the connection of a blocking command that is about to be proposed.
    pub fn register_link(&mut self, ticket: Ticket) -> WaiterLink {
        self.links.register(ticket)
    }

    /// Answers a blocked client that the entry at `index` served or cancelled.
    pub fn answer_served(&mut self, Served { id, answer }: Served, index: LogIndex, cx: &mut Context<'_, '_>) {
        match (self.end(id), answer) {
            (Some(ticket), CachedAnswer::Reply(reply)) => {
                cx.counts.writes += 1;
                cx.turn.answers.reply(ticket, index, &reply);
            }
            (Some(ticket), CachedAnswer::Gone) => cx.refuse(ticket, RefusalReason::Cancelled),
            (None, _) => {}
        }
    }

    /// Answers a blocked client that the last entry detached, or released because its slot has moved to `location`. Its proxy retries at
    /// the slot's owner with the same write ID. For a client of the node's own port, the leader reattaches the waiter itself.
    pub fn answer_parted(&mut self, id: WriteId, location: Option<SlotLocation>, cx: &mut Context<'_, '_>) {
        let Some(keyspace) = cx.log.keyspace().filter(|keyspace| keyspace.waiter_slot(id).is_some()) else {
            return self.end(id).into_iter().for_each(|ticket| cx.redirect(ticket, location));
        };
        if self.requests.get(&id).and_then(|request| request.ticket).is_some_and(|ticket| !ticket.is_of_proxy()) {
            keyspace
                .reattachment(id, cx.log.entry_level())
                .into_iter()
                .for_each(|entry| cx.proposals.push(entry, None));
        } else if let Some(ticket) = self.detach(id, cx.turn.now) {
            cx.refuse(ticket, RefusalReason::Unknown);
        }
    }

    /// Holds the ticket of a request that has started to block.
    pub fn begin_waiting(&mut self, id: WriteId, ticket: Ticket, cx: &mut Context<'_, '_>) {
        if !cx.log.is_leading() {
            // The next leader knows the waiter, and the proxy retries there.
            cx.refuse(ticket, RefusalReason::NotLeader);
        } else if let Some(before) = self.hold(id, ticket) {
            cx.refuse(before, RefusalReason::Superseded);
        }
    }

    /// Starts tracking all waiters in the keyspace, whose proxies must resend their requests to this leader.
    pub fn inherit(&mut self, log: &AppliedLog, now: Moment) {
        self.lead(log.keyspace().into_iter().flat_map(Keyspace::waiters).map(|(id, _)| id), now);
    }

    /// Refuses all blocked requests, to be retried at the new leader.
    pub fn refuse_all(&mut self, cx: &mut Context<'_, '_>) {
        cx.refuse_all(self.release(), RefusalReason::NotLeader);
    }

    /// On a leader: holds back the resent request of a waiter without a ticket, until the other such waiters have returned too. Returns
    /// whether it was held back.
    pub fn gather_returning(&mut self, id: WriteId, request: &Incoming<'_>, cx: &mut Context<'_, '_>) -> bool {
        let is_away = self.requests.get(&id).is_some_and(Request::is_away);
        let Some(place) = cx.log.keyspace().filter(|_| is_away).and_then(|keyspace| keyspace.waiter_place(id)) else {
            return false;
        };
        let request = Resent { id, head: *request.head, body: request.body.into(), ticket: request.ticket };
        if let Some(earlier) = self.returning.hold(place, request, cx.turn.now) {
            cx.refuse(earlier, RefusalReason::Superseded);
        }
        true
    }

    /// Whether this waiter's resent request is held back.
    pub fn is_returning(&self, id: WriteId, log: &AppliedLog) -> bool {
        log.keyspace().and_then(|keyspace| keyspace.waiter_place(id)).is_some_and(|place| self.returning.has(place))
    }

    /// Whether to release the requests that are held back.
    pub fn have_all_returned(&self, now: Moment) -> bool {
        self.returning.is_due(now, || self.requests.values().filter(|request| request.is_away()).count())
    }

    /// Takes the requests that are held back, oldest waiter first, to be processed again.
    pub fn take_returning(&mut self) -> impl Iterator<Item = Resent> + use<> {
        self.returning.take()
    }

    /// Keeps a released request from being held back a second time.
    pub fn mark_returned(&mut self, id: WriteId) {
        self.requests.entry(id).and_modify(|request| request.has_returned = true);
    }

    /// Whether there are blocked requests, and the node has closed a connection since they were last checked.
    pub fn may_have_lost_clients(&mut self, turn: &Turn<'_>) -> bool {
        if self.requests.is_empty() && self.returning.is_empty() {
            return false;
        }
        let closed = turn.answers.closed_connections();
        std::mem::replace(&mut self.closed, closed) != closed
    }

    /// Detaches the waiters that no live proxy holds. The entry is logged before this turn's proposals, which may push elements, and again
    /// after them, since they may include blocking commands from the same connection.
    pub fn detach_unheld(&mut self, log: &mut AppliedLog, proposals: &mut Proposals, turn: &Turn<'_>) {
        let level = log.entry_level();
        let Some(keyspace) = log.keyspace() else { return };
        // Do not advance log time: the first entry that does determines how long task leases were paused.
        let (time, term) = (keyspace.log_time(), log.group().term());
        for link in self.links.due(term, turn.now, &*turn.answers) {
            let (entry, mut data) = (Entry::Detach { time, link }, Vec::new());
            entry.encode(level, &mut data);
            if log.group_mut().propose([data.into()]).is_err() {
                return;
            }
            self.links.detached(term, link);
            if proposals.waiting() > 0 {
                proposals.push_entry(&entry, level, None);
            }
        }
    }

    /// On a leader: cancels the waiters whose clients are gone.
    pub fn cancel_gone(&mut self, cx: &mut Context<'_, '_>) {
        let Some(keyspace) = cx.log.led_keyspace() else { return };
        let (time, now) = (cx.clock(), cx.turn.now);
        for id in self.gone(now, |ticket| cx.turn.answers.is_awaited(ticket, now)) {
            let Some(slot) = keyspace.waiter_slot(id) else { continue };
            let identity = Identity { id, low: 0, born: keyspace.log_time() };
            cx.propose(&Entry::Cancel { time, how: CancelHow::Gone, resp3: false, slot, identity });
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
        assert_eq!(blocked.gone(at(1101), lost), [], "reported once");
        assert_eq!(blocked.gone(at(2100), lost), [name(1)], "and again if the cancellation was lost");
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
