//! Sends the parts of a checked read whose replies need more than a merge: the streams of an `XREAD`, or the steps of a
//! [hosted read](super::hosted).

use super::hosted::{HostedRead, Part};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Taking, by_id, command_of};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::txn::{NEEDS_LOCKS, for_one_key, merge_streams};
use crate::protocol::outage::Outage;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Answer, RequestKey};
use crate::proxy::process::ShardIndex;
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::route::KeyLocation;
use crate::proxy::routing::router::Router;
use crate::topology::{LogIndex, Slot};

/// What happens when the parts of a read are answered.
#[derive(Debug)]
pub enum Steps {
    /// Each part has read one stream.
    Streams,
    Hosted(HostedRead),
}

/// Plans a read of several shards, and returns its first parts. `None` leaves it to a coordinator. `index_of` gives the index since which a
/// shard's keys must be unchanged.
pub fn plan<B: Backend>(
    router: &Router<B>,
    parent: RequestKey,
    index_of: impl Fn(ShardIndex) -> LogIndex,
) -> Option<(Steps, Vec<Part>)> {
    let (request, mut spans) = (&router.core.requests[parent], Vec::new());
    let (body, database) = (request.body(), request.selection.database);
    let (spec, args) = command_of(body, &mut spans)?;
    let place = |slot: Slot| router.backend.owner(slot).map(|shard| (shard, index_of(shard)));
    if spec.taking == Some(Taking::Streams) {
        let part = |position| stream_part(spec, args, position, database.slot(args.get(position)), place);
        return Some((Steps::Streams, spec.key_positions(args).map(part).collect::<Option<_>>()?));
    }
    let mut hosted = HostedRead::new(spec, body, spans, database, place)?;
    let parts = hosted.next_parts(body)?;
    Some((Steps::Hosted(hosted), parts))
}

fn stream_part(
    spec: &CommandSpec,
    args: Args<'_>,
    position: usize,
    slot: Slot,
    place: impl Fn(Slot) -> Option<(ShardIndex, LogIndex)>,
) -> Option<Part> {
    let (shard, since) = place(slot)?;
    let location = KeyLocation { shard, slot: Some(slot), is_multi_slot: false };
    Some(Part { location, since, command: spec.id, request: for_one_key(spec, args, position)? })
}

/// Sends one step. The parent must have no parts.
pub fn send<B: Backend>(router: &mut Router<B>, parent: RequestKey, steps: Steps, mut parts: Vec<Part>) {
    let request = &mut router.core.requests[parent];
    let (deadline, accepted_at) = (request.deadline, request.accepted_at);
    request.scatter_mut().steps = Some(Box::new(steps));
    if planted::is(Bug::HostIndexLate) {
        parts.iter_mut().for_each(|part| part.since = router.backend.applied(part.location.shard));
    }
    let spec = by_id(parts[0].command).expect("it is a command of shards");
    router.scatter(parent, spec, parts.iter().map(|part| part.location).collect(), |at, record| {
        let part = &mut parts[at];
        record.fill_with(std::mem::take(&mut part.request));
        record.require_level(ReadLevel::Strong);
        record.deadline.end_with(deadline);
        record.accepted_at = accepted_at;
        B::check_read(record, part.location.shard, part.since);
    });
}

/// Answers a read for its run, which retries it if a part was flagged, and otherwise sends it to a coordinator.
pub fn give_up<B: Backend>(router: &mut Router<B>, parent: RequestKey) {
    finish(router, parent, NEEDS_LOCKS.to_vec());
}

fn finish<B: Backend>(router: &mut Router<B>, parent: RequestKey, reply: Vec<u8>) {
    router.core.requests[parent].answer = Answer::Plain;
    router.core.answer_later(parent, reply);
}

/// Continues a read whose parts are all answered. Returns `false` if they only have to be merged.
pub fn continue_read<B: Backend>(router: &mut Router<B>, parent: RequestKey) -> bool {
    let scatter = router.core.requests[parent].scatter_mut();
    let is_last = |steps: &Steps| matches!(steps, Steps::Hosted(hosted) if hosted.is_at_host());
    let Some(mut steps) = scatter.steps.take().filter(|steps| !is_last(steps)) else { return false };
    let parts = std::mem::take(&mut scatter.parts);
    let request = &router.core.requests[parent];
    let replies = Vec::from_iter(parts.iter().map(|part| router.core.requests[*part].body()));
    let next = match (&mut *steps, replies.iter().find(|reply| is_error(reply) && Outage::of(reply, false).is_some())) {
        (_, Some(failure)) => Err(failure.to_vec()),
        (Steps::Streams, None) => {
            let mut reply = Vec::new();
            merge_streams(&replies, request.resp3, &mut reply);
            Err(reply)
        }
        (Steps::Hosted(hosted), None) => {
            let goes_on = request.delivery.is_unchanged && hosted.take_copies(request.body(), replies.into_iter());
            goes_on.then(|| hosted.next_parts(request.body())).flatten().ok_or_else(|| NEEDS_LOCKS.to_vec())
        }
    };
    parts.into_iter().for_each(|part| router.core.requests.free(part));
    match next {
        Ok(parts) => send(router, parent, *steps, parts),
        Err(reply) => finish(router, parent, reply),
    }
    true
}
