//! Sends consecutive reads of one client together although they must keep their order, and validates them afterward.
//!
//! The reads form a *run*. A `round` answers a prefix of it, and the others are sent again, in a new round or singly.
//! `exec` uses one round for a transaction that only reads.
//!
//! Invariant: a run's requests are its client's only ones in flight.

mod exec;
mod round;

use std::collections::VecDeque;
use std::time::Duration;

use self::round::Round;
use super::Stage;
use super::failure::is_doomed;
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Flag, Merge, Route, command_of};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::resp::request::{Args, Form, Parsed, RequestParser, Span};
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::process::{ClientId, CommandClass, OrderLimit, ShardIndex};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::router::Router;
use crate::proxy::routing::scatter::{Scatter, SplitPlan};
use crate::topology::Selection;

/// A round has two phases, so fewer reads are no slower one by one.
const READS_MIN: usize = 3;
/// The same if some nodes are distant, because the first phase normally stays in the proxy's zone.
const DISTANT_READS_MIN: usize = 2;
const READS_MAX: usize = 256;
const KEYS_MAX: usize = 4096;
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// So many reads go singly after a round that has saved no round trip.
const SINGLES: u8 = 32;

/// The validated reads of one client.
#[derive(Debug, Default)]
pub struct OrderedReads {
    run: Option<Box<Run>>,
    singles: Backoff,
    /// Counts the read-only transactions and atomic reads that go to their coordinator directly.
    locking: Backoff,
}

/// The number of further requests that do not try a round.
#[derive(Debug, Default)]
struct Backoff(u8);

impl Backoff {
    const fn start(&mut self) {
        self.0 = SINGLES;
    }

    /// Whether a request may try a round. If not, it is counted.
    const fn allows(&mut self) -> bool {
        let is_over = self.0 == 0;
        self.0 = self.0.saturating_sub(1);
        is_over
    }
}

/// Accepted reads that are not answered yet.
#[derive(Debug, Default)]
struct Run {
    reads: VecDeque<Read>,
    /// What the reads add up to while the run forms.
    keys: usize,
    bytes: usize,
    /// A round takes at most this many reads: twice what the previous one answered, so that repeated reads cost no more than new ones.
    window: Option<usize>,
    round: Option<Round>,
    /// The time that its rounds have taken.
    spent: Duration,
    /// The shard at which an outage has failed a single read. Except at `all`, the remaining reads no longer wait for each other.
    failed_shard: Option<ShardIndex>,
    /// The transaction whose commands the reads are. They are then not in the client's reply order.
    exec: Option<RequestKey>,
}

impl Run {
    fn added_requests(&self) -> impl Iterator<Item = RequestKey> {
        let of_exec = self.reads.iter().map(|read| read.request).filter(|_| self.exec.is_some());
        of_exec.chain(self.round.as_ref().map(Round::fetch))
    }

    /// The reads that the current or next round takes.
    fn of_round(&self) -> impl ExactSizeIterator<Item = &Read> {
        self.reads.iter().take(self.window.unwrap_or(READS_MAX))
    }
}

#[derive(Debug)]
struct Read {
    request: RequestKey,
    keys: usize,
    /// Whether its keys are in several slots, and it must show one state of them.
    is_atomic: bool,
}

/// How a read is sent.
#[derive(Clone, Copy, Debug)]
enum Sending {
    InRound(ReadLevel),
    /// With this much of its deadline used up.
    Singly(Duration),
}

impl OrderedReads {
    #[inline]
    pub(super) const fn has_run(&self) -> bool {
        self.run.is_some()
    }

    /// Notes that an outage of a shard has failed one of the client's requests.
    pub(super) fn note_failure(&mut self, shard: ShardIndex) {
        if let Some(run) = self.run.as_mut().filter(|run| run.round.is_none()) {
            run.failed_shard = Some(shard);
        }
    }
}

/// Whether the reply to a command depends only on the versions of the keys that it names.
pub(super) fn is_versioned_read(spec: &CommandSpec, args: Args<'_>) -> bool {
    matches!(spec.route, Route::OneShard | Route::Split(_))
        && spec.route != Route::Split(Merge::Concatenate)
        && spec.flags.has(Flag::Read)
        && !spec.is_write()
        && (!spec.flags.has(Flag::NoMulti) || matches!(spec.name, "mc.get" | "mc.gets"))
        && !spec.is_sort()
        // Memcached's `touch` changes the expiry, but keeps the version.
        && !matches!(spec.name, "ttl" | "pttl" | "expiretime" | "pexpiretime")
        && !spec.is_of_queues()
        && !matches!(spec.id, CommandId::Object | CommandId::Memory | CommandId::Watch)
        && !matches!(spec.group, CommandGroup::Stream | CommandGroup::Transactions)
        && spec.key_positions(args).next().is_some()
}

