//! Passes queued requests to an engine. This is the only place that decides whether a request of a refused generation is refused again
//! (docs/internals/consistency.md: in order, R1).

use std::collections::VecDeque;

use super::inbox::{RequestBatch, Requests};
use super::{Dialect, Scope};
use crate::node::answers::{Answers, Ticket};
use crate::protocol::internal::frame::{FrameError, RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::{RequestKind, WriteKind};
use crate::topology::ShardId;

/// A turn starts no further batch once it has taken this many bytes of requests.
const TURN_BYTES: usize = 256 << 10;

/// Handles the requests of one turn. Those of a connection with too much unsent output stay queued. Returns whether the limit for a
/// turn left others behind.
pub(super) fn admit(queue: &mut VecDeque<RequestBatch>, scope: &mut Scope<'_>) -> bool {
    let (mut taken_bytes, mut at, mut clogged) = (0, 0, Vec::new());
    while let Some(batch) = queue.get_mut(at) {
        if taken_bytes >= TURN_BYTES {
            return true;
        }
        let bytes = batch.requests.bytes();
        if clogged.contains(&batch.from.id) {
            at += 1;
        } else if admit_batch(batch, scope) {
            batch.from.dequeued(bytes);
            taken_bytes += bytes;
            queue.remove(at);
        } else {
            clogged.push(batch.from.id);
        }
    }
    false
}

/// Returns whether the batch is finished.
fn admit_batch(batch: &mut RequestBatch, scope: &mut Scope<'_>) -> bool {
    if batch.from.is_closing() {
        return true;
    }
    let (line, dialect) = (scope.answers.ticket(&batch.from, 0, ShardId::CATALOG), batch.from.dialect);
    let waited_ms = u32::try_from(scope.now.since(batch.arrived).as_millis()).unwrap_or(u32::MAX);
    loop {
        let (payload, consumed) = match &batch.requests {
            Requests::Many(bytes) | Requests::One(bytes) if batch.offset == bytes.len() => return true,
            Requests::One(payload) => (&payload[..], payload.len()),
            Requests::Many(bytes) => {
                let (length, rest) = bytes[batch.offset..].split_first_chunk().expect("each payload has its length");
                let (payload, later) = rest.split_at(u32::from_le_bytes(*length) as usize);
                if let Some(next_slot) = later.get(length.len()..).and_then(RequestHead::slot_of) {
                    scope.engine.prefetch(next_slot);
                }
                (payload, length.len() + payload.len())
            }
            Requests::Call(_) => {
                if let Requests::Call(call) = std::mem::replace(&mut batch.requests, Requests::One(Vec::new())) {
                    call(scope.reborrow());
                }
                return true;
            }
        };
        // Only an engine with replicas gets ticks, at which it would try again. One without sends only short refusals.
        if scope.answers.line_mut(line).is_some_and(|line| line.is_clogged()) && scope.engine.replicas().count() > 0 {
            return false;
        }
        batch.offset += consumed;
        if let Err(error) = admit_request(payload, (line, dialect), waited_ms, scope) {
            tracing::warn!("connection closed: {error}");
            batch.from.goodbye(&error.to_string());
            return true;
        }
    }
}

#[inline]
fn admit_request(
    payload: &[u8],
    (line, dialect): (Ticket, Dialect),
    waited_ms: u32,
    scope: &mut Scope<'_>,
) -> Result<(), FrameError> {
    let (engine, answers, now, wall) = (&mut *scope.engine, &mut *scope.answers, scope.now, scope.wall);
    let (mut head, body) = RequestHead::decode(payload)?;
    head.remaining_ms = head.remaining_ms.saturating_sub(waited_ms);
    let ticket = Ticket { id: head.id, client: head.client, generation: head.generation, shard: head.shard, ..line };
    if dialect == Dialect::OwnPort {
        // A proxy takes the first-sent time from a leader's status. The own port has none.
        if let RequestKind::Write(WriteKind::Block(named) | WriteKind::Cancel { named, .. }) = &mut head.kind
            && let Some(replica) = engine.replica(head.shard)
        {
            named.identity.born = replica.status(now, wall).log_time;
        }
        if matches!(head.kind, RequestKind::Write(WriteKind::Block(_))) {
            answers.enter_wait(head.id, |answers| engine.request(&head, body, ticket, now, wall, answers));
            return Ok(());
        }
    } else if !engine.can_be_logged(&head, body) {
        return Err(FrameError::Malformed("write"));
    } else if answers.line_mut(ticket).is_some_and(|it| !it.refused.admits(head.client, head.shard, head.generation)) {
        // A request that fails now has no place in its client's order. Otherwise a thousand of them would be retried one after another.
        let reason = if engine.is_full_for(&head, body) { RefusalReason::DiskFull } else { RefusalReason::Superseded };
        answers.arrive(ticket, |answers| answers.refuse(ticket, reason, None));
        return Ok(());
    }
    #[cfg(debug_assertions)]
    stall_on_request(&head, body);
    answers.arrive(ticket, |answers| engine.request(&head, body, ticket, now, wall, answers));
    Ok(())
}

/// Fault injection for tests: blocks the engine for three seconds at a read that contains the text in `PONTOON_STALL_KEY`.
#[cfg(debug_assertions)]
fn stall_on_request(head: &RequestHead, body: &[u8]) {
    static KEY: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("PONTOON_STALL_KEY").ok());
    if !head.kind.is_write() && KEY.as_ref().is_some_and(|key| memchr::memmem::find(body, key.as_bytes()).is_some()) {
        std::thread::sleep(std::time::Duration::from_secs(3));
    }
}
