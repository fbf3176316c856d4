//! Keeps the order of a pipeline across shards (docs/internals/order.md).
//!
//! A request waits, unparsed, until its client's earlier requests are answered, unless all of them use only its slot. It skips the wait if
//! the pipeline is longer than the client's [`OrderLimit`]. `batch` saves the waits by sending several requests together, in rounds (`staging`) or to
//! one coordinator. `reads` saves those between reads, `messages` saves those for pub/sub messages, and `failure` decides what follows a request that an outage has
//! failed. `atomic` keeps the commands over several keys whole.
//!
//! Invariant: unless a wait was skipped, a client's unanswered reads and writes are one request, one batch, one run of reads, reads below
//! `strong`, or all in one slot.

pub mod atomic;
pub mod batch;
mod failure;
pub mod messages;
pub mod reads;
pub mod staging;

use self::batch::{Batch, BatchPacer};
use self::messages::{DeferredRequests, follows_message};
use self::reads::{Run, joins_run, may_check_reads};
use super::backend::Backend;
use super::route::queue_parts;
use super::router::Router;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Flag, Route};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, Form, Parsed, RequestParser, Span, second_argument};
use crate::proxy::clients::{Acceptance, BackendState, Client, ClientProtocol, Request, Requests, State};
use crate::proxy::process::{ClientId, OrderLimit, ShardIndex};
use crate::topology::Slot;

/// The most input that is buffered to learn the length of a pipeline. Larger requests take longer to send than to commit.
const LOOKAHEAD_BYTES_MAX: usize = 4 << 20;
/// At `all`, this many buffered requests are sent one by one, which takes no locks. More form a batch.
const UNBATCHED_MAX: usize = 4;

/// How a client's next request is ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// It is compared with the unanswered requests.
    #[default]
    Comparing,
    /// It need not wait, and neither does the rest of the input that has arrived.
    Unordered,
    /// It waits for the earlier replies.
    Waiting,
    /// It waits, and then starts a batch.
    WaitingToBatch,
    /// It joins the batch if it can.
    Batching,
    /// It joins the run of reads if it can.
    Reading,
    /// It has waited for a request that failed, and fails too if it needs the same shard. Except at `all`, it need not wait any longer.
    Released,
    /// It is refused, and the connection closes.
    Aborted,
}

/// The ordering state of one client.
#[derive(Debug, Default)]
pub struct PipelineOrder {
    stage: Stage,
    /// Whether an unanswered request may have skipped its wait.
    has_skipped: bool,
    /// Whether the unanswered requests only read, and further reads below `strong` need not wait for them.
    reads_weakly: bool,
    /// In [`Stage::Released`], the shard that failed, if that is known.
    failed_shard: Option<ShardIndex>,
    /// At `all` or behind a run, how much of the input had arrived when that shard failed, and is still not accepted.
    released_bytes: usize,
    batch: Option<Box<Batch>>,
    pacer: BatchPacer,
    run: Option<Box<Run>>,
    deferred: DeferredRequests,
    /// Whether the request that waits in the input fails as soon as another arrives.
    yields_to_next: bool,
    /// Whether its batch has stopped because the client has listed answers.
    awaits_delivery: bool,
}

impl PipelineOrder {
    /// Whether the request that is being accepted joins a batch or a run of reads.
    #[inline]
    pub const fn is_batching(&self) -> bool {
        matches!(self.stage, Stage::Batching | Stage::Reading)
    }

    #[inline]
    pub const fn has_batch(&self) -> bool {
        self.batch.is_some()
    }

    #[inline]
    pub(super) const fn is_reading(&self) -> bool {
        matches!(self.stage, Stage::Reading)
    }

    #[inline]
    const fn has_run(&self) -> bool {
        self.run.is_some()
    }

    /// Whether some of its unanswered reads have been sent again, behind later ones.
    pub fn has_retried_reads(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.has_retried())
    }

    /// The size of the long replies that its run holds.
    pub fn held_bytes(&self) -> usize {
        self.run.as_ref().map_or(0, |run| run.held_bytes())
    }

    /// Whether any accepted request has [messages] or connection commands that have not run yet.
    #[inline]
    pub const fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Counts a deferred request that is sent or has failed.
    pub const fn end_deferral(&mut self) {
        self.deferred.count -= 1;
    }

    pub fn is_aborted(&self) -> bool {
        self.stage == Stage::Aborted
    }

    /// Sets whether the request that waits in the input fails as soon as another arrives.
    pub const fn yield_to_next(&mut self, yields: bool) {
        self.yields_to_next = yields;
    }

    /// Whether its batch has to be continued, now that a listed answer was delivered.
    pub fn resumes_after_delivery(&mut self) -> bool {
        std::mem::take(&mut self.awaits_delivery)
    }
}