/// Sends an atomic read to its shard, or to a coordinator, which locks its slots.
fn send_read_whole<B: Backend>(router: &mut Router<B>, key: RequestKey) {
    let (request, mut spans) = (&router.core.requests[key], Vec::new());
    let (spec, args) = command_of(request.body(), &mut spans).expect("it has been accepted");
    let destination = router.backend.locate(spec, args, request.selection).ok().map(Destination::Shard).or_else(|| {
        router.backend.locate_slot(spec.slots(args, request.selection).next()?).map(Destination::Coordinator)
    });
    let Some(destination) = destination else { return router.fail_read(key, errors::NO_OWNER) };
    let request = &mut router.core.requests[key];
    (request.state, request.answer) = (State::Waiting, Answer::Plain);
    request.deadline.discount(router.core.env.now().since(request.accepted_at));
    router.core.await_answer(key);
    router.enqueue_alone(key, destination);
}

/// Forming a run.
impl<B: Backend> Router<B> {
    /// Whether a client's reads can be validated. `CLIENT CACHING` applies only to a request that is sent as it is accepted.
    pub(super) fn may_validate_reads(&self, id: ClientId) -> bool {
        let session = &self.core.clients[id].session;
        B::COORDINATES
            && session.order() != OrderLimit::OFF
            && self.has_several_shards()
            && session.reads() == ReadLevel::Strong
            && session.fallback().is_none()
            && !session.in_multi()
            && session.tracking().is_none_or(|tracking| !tracking.is_caching)
    }

    /// Whether a request can be part of a run. Only a split command may span slots, so that no slot move makes it a transaction.
    fn is_read_for_run(&self, selection: Selection, spec: &CommandSpec, args: Args<'_>) -> bool {
        let mut slots = spec.slots(args, selection);
        let first = slots.next();
        is_versioned_read(spec, args)
            && (spec.route != Route::OneShard || slots.all(|slot| Some(slot) == first))
            && !self.backend.is_any_down(spec.slots(args, selection))
    }

    fn reads_min(&self) -> usize {
        if self.backend.round_trip().is_zero() { READS_MIN } else { DISTANT_READS_MIN }
    }

    /// Whether a request that has not been accepted yet could be the first of a run.
    #[inline(never)]
    pub fn may_begin_run(&self, id: ClientId, args: Args<'_>) -> bool {
        let client = &self.core.clients[id];
        client.is_answered()
            && matches!(client.order.stage, Stage::Comparing | Stage::Waiting | Stage::WaitingToBatch)
            && self.may_validate_reads(id)
            && self.backend.resolve(args).is_ok_and(|spec| is_versioned_read(spec, args))
    }

    /// Lets the requests at the start of `input` form a run, if they would otherwise wait for each other.
    #[inline(never)]
    pub fn consider_run(&mut self, id: ClientId, input: &[u8], spans: &mut Vec<Span>, scratch: &mut Vec<u8>) {
        let limit = self.core.clients[id].session.order().requests();
        if limit.is_some_and(|limit| self.has_buffered(id, input, limit + 1, spans, scratch)) {
            return;
        }
        if self.begins_with_run(id, input, spans, scratch) && self.core.clients[id].order.reads.singles.allows() {
            self.core.clients[id].order.stage = Stage::Reading;
        }
    }

    /// Whether `input` begins with reads that change their slot often enough. Reads of one slot go together anyway.
    fn begins_with_run(&self, id: ClientId, mut input: &[u8], spans: &mut Vec<Span>, scratch: &mut Vec<u8>) -> bool {
        let mut parser = RequestParser::default();
        let mut missing = self.reads_min();
        let mut previous = None;
        let selection = self.selection(id);
        for _ in 0..READS_MAX {
            let parsed = parser.parse(input, &self.core.env.settings().request_limits, spans, scratch);
            let Ok(Parsed::Request { consumed, form }) = parsed else { break };
            let args = Args::new(if form == Form::InPlace { &input[..consumed] } else { scratch }, spans);
            input = &input[consumed..];
            let spec = match self.backend.resolve(args) {
                Ok(spec) if self.is_read_for_run(selection, spec, args) => spec,
                Ok(spec) if self.is_neutral(id, spec, args) => continue,
                _ => break,
            };
            let mut slots = spec.slots(args, selection);
            let only = slots.next().filter(|first| slots.all(|slot| slot == *first));
            missing -= usize::from(only.is_none() || only != previous);
            if missing == 0 {
                return true;
            }
            previous = only;
        }
        false
    }

