//! Sends consecutive reads of one client together although they must keep their order, and validates them afterward.
//!
//! A *round* fetches the versions of all their keys, then sends the reads, and then fetches the versions again. Each step waits for the one
//! before. A read whose keys' versions are equal has returned what held during the whole second step. So the first read and the unchanged
//! ones behind it all show one moment. The others are sent again, in a new round or singly.
//!
//! Invariants: a run's requests are its client's only ones in flight; no reply of a round is delivered before its validation.

use std::collections::VecDeque;

use super::{OrderLimit, Stage};
use crate::frontend::capabilities::Capability;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::routing::route::command_of;
use crate::frontend::routing::scatter::{Cut, Scatter};
use crate::frontend::stats::metrics::CommandClass;
use crate::frontend::{Backend, ClientId, ClientProtocol, Frontend};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Flag, Merge, Route, by_id};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::Outage;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{array, integer};
use crate::protocol::resp::request::Args;
use crate::topology::gates::WATCH_EXACT_FROM;

/// Fewer reads take no more round trips one by one.
pub(super) const READS_MIN: usize = 5;
const READS_MAX: usize = 256;
const KEYS_MAX: usize = 4096;
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// A round keeps no more replies than this. The reads beyond it are sent again.
const HELD_BYTES_MAX: usize = 16 << 20;
/// So many reads go singly after a round that has answered fewer than [`READS_MIN`].
const SINGLES: u8 = 32;
/// A step of a round gets this fraction of a request's deadline, because the reads are sent again if it fails.
const PATIENCE_ONE_IN: u32 = 4;

/// The validated reads of one client.
#[derive(Debug, Default)]
pub struct OrderedReads {
    run: Option<Box<Run>>,
    singles: u8,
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
}

impl Run {
    /// The reads that the current or next round takes.
    fn of_round(&self) -> impl Iterator<Item = &Read> {
        self.reads.iter().take(self.window.unwrap_or(READS_MAX))
    }
}

#[derive(Debug)]
struct Read {
    request: RequestKey,
    keys: usize,
}

#[derive(Debug)]
enum Round {
    /// This request fetches the versions for the first time.
    Opening(RequestKey),
    Reading {
        versions: Vec<i64>,
        missing: usize,
        held_bytes: usize,
    },
    /// This request fetches them again.
    Closing {
        versions: Vec<i64>,
        fetch: RequestKey,
    },
}

impl OrderedReads {
    #[inline]
    pub(super) const fn has_run(&self) -> bool {
        self.run.is_some()
    }

    /// Whether a run may form now. If not, this counts as one of the requests that go singly.
    fn may_form(&mut self) -> bool {
        let is_paused = self.singles > 0;
        self.singles = self.singles.saturating_sub(1);
        !is_paused
    }
}

/// Whether the reply to a command depends only on the versions of the keys that it names.
fn is_versioned_read(spec: &CommandSpec, args: Args<'_>) -> bool {
    matches!(spec.route, Route::OneShard | Route::Split(_))
        && spec.flags.has(Flag::Read)
        && !spec.is_write()
        && !spec.flags.has(Flag::NoMulti)
        && !spec.is_sort()
        && !spec.is_of_queues()
        && !matches!(spec.id, CommandId::Object | CommandId::Memory | CommandId::Watch)
        && spec.group != CommandGroup::Stream
        && spec.key_positions(args).next().is_some()
}

/// Forming a run.
impl<B: Backend> Frontend<B> {
    /// Whether a client's reads can be validated. `CLIENT CACHING` applies only to a request that is sent as it is accepted.
    pub(super) fn may_validate_reads(&self, id: ClientId) -> bool {
        let (client, session) = (&self.clients[id], &self.clients[id].session);
        B::CrossShard::SUPPORT.is_some()
            && self.backend.offered_level() >= WATCH_EXACT_FROM
            && client.protocol() == ClientProtocol::Redis
            && session.order() == OrderLimit::ALL
            && session.reads() == ReadLevel::Strong
            && !session.in_multi()
            && session.tracking().is_none_or(|tracking| !tracking.is_caching)
    }