impl<B: BackendState> Client<B> {
    /// Whether [`Router::keep_order`] has to see its next request.
    #[inline]
    pub(super) fn needs_ordering(&self) -> bool {
        self.order.stage != Stage::Unordered && (!self.is_answered() || self.order.stage != Stage::Comparing)
            || self.hangup.is_some()
    }

    pub fn waits_for_order(&self) -> bool {
        self.order.stage == Stage::Waiting && self.draining
    }

    /// Whether its batch has to stop until its listed answers are delivered. The frontend then continues it.
    fn pauses_for_delivery(&mut self) -> bool {
        let must_pause = self.has_listed_answers() && self.order.has_batch();
        self.order.awaits_delivery |= must_pause;
        must_pause
    }

    /// Whether it is read although its next request waits, because more requests would end the wait.
    pub(crate) fn reads_ahead(&self) -> bool {
        let may_skip_wait = self.waits_for_order()
            && self.session.order() != OrderLimit::ALL
            && !self.order.has_run()
            && self.input().len() < LOOKAHEAD_BYTES_MAX;
        may_skip_wait || self.order.yields_to_next
    }

    /// Whether its unanswered requests are few enough to be promised their order.
    pub fn is_ordered(&self, requests: &Requests<B>) -> bool {
        self.session.order().requests().is_none_or(|limit| self.count_unanswered(requests, limit + 1) <= limit)
    }

    /// Whether a request that may write is unanswered.
    pub fn is_writing(&self, requests: &Requests<B>) -> bool {
        !self.is_searching(requests)
            && self.records(requests).any(|request| request.write && !request.is_done_or_placeholder())
    }

    pub(crate) fn records<'a>(&self, requests: &'a Requests<B>) -> impl Iterator<Item = &'a Request<B>> + use<'a, B> {
        let oldest = self.oldest().map(|key| &requests[key]);
        std::iter::successors(oldest, |request| request.next.some().map(|key| &requests[key]))
    }

    /// Counts up to `most` requests that went to a shard, and whose replies it has not been sent.
    fn count_unanswered(&self, requests: &Requests<B>, most: usize) -> usize {
        let counts = |request: &&Request<B>| request.slot.is_some() || !request.is_done_or_placeholder();
        self.records(requests).filter(counts).take(most).count()
    }
}

/// Makes a request wait, unless it joins a batch or a run, or cannot overtake any earlier one.
#[inline]
fn await_turn<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    spec: &'static CommandSpec,
    args: Args<'_>,
) -> Result<(), Acceptance> {
    if follows_message(router, id, spec) {
        router.core.clients[id].order.stage = Stage::Comparing;
        return router.wait_for_order(id);
    }
    let joins = match router.core.clients[id].order.stage {
        Stage::Batching | Stage::Reading if router.is_neutral(id, spec, args) => true,
        Stage::Batching => router.joins_batch(id, spec, args),
        Stage::Reading => joins_run(router, id, spec, args),
        _ => false,
    };
    if joins {
        return Ok(());
    }
    let client = &router.core.clients[id];
    if client.order.has_batch() || client.order.has_run() {
        return router.wait_for_order(id);
    }
    if client.session.order() == OrderLimit::OFF || !router.has_several_shards() {
        if !client.order.deferred.may_publish && client.order.stage != Stage::Released {
            router.core.clients[id].order.stage = Stage::Unordered;
        }
        return Ok(());
    }
    if !reaches_shard(spec, client.session.in_multi()) {
        return Ok(());
    }
    let is_weak_read = is_weak_read(client, spec, args);
    let client = &mut router.core.clients[id];
    client.order.reads_weakly &= is_weak_read;
    if client.order.reads_weakly {
        return Ok(());
    }
    let client = &router.core.clients[id];
    let Some(oldest) = client.records(&router.core.requests).find(|request| !request.is_done_or_placeholder()) else {
        return Ok(());
    };
    if !client.order.has_skipped && router.shares_queue(oldest, spec, args) {
        return Ok(());
    }
    if !is_weak_read || client.is_writing(&router.core.requests) {
        return router.wait_for_order(id);
    }
    let order = &mut router.core.clients[id].order;
    (order.has_skipped, order.reads_weakly) = (true, true);
    Ok(())
}

