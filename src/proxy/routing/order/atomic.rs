//! Makes the commands over several keys atomic at order limit `all`: `MGET`, `MSET`, `DEL` and their like.
//!
//! Within one shard, such a command is sent whole. Across shards, a write goes to a coordinator, and a read is checked first.
//! Only a command that a coordinator cannot execute is still split.

use super::reads::{may_check_reads, prefer_run};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Flag, Merge, command_of};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::txn::TRAVEL_BYTES_MAX;
use crate::protocol::outage::Outage;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Answer, BackendState, Misplaced, Request, RequestKey, Session, State};
use crate::proxy::process::{ClientId, OrderLimit};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::route::send_parts;
use crate::proxy::routing::router::Router;
use crate::proxy::routing::scatter::{Scatter, SplitPlan};

impl Session {
    /// Whether its commands over several keys are atomic, if they write or not. Reads below `strong` are never.
    pub(crate) fn is_atomic(&self, writes: bool) -> bool {
        self.order() == OrderLimit::ALL
            && (writes || self.reads() == ReadLevel::Strong && self.fallback().is_none())
            && !planted::is(Bug::CommandSplit)
    }
}

impl<B: BackendState> Request<B> {
    /// Whether it is a read that must show one state of all its keys. The parts of a request promise nothing.
    pub(crate) fn is_atomic_read(&self, session: &Session) -> bool {
        self.level == ReadLevel::Strong && !matches!(self.answer, Answer::Part(_)) && session.is_atomic(false)
    }
}

/// Whether a coordinator's error says that a command had no effect, and can succeed only if it is split. A write that adds data is not
/// split for lack of room, because some shards might take their parts.
pub fn calls_for_split(spec: &CommandSpec, error: &[u8]) -> bool {
    let starts = |text: &str| error[1..].starts_with(text.as_bytes());
    let is_beyond_limits = starts("CROSSSLOT") || starts(errors::WORKING_MEMORY);
    let lacks_room = if spec.is_write() {
        starts("OOM") && !spec.flags.has(Flag::DenyOom)
    } else {
        Outage::of(error, false).is_none()
    };
    is_beyond_limits || lacks_room
}

/// Whether a command with several keys is sent whole, although it could be split.
#[inline]
pub fn keeps_whole<B: Backend>(router: &Router<B>, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
    B::COORDINATES
        && router.core.clients[id].session.is_atomic(spec.is_write())
        && args.bytes().len() <= TRAVEL_BYTES_MAX
}

/// Makes such a command a checked read, which takes no locks, if it reads several shards.
pub fn prefer_check<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), Acceptance> {
    let is_cross_shard = !spec.is_write()
        && may_check_reads(router, id)
        && matches!(router.backend.locate(spec, args, router.selection(id)), Err(Misplaced::SeveralShards));
    if is_cross_shard {
        prefer_run(router, id)?;
    }
    Ok(())
}

/// Sends a command again in parts, after its coordinator has refused it. Returns `false` if an owner is unknown.
#[cold]
pub fn resend_in_parts<B: Backend>(router: &mut Router<B>, key: RequestKey, merge: Merge) -> bool {
    let (body, mut spans) = (router.core.requests[key].body().to_vec(), Vec::new());
    let (spec, args) = command_of(&body, &mut spans).expect("it has been accepted");
    let database = router.core.requests[key].selection.database;
    let Some(plan) = SplitPlan::new(spec, args, database, |slot| router.backend.owner(slot)) else { return false };
    make_parent(router, key, Scatter::new(merge, spec.is_write()));
    send_parts(router, key, spec, args, plan);
    true
}

/// Turns an answered request into the parent of the parts that replace it.
pub fn make_parent<B: Backend>(router: &mut Router<B>, key: RequestKey, scatter: Scatter) {
    let request = router.core.requests.restart(key);
    request.write = scatter.write;
    (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
}