    /// Whether a request can be part of a run. Only a split command may span slots, so that no slot move makes it a transaction.
    pub(super) fn is_read_for_run(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        let mut slots = spec.slots(args, self.selection(id));
        let first = slots.next();
        is_versioned_read(spec, args) && (spec.route != Route::OneShard || slots.all(|slot| Some(slot) == first))
    }

    /// Lets this request and the next ones form a run, if it is a read and its client has none in flight. Returns whether it does.
    pub(super) fn open_run(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        let is_possible = self.may_validate_reads(id) && self.is_read_for_run(id, spec, args);
        let client = &mut self.clients[id];
        let opens = is_possible && client.is_answered() && client.order.reads.may_form();
        if opens {
            client.order.stage = Stage::Reading;
        }
        opens
    }

    /// Whether a request may be accepted while the run forms. If not, the run is complete.
    pub(super) fn joins_run(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        let run = self.clients[id].order.reads.run.as_deref();
        let (reads, keys, bytes) = run.map_or((0, 0, 0), |run| (run.reads.len(), run.keys, run.bytes));
        let joins = reads < READS_MAX
            && bytes + args.bytes().len() <= REQUEST_BYTES_MAX
            && self.is_read_for_run(id, spec, args)
            && keys + spec.key_positions(args).count() <= KEYS_MAX;
        if !joins {
            self.clients[id].order.stage = Stage::Comparing;
        }
        joins
    }

    /// Adds an accepted request to the run that is forming. Its record keeps the request, and its parts carry each attempt.
    pub(super) fn add_to_run(&mut self, key: RequestKey) {
        let (request, mut spans) = (&mut self.requests[key], Vec::new());
        let (spec, args) = command_of(request.body(), &mut spans).expect("it has been accepted");
        let (keys, bytes) = (spec.key_positions(args).count(), args.bytes().len());
        let merge = if let Route::Split(merge) = spec.route { merge } else { Merge::AnyOne };
        request.state = State::Scattered;
        request.answer = Answer::Scatter(Box::new(Scatter::new(merge, false)));
        let run = self.clients[request.client].order.reads.run.get_or_insert_default();
        run.keys += keys;
        run.bytes += bytes;
        run.reads.push_back(Read { request: key, keys });
    }
}

/// Sending a run.
impl<B: Backend> Frontend<B> {
    fn run_of(&mut self, id: ClientId) -> &mut Run {
        self.clients[id].order.reads.run.as_mut().expect("the client has a run")
    }

    /// Sends the remaining reads of a client, unless a request is in flight.
    #[inline(never)]
    pub(in crate::frontend) fn continue_run(&mut self, id: ClientId) {
        while let Some(client) = self.clients.get_mut(id).filter(|client| !client.awaits_answer())
            && let OrderedReads { run: Some(run), singles } = &mut client.order.reads
        {
            let is_aborted = client.order.stage == Stage::Aborted;
            if run.reads.len() >= READS_MIN && *singles == 0 && !is_aborted {
                self.open_round(id);
                continue;
            }
            let Some(Read { request, .. }) = run.reads.pop_front() else {
                client.order.reads.run = None;
                return;
            };
            *singles = singles.saturating_sub(1);
            if is_aborted {
                self.fail_read(request, &Cause::EarlierFailure.not_executed());
                continue;
            }
            self.await_answer(request);
            if !self.send_in_parts(request, false) {
                self.fail_read(request, errors::NO_OWNER);
            }
        }
    }

    fn fail_read(&mut self, key: RequestKey, error: &str) {
        self.requests[key].answer = Answer::Plain;
        self.answer(key, format!("-{error}\r\n").as_bytes(), None);
    }

