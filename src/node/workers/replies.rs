//! An engine's view of the connections: it encodes responses into one buffer per connection, and passes each on once per turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slab::Slab;

use super::cost_meter::CostMeter;
use super::feeds::{FeedSteps, queue_frame};
use super::read_budget::ReadBudget;
use super::refused::Refused;
use super::unflushed::Unflushed;
use super::{ConnectionId, Dialect, Engines, Outlet};
use crate::keyspace::{Recording, SourcePin};
use crate::net::{Clock, Moment};
use crate::node::answers::{Answers, Ticket};
use crate::node::engine::Homes;
use crate::node::memory::traffic::PART_BYTES_MIN;
use crate::node::pubsub::{Hub, LogProgress, Outlets};
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::frame::{Kind, Refusal, RefusalReason, ReplyHead, put_body, put_message, put_numbered};
use crate::protocol::internal::pubsub::{FeedPosition, FromHub, Topics};
use crate::topology::gates::TENANTS_FROM;
use crate::topology::{LogIndex, ReplicaId, ShardId, SlotLocation};

/// Unsent bytes above which a proxy's reads are refused. Its heartbeats and writes are still read.
const READ_REPLIES_BYTES_MAX: usize = 16 << 20;
/// A shorter reply is never dropped.
const DROPPED_BYTES_MIN: usize = 1 << 10;
/// A proxy that was silent for this long may hang, and its waiters are detached. With blocked clients it sends a heartbeat every 100 ms.
const STALLED_AFTER: Duration = Duration::from_millis(350);

/// One connection, as one engine sees it.
pub(super) struct Line {
    pub outlet: Arc<Outlet>,
    out: Unflushed,
    pub refused: Refused,
    is_dirty: bool,
}

impl Line {
    fn new(outlet: Arc<Outlet>) -> Self {
        Self { outlet, out: Unflushed::default(), refused: Refused::default(), is_dirty: false }
    }

    pub(super) fn is_clogged(&self) -> bool {
        self.outlet.has_no_room_after(self.out.len()) && self.outlet.dialect != Dialect::OwnPort
    }
}

/// The unanswered requests of the node's own port that need more than a response, by ID.
#[derive(Default)]
struct OwnRequests {
    /// Blocking requests whose clients are still connected.
    waits: BTreeSet<u64>,
    /// The wait that is being passed to its replica. Only its refusal means for certain that it did not happen.
    entering: Option<u64>,
    abandoned: u64,
    /// Script sources stay pinned until the response, because a refused request is not retried.
    sources: BTreeMap<u64, Vec<SourcePin>>,
    /// The responses in this turn.
    answered: usize,
}

impl OwnRequests {
    /// Returns whether the request was a wait that its replica had accepted.
    #[inline]
    fn finish(&mut self, id: u64) -> bool {
        self.answered += 1;
        if !self.sources.is_empty() {
            self.sources.remove(&id);
        }
        !self.waits.is_empty() && self.waits.remove(&id) && self.entering != Some(id)
    }
}

pub struct Replies {
    engines: Engines,
    /// The first is the own port's. A ticket has its line's index minus one, which makes that [`Ticket::OWN_PORT`].
    lines: Slab<Line>,
    index: BTreeMap<ConnectionId, usize>,
    dirty: Vec<usize>,
    own: OwnRequests,
    /// The connection and the ID of the request that is being passed to its replica.
    arriving: Option<(u32, u64)>,
    feeds: FeedSteps,
    read_budget: ReadBudget,
    costs: CostMeter,
    /// For redirecting operators.
    homes: Arc<Homes>,
}

impl Replies {
    pub(super) fn new(engines: Engines) -> Self {
        let mut replies = Self {
            engines,
            lines: Slab::new(),
            index: BTreeMap::new(),
            dirty: Vec::new(),
            own: OwnRequests::default(),
            arriving: None,
            feeds: FeedSteps::default(),
            read_budget: ReadBudget::default(),
            costs: CostMeter::default(),
            homes: Arc::default(),
        };
        replies.open(&Arc::clone(replies.engines.own_port()));
        replies
    }

