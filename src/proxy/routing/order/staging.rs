//! Decides which requests of a [batch](super::batch) go into rounds, and what becomes of those that a round leaves out
//! (docs/internals/rounds.md). The backend forms the rounds, from the batches of all its clients.

use super::batch::can_be_item;
use super::{PipelineOrder, Stage, UNBATCHED_MAX};
use crate::protocol::internal::round::can_be_staged;
use crate::protocol::resp::request::{Args, Form, Parsed, RequestParser, Span};
use crate::proxy::clients::RequestKey;
use crate::proxy::process::{ClientId, OrderLimit};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::router::Router;
use crate::topology::gates::ROUNDS_FROM;

/// The most requests of one client in a round, and what a conflict leaves of that at least.
pub(super) const WINDOW_MAX: usize = 1024;
const WINDOW_MIN: usize = 8;
/// A request is sent by itself after so many rounds have left it out.
const OMISSIONS_MAX: u8 = 3;
/// After so many such requests, the rest of a batch goes to coordinators.
const DETOURS_MAX: u8 = 3;

/// Why a round has left out a request, and with it the later ones of its client. The gravest reason comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Omission {
    /// The next round may take it.
    Later,
    /// The same, and another worker's round has locked one of its keys.
    Conflict,
    /// It has to wait for its shard, fail there, or run under limits.
    Unfit,
    /// No round takes such a request.
    NoItem,
}

/// What a batch does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sequel {
    Round,
    /// Its first item goes by itself.
    Detour,
    Coordinator,
}

/// A batch's progress through rounds.
#[derive(Debug, Default)]
pub(super) struct Staging {
    /// Whether the backend has it, in a round or waiting for one.
    pub is_offered: bool,
    /// Whether all that its client has sent since its first item has joined it, so that further input may join too.
    pub is_open: bool,
    omissions: u8,
    detours: u8,
}

impl Staging {
    /// Notes the end of a round, and adapts the client's window, so that conflicts waste little.
    pub fn end_round(&mut self, window: &mut usize, answered: usize, omission: Option<Omission>) -> Sequel {
        self.is_offered = false;
        if answered > 0 {
            self.omissions = 0;
        }
        match omission {
            None => *window = WINDOW_MAX.min(2 * *window),
            Some(Omission::Later | Omission::Conflict) => {
                *window = (2 * answered).clamp(WINDOW_MIN, WINDOW_MAX);
                self.omissions += 1;
            }
            Some(Omission::Unfit) => self.omissions = OMISSIONS_MAX,
            Some(Omission::NoItem) => return Sequel::Coordinator,
        }
        if self.omissions < OMISSIONS_MAX {
            return Sequel::Round;
        }
        (self.omissions, self.detours) = (0, self.detours + 1);
        if self.detours > DETOURS_MAX { Sequel::Coordinator } else { Sequel::Detour }
    }
}

impl PipelineOrder {
    /// Notes at the end of an intake whether the batch was still forming.
    pub(super) fn suspend_batch(&mut self) {
        let is_open = self.stage == Stage::Batching;
        self.batch.iter_mut().filter_map(|batch| batch.staging_mut()).for_each(|staging| staging.is_open = is_open);
    }

    /// Lets new input join a batch that is in rounds. A long pipeline arrives in several reads, but should need only one round.
    pub(super) fn resume_batch(&mut self) {
        let staging = self.batch.as_mut().and_then(|batch| batch.staging_mut());
        if staging.is_some_and(|it| it.is_open && it.is_offered) && self.stage == Stage::Comparing {
            self.stage = Stage::Batching;
        }
    }

    /// The requests that the client offers to the next round.
    pub fn offered(&self) -> impl Iterator<Item = RequestKey> {
        self.batch.iter().flat_map(|batch| batch.keys()).take(self.pacer.window)
    }
}

/// Whether a client's next batch goes into rounds.
#[inline]
pub(super) fn may_stage<B: Backend>(router: &Router<B>, id: ClientId) -> bool {
    router.may_batch(id)
        && router.core.clients[id].session.order() == OrderLimit::ALL
        && router.backend.enabled_level() >= ROUNDS_FROM
        && router.has_several_shards()
}

/// Whether a request that has not been accepted yet could be the first of a batch, although it need not wait.
#[inline(never)]
fn may_begin_round<B: Backend>(router: &Router<B>, id: ClientId, args: Args<'_>) -> bool {
    let client = &router.core.clients[id];
    let is_staged = |spec| can_be_item(spec, args) && can_be_staged(spec, args, router.selection(id).database);
    may_stage(router, id)
        && client.is_answered()
        && matches!(client.order.stage, Stage::Comparing | Stage::Waiting)
        && !client.session.in_multi()
        && router.backend.resolve(args).is_ok_and(|spec| spec.is_write() && is_staged(spec))
}

/// Lets a long pipeline at the start of `input` form a batch at once if its second request would wait for the first. That saves a commit.
#[inline(never)]
fn consider_round<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    input: &[u8],
    spans: &mut Vec<Span>,
    scratch: &mut Vec<u8>,
) {
    let (mut rest, mut parser) = (input, RequestParser::default());
    let mut next_slot = || {
        let parsed = parser.parse(rest, &router.core.env.settings().request_limits, spans, scratch);
        let Ok(Parsed::Request { consumed, form }) = parsed else { return None };
        let args = Args::new(if form == Form::InPlace { &rest[..consumed] } else { scratch }, spans);
        rest = &rest[consumed..];
        router.backend.resolve(args).ok()?.slots(args, router.selection(id)).next()
    };
    let changes_slot = next_slot().zip(next_slot()).is_some_and(|(first, second)| first != second);
    if changes_slot && router.has_buffered(id, rest, UNBATCHED_MAX, spans, scratch) {
        router.core.clients[id].order.stage = Stage::WaitingToBatch;
    }
}

/// Looks at a connection's input before any of it is sent. The last two parameters are for parsing.
type Measure<B> = fn(&mut Router<B>, ClientId, &[u8], &mut Vec<Span>, &mut Vec<u8>);

/// How to decide whether a pipeline that begins with this request is sent as a run of reads, or in rounds. `None` if it is neither.
#[inline]
pub fn measure_for<B: Backend>(router: &Router<B>, id: ClientId, args: Args<'_>) -> Option<Measure<B>> {
    if router.may_begin_run(id, args) {
        return Some(Router::consider_run);
    }
    (B::COORDINATES && may_begin_round(router, id, args)).then_some(consider_round)
}