    /// Sends the read in a record to the shards of its keys. Returns `false` if an owner is unknown.
    fn send_in_parts(&mut self, whole: RequestKey, is_of_round: bool) -> bool {
        let (id, database) = (self.requests[whole].client, self.requests[whole].selection.database);
        let (body, mut spans) = (self.requests[whole].body().to_vec(), Vec::new());
        let (spec, args) = command_of(&body, &mut spans).expect("it has been accepted");
        let is_split = spec.id == CommandId::Watch || spec.route != Route::OneShard;
        let cut = is_split.then(|| Cut::new(spec, args, database, |slot| self.backend.owner(slot)));
        let places = match &cut {
            Some(cut) => cut.as_ref().map(|cut| cut.parts.clone()),
            None => self.backend.place(spec, args, self.selection(id)).ok().map(|place| vec![place]),
        };
        let (Some(places), cut) = (places, cut.flatten()) else { return false };
        let scatter = self.requests[whole].scatter_mut();
        scatter.is_of_round = is_of_round;
        scatter.part_of_key = cut.as_ref().map(|cut| cut.part_of_key.clone()).unwrap_or_default();
        let class = if places.len() == 1 { CommandClass::Read } else { CommandClass::Multi };
        let now = self.env.now;
        let step_timeout = self.env.settings.limits.request_deadline / PATIENCE_ONE_IN;
        self.scatter(whole, spec, places, |at, part| {
            match &cut {
                Some(cut) => cut.write_part(args, at, &mut part.bytes),
                None => part.fill(args.bytes(), None),
            }
            part.class = class;
            if is_of_round {
                part.deadline.restart(now, step_timeout);
            }
        });
        true
    }

    fn open_round(&mut self, id: ClientId) {
        self.env.stats.read_rounds.add(1);
        self.clients[id].begin_await();
        self.fetch_versions(id, Round::Opening);
    }

    /// Asks for the versions of all keys of the round, as `WATCH` does. `step` makes the round's state from that request.
    fn fetch_versions(&mut self, id: ClientId, step: impl FnOnce(RequestKey) -> Round) {
        let watch = by_id(CommandId::Watch).expect("WATCH is a command");
        let run = self.clients[id].order.reads.run.as_deref().expect("the client has a run");
        let (mut body, mut spans) = (Vec::new(), Vec::new());
        let mut words = ReplyWriter::new(&mut body, false);
        words.array(1 + run.of_round().map(|read| read.keys).sum::<usize>());
        words.bulk(watch.name.as_bytes());
        for read in run.of_round() {
            let (spec, args) =
                command_of(self.requests[read.request].body(), &mut spans).expect("it has been accepted");
            spec.key_positions(args).for_each(|at| words.bulk(args.get(at)));
        }
        let fetch = self.claim(id, watch, 0);
        let request = &mut self.requests[fetch];
        request.fill_with(body);
        request.state = State::Scattered;
        request.answer = Answer::Scatter(Box::new(Scatter::new(Merge::Interleave, false)));
        self.run_of(id).round = Some(step(fetch));
        if !self.send_in_parts(fetch, true) {
            self.requests.free(fetch);
            self.end_round(id, 0);
        }
    }

    /// Called when all parts of a read or a fetch of a round are answered.
    #[inline(never)]
    pub(in crate::frontend) fn round_answered(&mut self, whole: RequestKey) {
        let id = self.requests[whole].client;
        match self.run_of(id).round.take().expect("a round is in flight") {
            Round::Opening(fetch) => match self.take_versions(fetch) {
                Some(versions) => self.send_reads(id, versions),
                None => self.end_round(id, 0),
            },
            Round::Reading { versions, missing, held_bytes } => {
                let held_bytes = held_bytes + self.hold_replies(whole, HELD_BYTES_MAX - held_bytes);
                self.await_reads(id, versions, missing - 1, held_bytes);
            }
            Round::Closing { versions, fetch } => {
                let unchanged =
                    self.take_versions(fetch).map_or(0, |after| self.count_unchanged(id, &versions, &after));
                self.end_round(id, unchanged);
            }
        }
    }