fn needs_shard<B: Backend>(
    router: &Router<B>,
    id: ClientId,
    spec: &CommandSpec,
    args: Args<'_>,
    shard: ShardIndex,
) -> bool {
    let mut is_needed = false;
    router.all_slots(id, spec, args, |slot| {
        is_needed = router.backend.owner(slot) == Some(shard);
        !is_needed
    });
    is_needed
}

impl<B: Backend> Router<B> {
    /// Makes a request wait for its client's earlier ones if the order of the pipeline requires that, or refuses it after a failure.
    #[inline(always)]
    pub fn keep_order(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        if self.core.clients[id].needs_ordering() { self.order_request(id, spec, args) } else { Ok(()) }
    }

    /// Makes a request wait if Redis servers could execute it before an earlier one.
    #[inline(always)]
    pub fn check_overtaking(&mut self, id: ClientId, spec: &CommandSpec) -> Result<(), Acceptance> {
        if self.backend.could_overtake(&self.core, id, spec) { self.core.clients.await_replies(id) } else { Ok(()) }
    }

    #[inline(never)]
    fn order_request(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        let client = &self.core.clients[id];
        let is_gone = client.hangup.is_some() && client.protocol() == ClientProtocol::Redis;
        if is_gone && spec.may_wait(args) && !client.session.in_multi() {
            // It could take an element that no one would receive.
            return Err(self.end_input_at_wait(id));
        }
        let stage = client.order.stage;
        match stage {
            Stage::Unordered => return Ok(()),
            Stage::Released if client.session.order() == OrderLimit::ALL || client.order.has_run() => {
                await_turn(self, id, spec, args)?;
                return self.refuse_after_failure(id, spec, args);
            }
            Stage::Reading if client.order.released_bytes > 0 => {
                await_turn(self, id, spec, args)?;
                return self.refuse_after_failure(id, spec, args);
            }
            Stage::Released | Stage::Aborted => {
                self.core.clients[id].order.has_skipped = true;
                return self.refuse_after_failure(id, spec, args);
            }
            Stage::WaitingToBatch if self.may_batch(id) && !is_weak_read(client, spec, args) => self.open_batch(id),
            // The input of a memcached client is not searched for reads in advance.
            Stage::Waiting
                if client.protocol() == ClientProtocol::Memcached
                    && client.is_answered()
                    && may_check_reads(self, id) =>
            {
                self.core.clients[id].order.stage = Stage::Reading;
            }
            Stage::Comparing if client.order.has_run() && may_check_reads(self, id) => {
                self.core.clients[id].order.stage = Stage::Reading;
            }
            Stage::WaitingToBatch | Stage::Waiting => {
                self.core.clients[id].order.stage = Stage::Comparing;
            }
            Stage::Comparing | Stage::Batching | Stage::Reading => {}
        }
        await_turn(self, id, spec, args)
    }

    /// Whether a command uses no key, and changes nothing for the requests around it. It ends no batch, run of reads or chain of scripts.
    pub(super) fn is_neutral(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        let session = &self.core.clients[id].session;
        match spec.id {
            CommandId::Select => parse_i64(args.get(1)) == Some(session.database().into()),
            CommandId::ReadOnly => session.is_read_only(),
            CommandId::ReadWrite => !session.is_read_only() && session.reads() == ReadLevel::Strong,
            CommandId::Info => !wants_key_counts(spec, args),
            CommandId::Client if matches!(spec.own_name(), "getname" | "setname" | "setinfo") => true,
            _ => spec.publishes() || is_stateless(spec),
        }
    }

    /// Makes a connection command wait for the earlier replies if it may change the limit, or how deferred requests run.
    pub fn keep_connection_order(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let affects_only_later = spec.id == CommandId::Select || spec.name == "client|caching";
        let passes_deferred = affects_only_later || self.is_neutral(id, spec, args);
        if !passes_deferred && self.waits_for_deferred(id) {
            return Err(Acceptance::Later);
        }
        if spec.name != "client|order" && spec.id != CommandId::Reset {
            return Ok(());
        }
        let order = &mut self.core.clients[id].order;
        if order.stage == Stage::Unordered {
            order.stage = Stage::Comparing;
        }
        self.core.clients.await_replies(id)
    }

    fn end_input_at_wait(&mut self, id: ClientId) -> Acceptance {
        if self.core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        self.core.clients.close_after_replies(id);
        Acceptance::Accepted
    }