    /// Whether a request may be accepted while the run forms. If not, the run is complete.
    pub(super) fn joins_run(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        let run = self.core.clients[id].order.reads.run.as_deref();
        let (reads, keys, bytes) = run.map_or((0, 0, 0), |run| (run.reads.len(), run.keys, run.bytes));
        let joins = reads < READS_MAX
            && bytes + args.bytes().len() <= REQUEST_BYTES_MAX
            && self.is_read_for_run(self.selection(id), spec, args)
            && keys + spec.key_positions(args).count() <= KEYS_MAX;
        if !joins {
            self.core.clients[id].order.stage = Stage::Comparing;
        }
        joins
    }

    /// Adds an accepted request to the run that is forming. Its record keeps the request, and its parts carry each attempt.
    pub(super) fn add_to_run(&mut self, key: RequestKey) {
        let (request, mut spans) = (&mut self.core.requests[key], Vec::new());
        let (spec, args) = command_of(request.body(), &mut spans).expect("it has been accepted");
        let (keys, bytes) = (spec.key_positions(args).count(), args.bytes().len());
        let merge = if let Route::Split(merge) = spec.route { merge } else { Merge::AnyOne };
        let is_atomic = request.is_atomic_read(&self.core.clients[request.client].session) && {
            let mut slots = spec.slots(args, request.selection);
            slots.next().is_some_and(|first| slots.any(|slot| slot != first))
        };
        request.state = State::Scattered;
        request.answer = Answer::Scatter(Box::new(Scatter::new(merge, false)));
        let run = self.core.clients[request.client].order.reads.run.get_or_insert_default();
        run.keys += keys;
        run.bytes += bytes;
        run.reads.push_back(Read { request: key, keys, is_atomic });
    }
}

/// Sending a run.
impl<B: Backend> Router<B> {
    fn run_of(&mut self, id: ClientId) -> &mut Run {
        self.core.clients[id].order.reads.run.as_mut().expect("the client has a run")
    }

    /// Sends the remaining reads of a client, unless a request is in flight.
    #[inline(never)]
    pub(super) fn continue_run(&mut self, id: ClientId) {
        while let Some(client) = self.core.clients.get_mut(id)
            && !client.pauses_for_delivery()
            && let Some(run) = &client.order.reads.run
            && (!client.awaits_answer() || run.failed_shard.is_some() && client.session.order() != OrderLimit::ALL)
        {
            let is_intact = !client.order.is_aborted() && run.failed_shard.is_none();
            let (count, is_atomic) = (run.reads.len(), run.reads.front().is_some_and(|read| read.is_atomic));
            let has_enough = count >= self.reads_min();
            let reads = &mut self.core.clients[id].order.reads;
            if is_intact && if is_atomic { reads.locking.allows() } else { has_enough && reads.singles.allows() } {
                self.open_round(id);
            } else if let Some(read) = self.run_of(id).reads.pop_front() {
                self.send_read_singly(id, &read);
            } else {
                self.core.clients[id].order.reads.run = None;
            }
        }
    }

    fn send_read_singly(&mut self, id: ClientId, &Read { request: read, is_atomic, .. }: &Read) {
        let Run { failed_shard, spent, .. } = *self.run_of(id);
        let must_fail = failed_shard.is_some_and(|shard| {
            let mut spans = Vec::new();
            let (spec, args) = command_of(self.core.requests[read].body(), &mut spans).expect("it has been accepted");
            is_doomed(self, id, spec, args, shard)
        });
        if must_fail || self.core.clients[id].order.is_aborted() {
            return self.fail_read(read, &Cause::EarlierFailure.not_executed());
        }
        if is_atomic {
            return send_read_whole(self, read);
        }
        // A short pipeline fails within one deadline, which clients' own timeouts rely on.
        let is_short = self.core.clients[id].session.order() != OrderLimit::ALL;
        self.core.await_answer(read);
        if !self.send_in_parts(read, Sending::Singly(if is_short { spent } else { Duration::ZERO })) {
            self.fail_read(read, errors::NO_OWNER);
        }
    }