    pub(super) fn measure_with(&mut self, clock: &Clock) {
        self.read_budget = ReadBudget::new(clock.clone());
        self.costs = CostMeter::new(clock.clone());
    }

    pub(super) fn follow_homes(&mut self, homes: &Arc<Homes>) {
        if !Arc::ptr_eq(&self.homes, homes) {
            self.homes = Arc::clone(homes);
        }
    }

    /// The ticket for a request on a connection. It is valid only in this engine.
    pub fn ticket(&mut self, from: &Arc<Outlet>, id: u64, shard: ShardId) -> Ticket {
        let connection = (self.open(from) as u32).wrapping_sub(1);
        Ticket { connection, connection_generation: from.id, id, client: 0, generation: 0, shard }
    }

    fn open(&mut self, outlet: &Arc<Outlet>) -> usize {
        *self.index.entry(outlet.id).or_insert_with(|| self.lines.insert(Line::new(Arc::clone(outlet))))
    }

    /// Pins the sources of the script calls in a request of the own port.
    pub fn pin_sources(&mut self, id: u64, pins: Vec<SourcePin>) {
        self.own.sources.insert(id, pins);
    }

    /// Records that the client of a blocking request on the own port is gone. The leader then cancels the wait.
    pub fn abandon_wait(&mut self, id: u64) {
        self.own.abandoned += u64::from(self.own.waits.remove(&id));
    }

    /// Runs `enter`, which passes on or refuses the newest request of its connection.
    #[inline]
    pub(super) fn arrive(&mut self, ticket: Ticket, enter: impl FnOnce(&mut Self)) {
        self.arriving = Some((ticket.connection, ticket.id));
        enter(self);
        self.arriving = None;
    }

    /// Whether the node's own port has so many replies on their way that another long one could overflow the container.
    #[cold]
    fn is_own_port_flooded(&self) -> bool {
        let line = &self.lines[0];
        line.outlet.unsent_bytes() + line.out.len() > self.engines.traffic().request_bytes_max()
    }

    /// Runs `enter`, which passes a blocking request of the own port to its replica.
    pub(super) fn enter_wait(&mut self, id: u64, enter: impl FnOnce(&mut Self)) {
        self.own.waits.insert(id);
        self.own.entering = Some(id);
        enter(self);
        self.own.entering = None;
    }

    #[inline]
    fn line(&self, ticket: Ticket) -> Option<&Line> {
        let line = self.lines.get(ticket.connection.wrapping_add(1) as usize)?;
        (line.outlet.id == ticket.connection_generation).then_some(line)
    }

    #[inline]
    pub(super) fn line_mut(&mut self, ticket: Ticket) -> Option<&mut Line> {
        let line = self.lines.get_mut(ticket.connection.wrapping_add(1) as usize)?;
        (line.outlet.id == ticket.connection_generation).then_some(line)
    }

    /// A ticket's line, marked to be flushed.
    #[inline]
    fn write_to(&mut self, ticket: Ticket) -> Option<&mut Line> {
        let at = ticket.connection.wrapping_add(1) as usize;
        let line = self.lines.get_mut(at).filter(|line| line.outlet.id == ticket.connection_generation)?;
        if !std::mem::replace(&mut line.is_dirty, true) {
            self.dirty.push(at);
        }
        Some(line)
    }

    /// The number of sockets that a flush would cause a write to, at most.
    pub(super) const fn dirty_count(&self) -> usize {
        self.dirty.len() + self.own.answered.saturating_sub(1)
    }

    /// Tells the hub how far the feeds have advanced. This comes before the responses, whose receivers may ask for feed positions next.
    pub(super) fn flush_feeds(&mut self, now: Moment) {
        if !self.feeds.is_empty() {
            self.with_hub(now, |_, _| ());
        }
    }