    /// Frees a fetch. Returns its versions, unless it has failed.
    fn take_versions(&mut self, fetch: RequestKey) -> Option<Vec<i64>> {
        let merged = self.merge_parts(fetch, |_| true);
        self.requests.free(fetch);
        let versions: Option<Vec<i64>> = array(&merged.bytes).and_then(|all| all.into_iter().map(integer).collect());
        self.clients.recycle(merged.bytes);
        versions.filter(|versions| versions.len() == merged.scatter.part_of_key.len())
    }

    fn send_reads(&mut self, id: ClientId, versions: Vec<i64>) {
        let run = self.run_of(id);
        let reads = Vec::from_iter(run.of_round().map(|read| read.request));
        run.round = Some(Round::Reading { versions, missing: reads.len(), held_bytes: 0 });
        for read in reads {
            if !self.send_in_parts(read, true) {
                self.round_answered(read);
            }
        }
    }

    fn await_reads(&mut self, id: ClientId, versions: Vec<i64>, missing: usize, held_bytes: usize) {
        if missing > 0 {
            self.run_of(id).round = Some(Round::Reading { versions, missing, held_bytes });
        } else {
            self.fetch_versions(id, |fetch| Round::Closing { versions, fetch });
        }
    }

    /// Keeps the replies to a read's parts, and returns their size. They are dropped if they exceed `room`, or report an outage.
    fn hold_replies(&mut self, whole: RequestKey, room: usize) -> usize {
        let parts = self.requests[whole].scatter_mut().parts.clone();
        let replies = || parts.iter().map(|part| self.requests[*part].body());
        let bytes = replies().map(<[u8]>::len).sum();
        if bytes <= room && replies().all(|reply| !reply.starts_with(b"-") || Outage::of(reply, false).is_none()) {
            return bytes;
        }
        self.drop_replies(whole);
        0
    }

    fn drop_replies(&mut self, whole: RequestKey) {
        for part in std::mem::take(&mut self.requests[whole].scatter_mut().parts) {
            self.requests.free(part);
        }
    }

    /// How many reads at the start of the run show one moment. The first defines that moment, so its keys may have changed.
    fn count_unchanged(&mut self, id: ClientId, before: &[i64], after: &[i64]) -> usize {
        let mut end = 0;
        let is_unchanged = |read: &&Read| {
            let keys = end..end + read.keys;
            end = keys.end;
            keys.start == 0 || before[keys.clone()] == after[keys] || planted::is(Bug::ReadsUnvalidated)
        };
        self.run_of(id).of_round().take_while(is_unchanged).count()
    }

    /// Delivers the first `valid` reads, as far as their replies were kept, and sends the others again.
    fn end_round(&mut self, id: ClientId, valid: usize) {
        let reads = Vec::from_iter(self.run_of(id).of_round().map(|read| read.request));
        let has_replies = |read: &&RequestKey| !self.requests[**read].scatter_mut().parts.is_empty();
        let (delivered, repeated) = reads.split_at(reads[..valid].iter().take_while(has_replies).count());
        self.env.stats.validated_reads.add(delivered.len() as u64);
        let run = self.run_of(id);
        run.round = None;
        run.reads.drain(..delivered.len());
        run.window = Some(READS_MIN.max(2 * delivered.len()));
        if delivered.len() < READS_MIN {
            self.clients[id].order.reads.singles = SINGLES;
        }
        repeated.iter().for_each(|read| self.drop_replies(*read));
        delivered.iter().for_each(|read| B::parts_answered(self, *read));
        self.clients[id].end_await();
        self.continue_run(id);
        self.consider_resuming(id);
    }

    /// Withdraws the fetch of a client that is being freed.
    pub(in crate::frontend) fn forget_run(&mut self, id: ClientId) {
        let round = self.clients[id].order.reads.run.take().and_then(|run| run.round);
        if let Some(Round::Opening(fetch) | Round::Closing { fetch, .. }) = round {
            for part in std::mem::take(&mut self.requests[fetch].scatter_mut().parts) {
                self.forget_request(part);
            }
            self.forget_request(fetch);
        }
    }
}