    /// Sends a read of several slots that a batch has left unanswered. Its parts meet none of a coordinator's limits.
    pub(super) fn send_item_in_parts(&mut self, read: RequestKey, merge: Merge) {
        self.core.requests[read].answer = Answer::Scatter(Box::new(Scatter::new(merge, false)));
        self.core.await_answer(read);
        if !self.send_in_parts(read, Sending::Singly(Duration::ZERO)) {
            self.fail_read(read, errors::NO_OWNER);
        }
    }

    fn fail_read(&mut self, key: RequestKey, error: &str) {
        self.core.requests[key].answer = Answer::Plain;
        self.core.fail_later(key, error);
    }

    /// Sends the read in a record to the shards of its keys. Returns `false` if an owner is unknown.
    fn send_in_parts(&mut self, parent: RequestKey, sending: Sending) -> bool {
        let selection = self.core.requests[parent].selection;
        let (body, mut spans) = (self.core.requests[parent].body().to_vec(), Vec::new());
        let (spec, args) = command_of(&body, &mut spans).expect("it has been accepted");
        let is_split = spec.id == CommandId::Watch || spec.route != Route::OneShard;
        let plan = is_split.then(|| SplitPlan::new(spec, args, selection.database, |slot| self.backend.owner(slot)));
        let locations = match &plan {
            Some(plan) => plan.as_ref().map(|plan| plan.parts.clone()),
            None => self.backend.locate(spec, args, selection).ok().map(|location| vec![location]),
        };
        let (Some(locations), plan) = (locations, plan.flatten()) else { return false };
        let scatter = self.core.requests[parent].scatter_mut();
        scatter.is_of_round = matches!(sending, Sending::InRound(_));
        scatter.part_of_key = plan.as_ref().map(|plan| plan.part_of_key.clone()).unwrap_or_default();
        let class = if locations.len() == 1 { CommandClass::Read } else { CommandClass::Multi };
        let now = self.core.env.now();
        let phase_timeout = self.core.phase_timeout();
        self.scatter(parent, spec, locations, |at, part| {
            match &plan {
                Some(plan) => plan.write_part(args, at, &mut part.bytes),
                None => part.fill(args.bytes(), None),
            }
            part.class = class;
            let timeout = match sending {
                Sending::InRound(level) => {
                    part.require_level(level);
                    phase_timeout
                }
                Sending::Singly(spent) => part.deadline.remaining(now).saturating_sub(spent).max(phase_timeout),
            };
            part.deadline.restart(now, timeout);
        });
        true
    }

    /// Delivers the first `valid` reads of a round that has ended, and sends the others again.
    fn deliver_reads(&mut self, id: ClientId, valid: usize) {
        self.core.env.stats().validated_reads.add(valid as u64);
        let run = self.run_of(id);
        let is_first_atomic = run.reads[0].is_atomic;
        let delivered = Vec::from_iter(run.reads.drain(..valid));
        run.window = Some(READS_MIN.max(2 * valid));
        let reads = &mut self.core.clients[id].order.reads;
        match is_first_atomic {
            true if valid == 0 => reads.locking.start(),
            false if valid < DISTANT_READS_MIN => reads.singles.start(),
            _ => {}
        }
        for read in delivered {
            let merged = self.merge_parts(read.request, |_| true);
            self.core.answer_later(read.request, merged.bytes);
        }
        self.core.clients[id].end_await();
        self.continue_pipeline(id);
    }

    /// The requests that a client's run has added to those in its reply order.
    pub fn added_by_run(&self, id: ClientId) -> impl Iterator<Item = RequestKey> {
        self.core.clients[id].order.reads.run.iter().flat_map(|run| run.added_requests())
    }

    /// Withdraws those requests of a client that is being freed.
    pub fn forget_run(&mut self, id: ClientId) {
        let Some(run) = self.core.clients[id].order.reads.run.take() else { return };
        for parent in run.added_requests() {
            for part in std::mem::take(&mut self.core.requests[parent].scatter_mut().parts) {
                self.backend.forget_request(&mut self.core, part);
            }
            self.backend.forget_request(&mut self.core, parent);
        }
    }
}