    pub(super) fn flush(&mut self, is_marked: bool) {
        self.read_budget.renew();
        self.own.answered = 0;
        for at in self.dirty.drain(..) {
            let line = &mut self.lines[at];
            line.is_dirty = false;
            if !line.out.is_empty() {
                line.out.flush(&line.outlet, is_marked);
            }
        }
    }

    /// Forgets finished connections, and frees large buffers. Call it after a flush.
    pub(super) fn tidy(&mut self, now: Moment) {
        self.lines.retain(|_, line| {
            line.refused.age(now);
            line.out.tidy();
            !(line.outlet.is_finished() && self.index.remove(&line.outlet.id).is_some())
        });
    }

    /// On each connection, what the hub sends follows the responses so far: an invalidation must not overtake the value (C5). Both
    /// are queued in one step, so that a writer's invalidation leaves with its reply. Other connections are flushed later.
    fn with_hub(&mut self, now: Moment, work: impl FnOnce(&mut Hub, &mut dyn Outlets)) {
        let Self { engines, lines, index, feeds, .. } = self;
        let mut queue = |outlet: &Outlet, frame: FromHub<'_>| {
            let line = index.get(&outlet.id).map(|at| &mut lines[*at]).filter(|line| !line.out.is_empty());
            let Some(line) = line else { return queue_frame(outlet, frame) };
            frame.frame(line.out.buffer());
            line.out.flush(outlet, false);
        };
        engines.hub().with(&mut queue, |hub, out| {
            feeds.pass_to(hub, now, out);
            work(hub, out);
        });
    }

    fn put_refusal(&mut self, ticket: Ticket, mut refusal: Refusal) {
        if !ticket.is_of_proxy() && self.own.finish(ticket.id) {
            refusal.reason = RefusalReason::Unknown;
        }
        let leader = refusal.leader.and_then(|id| self.homes.get(&id));
        let is_control = self.line(ticket).is_some_and(|line| line.outlet.dialect == Dialect::Control);
        let control = is_control.then(|| match refusal.reason {
            RefusalReason::NotLeader | RefusalReason::NoReplica => ControlReply::NotLeader { leader: leader.cloned() },
            other => ControlReply::Error(format!("no decision: {}", other.name())),
        });
        // A pipeline that is longer than its shard can take at once advances only if its first requests are answered.
        let is_last = self.arriving == Some((ticket.connection, ticket.id))
            && matches!(
                refusal.reason,
                RefusalReason::Busy | RefusalReason::Backpressure | RefusalReason::TooLong | RefusalReason::Superseded
            );
        let Some(line) = self.write_to(ticket) else { return };
        if let Some(reply) = control {
            let json = serde_json::to_vec(&reply).expect("an answer is plain data");
            return put_numbered(line.out.buffer(), Kind::ControlReply, ticket.id, &json);
        }
        if ticket.is_of_proxy() && is_last {
            line.refused.note_last(ticket.client, ticket.shard, ticket.generation);
        } else if ticket.is_of_proxy() {
            line.refused.note(ticket.client, ticket.shard, ticket.generation);
        }
        refusal.put(line.out.buffer());
    }
}

impl Answers for Replies {
    fn read_topics(&self, read: &mut dyn FnMut(&Topics<u32>)) {
        self.engines.hub().with(&mut queue_frame, |hub, _| read(hub.topics()));
    }

    fn resume_feed(&mut self, progress: LogProgress) -> Option<Recording> {
        self.feeds.resume(progress);
        Some(self.engines.hub().recording())
    }

    fn advance_feed(&mut self, progress: LogProgress, recorded: Recording) {
        self.feeds.advance(progress, recorded);
    }

    fn tell(&mut self, shard: ShardId, position: FeedPosition, batch: &[u8], now: Moment) {
        self.with_hub(now, |hub, out| hub.tell(shard, position, batch, now, out));
    }