    fn wait_for_order(&mut self, id: ClientId) -> Result<(), Acceptance> {
        debug_assert!(
            !self.core.clients[id].order.is_batching(),
            "a batch or run is complete before a request waits for it"
        );
        self.core.clients[id].stop_waiting();
        self.core.clients[id].order.stage = Stage::Waiting;
        self.core.clients.await_replies(id)
    }

    fn has_several_shards(&self) -> bool {
        if B::COORDINATES { self.backend.forwards_calls() } else { self.backend.shards().nth(1).is_some() }
    }

    /// Whether the backend keeps a request behind `earlier`. On nodes that takes the same slot: when a slot starts to move, its shard
    /// refuses the earlier request and executes the later one.
    fn shares_queue(&self, earlier: &Request<B>, spec: &CommandSpec, args: Args<'_>) -> bool {
        if earlier.state == State::Scattered || spec.route == Route::Search {
            return false;
        }
        if B::HAS_EXTERNAL_SERVERS || planted::is(Bug::OrderedByShard) {
            return self.uses_only_shard(earlier.client, spec, args, earlier.shard);
        }
        !earlier.is_multi_slot && self.all_slots(earlier.client, spec, args, |slot| Some(slot) == earlier.slot)
    }

    fn uses_only_shard(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>, shard: ShardIndex) -> bool {
        self.all_slots(id, spec, args, |slot| self.backend.owner(slot) == Some(shard))
    }

    /// Whether a request names its slots, and all of them satisfy `matches`.
    fn all_slots(
        &self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        mut matches: impl FnMut(Slot) -> bool,
    ) -> bool {
        let mut has_any = false;
        let check = |slot| {
            has_any = true;
            matches(slot)
        };
        let all_match = if spec.id == CommandId::Exec {
            self.core.clients[id].session.transaction().is_some_and(|transaction| transaction.slots().all(check))
        } else if spec.queue.is_some()
            && let Ok(Some(parts)) = queue_parts(&self.core.env, args)
        {
            let database = self.selection(id).database;
            let keys = parts.requests.iter().filter_map(|request| second_argument(request));
            // A take names further parts after its first.
            spec.id != CommandId::TaskTake && keys.map(|key| database.slot(key)).all(check)
        } else {
            spec.slots(args, self.selection(id)).all(check)
        };
        all_match && has_any
    }

    /// Measures the pipeline of a client whose next request was not accepted. `behind` is the input after that request. Returns whether
    /// the request skips its wait, and has to be offered again.
    pub fn skips_wait(&mut self, id: ClientId, behind: &[u8], spans: &mut Vec<Span>, scratch: &mut Vec<u8>) -> bool {
        let client = &self.core.clients[id];
        if client.order.deferred.wants_length() {
            self.measure_pipeline(id, behind, spans, scratch);
            return true;
        }
        if !client.waits_for_order() {
            return false;
        }
        let Some(limit) = client.session.order().requests() else {
            if self.may_batch(id) && self.has_buffered(id, behind, UNBATCHED_MAX, spans, scratch) {
                self.core.clients[id].order.stage = Stage::WaitingToBatch;
            }
            return false;
        };
        if client.order.has_batch() {
            self.core.clients[id].order.stage = Stage::Comparing;
            return false;
        }
        if client.order.has_run() {
            return false;
        }
        let missing = limit - client.count_unanswered(&self.core.requests, limit);
        if !self.has_buffered(id, behind, missing, spans, scratch) {
            return false;
        }
        self.core.env.stats().unordered_pipelines.add(1);
        let client = &mut self.core.clients[id];
        debug_assert_ne!(client.session.order(), OrderLimit::ALL, "no request skips its wait at `all`");
        client.order.stage = Stage::Unordered;
        client.order.has_skipped = true;
        client.draining = false;
        true
    }