    /// Plain RESP clients could not retry a read in order, so they are refused only if their replies would not fit the container.
    fn takes_read(&mut self, ticket: Ticket) -> bool {
        let Some(line) = self.line(ticket) else { return true };
        let queued_bytes = line.outlet.unsent_bytes();
        let unsent_bytes = queued_bytes + line.out.len();
        if !ticket.is_of_proxy() {
            return unsent_bytes <= self.engines.traffic().request_bytes_max() / 2;
        }
        let has_room = unsent_bytes <= PART_BYTES_MIN
            || unsent_bytes <= READ_REPLIES_BYTES_MAX
                && self.engines.traffic().takes_reply(queued_bytes, line.out.len());
        has_room && self.read_budget.admits()
    }

    fn read_nothing(&mut self, ticket: Ticket) {
        if let Some(line) = self.write_to(ticket).filter(|line| line.outlet.tracks_reads()) {
            FromHub::ReadNothing { request: ticket.id }.frame(line.out.buffer());
        }
    }

    fn stopwatch(&self) -> Moment {
        self.costs.now()
    }

    fn charge(&mut self, ticket: Ticket, took: Duration) {
        if let Some(charged) = self.costs.add(took)
            && self
                .line(ticket)
                .is_some_and(|it| it.outlet.dialect == Dialect::Proxy && it.outlet.level >= TENANTS_FROM)
            && let Some(line) = self.write_to(ticket)
        {
            put_numbered(line.out.buffer(), Kind::Cost, ticket.id, &(charged.as_micros() as u64).to_le_bytes());
        }
    }

    fn reply(&mut self, ticket: Ticket, index: LogIndex, reply: &[u8]) {
        if !ticket.is_of_proxy() {
            if reply.len() >= DROPPED_BYTES_MIN && self.is_own_port_flooded() {
                return self.reply(ticket, index, format!("-{}\r\n", errors::REPLY_DROPPED).as_bytes());
            }
            self.own.finish(ticket.id);
        }
        let Some(line) = self.write_to(ticket) else { return };
        if line.outlet.dialect == Dialect::Control {
            put_numbered(line.out.buffer(), Kind::ControlReply, ticket.id, reply);
        } else if line.refused.is_refused(ticket.client, ticket.shard, ticket.generation) {
            // A request that followed a refused one was not executed in its client's order. The proxy retries it, and a
            // write then gets this reply (docs/internals/consistency.md: in order, R1).
            Refusal { id: ticket.id, reason: RefusalReason::Unknown, leader: None, moved: None }.put(line.out.buffer());
        } else {
            put_message(line.out.buffer(), Kind::Reply, |out| {
                ReplyHead { id: ticket.id, index }.encode(out);
                put_body(out, reply);
            });
        }
    }

    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason, leader: Option<ReplicaId>) {
        self.put_refusal(ticket, Refusal { id: ticket.id, reason, leader, moved: None });
    }

    fn redirect(&mut self, ticket: Ticket, moved: Option<SlotLocation>) {
        self.put_refusal(ticket, Refusal { id: ticket.id, reason: RefusalReason::NotOwner, leader: None, moved });
    }

    fn hold_line(&mut self, ticket: Ticket) {
        if let Some(line) = self.line_mut(ticket).filter(|line| line.outlet.dialect == Dialect::Proxy) {
            line.refused.note(ticket.client, ticket.shard, ticket.generation);
        }
    }

    fn is_refused(&self, ticket: Ticket) -> bool {
        self.line(ticket).is_none_or(|line| {
            !line.outlet.is_open() || line.refused.is_refused(ticket.client, ticket.shard, ticket.generation)
        })
    }

    fn is_awaited(&self, ticket: Ticket, now: Moment) -> bool {
        let Some(Line { outlet, .. }) = self.line(ticket) else { return false };
        let mut is_stalled = outlet.dialect == Dialect::Proxy && now.since(outlet.heard()) > STALLED_AFTER;
        if planted::is(Bug::SilentProxyServed) {
            is_stalled = false;
        }
        outlet.is_open() && !is_stalled && (ticket.is_of_proxy() || self.own.waits.contains(&ticket.id))
    }

    fn closed_connections(&self) -> u64 {
        self.engines.closed_connections() + self.own.abandoned
    }
}