    /// Whether `input` has at least `count` complete requests. A transaction counts as one.
    fn has_buffered(
        &self,
        id: ClientId,
        mut input: &[u8],
        mut count: usize,
        spans: &mut Vec<Span>,
        scratch: &mut Vec<u8>,
    ) -> bool {
        match self.core.clients[id].protocol() {
            ClientProtocol::Redis => {}
            // Here `input` still starts with the request that waits.
            ClientProtocol::Memcached => return self.core.has_memcached_requests(id, input, count + 1, spans, scratch),
            // Only `put`s are pipelined, and they always keep their order.
            ClientProtocol::Beanstalk => return false,
        }
        let mut parser = RequestParser::default();
        let mut in_multi = false;
        while count > 0 {
            match parser.parse(input, &self.core.env.settings().request_limits, spans, scratch) {
                Ok(Parsed::Request { consumed, form }) => {
                    if spans.len() == 1 {
                        let args = Args::new(if form == Form::InPlace { &input[..consumed] } else { scratch }, spans);
                        in_multi = args.is(0, "multi") || in_multi && !args.is(0, "exec") && !args.is(0, "discard");
                    }
                    count -= usize::from(!in_multi);
                    input = &input[consumed..];
                }
                Ok(Parsed::Empty { consumed }) => input = &input[consumed..],
                Ok(Parsed::Incomplete { .. }) | Err(_) => return false,
            }
        }
        true
    }

    /// Called before a client's input is parsed.
    #[inline]
    pub fn begin_ordering(&mut self, id: ClientId) {
        let client = &mut self.core.clients[id];
        debug_assert!(!(client.is_answered() && client.order.has_deferred()), "a deferred request is unanswered");
        if client.is_answered() {
            (client.order.has_skipped, client.order.reads_weakly) = (false, false);
            client.order.deferred.may_publish = false;
        }
        if client.order.released_bytes > 0 && client.order.stage != Stage::Aborted {
            client.order.stage = Stage::Released;
        }
        client.order.resume_batch();
        client.order.deferred.forget_length();
        client.order.yields_to_next = false;
    }

    /// Called when no more of that input can be accepted for now.
    #[inline]
    pub fn end_ordering(&mut self, id: ClientId, accepted_bytes: usize) {
        let client = &mut self.core.clients[id];
        let order = &mut client.order;
        let mut ends_release = accepted_bytes > 0;
        if order.released_bytes > 0 {
            order.released_bytes = if client.stalled { order.released_bytes.saturating_sub(accepted_bytes) } else { 0 };
            ends_release = true;
        }
        debug_assert!(!(order.has_batch() && order.has_run()), "a client has a batch or a run of reads, not both");
        order.suspend_batch();
        match order.stage {
            Stage::Unordered | Stage::Batching | Stage::Reading => order.stage = Stage::Comparing,
            Stage::Released if ends_release => order.stage = Stage::Comparing,
            _ => {}
        }
        if order.has_batch() {
            self.continue_batch(id);
        }
    }

    /// Sends what remains of a client's batch, and accepts its next requests if it can.
    pub fn continue_pipeline(&mut self, id: ClientId) {
        self.continue_batch(id);
        self.core.consider_resuming(id);
    }
}

/// Whether the proxy answers a command at once, and its other requests do not depend on when that happens.
fn is_stateless(spec: &CommandSpec) -> bool {
    use CommandId as C;
    match spec.id {
        C::Ping
        | C::Echo
        | C::Time
        | C::Wait
        | C::WaitAof
        | C::Unwatch
        | C::Asking
        | C::Role
        | C::LastSave
        | C::Command => true,
        C::Client => spec.own_name() == "id",
        _ => false,
    }
}

/// Whether a request is a read that is promised no order among other reads, although its client's order limit is `all`.
fn is_weak_read<B: BackendState>(client: &Client<B>, spec: &CommandSpec, args: Args<'_>) -> bool {
    client.session.reads() != ReadLevel::Strong
        && client.session.order() == OrderLimit::ALL
        && !client.session.in_multi()
        && only_reads(spec)
        && spec.id != CommandId::Watch
        && !spec.may_wait(args)
}

/// Whether a command is known to have no effect, so that nothing depends on its success.
fn only_reads(spec: &CommandSpec) -> bool {
    spec.id == CommandId::Watch || spec.flags.has(Flag::Read) && !spec.is_write()
}

/// Whether a command reads or changes data when it is accepted. Pub/sub commands have their own waits.
fn reaches_shard(spec: &CommandSpec, in_multi: bool) -> bool {
    match spec.id {
        CommandId::Exec => in_multi,
        _ if in_multi => false,
        CommandId::Watch => true,
        _ => spec.group != CommandGroup::Transactions && (spec.route != Route::Connection || spec.is_write()),
    }
}

/// Whether a request is an `INFO` that includes the shards' key counts.
pub fn wants_key_counts(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_keys = |at| ["keyspace", "default", "all", "everything"].iter().any(|section| args.is(at, section));
    spec.id == CommandId::Info && (args.len() == 1 || (1..args.len()).any(has_keys))
}
