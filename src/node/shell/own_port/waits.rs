//! Blocking stream reads by clients of a node's own port.
//!
//! They block through the log, as a proxy's clients do, but nothing is retried: if the leader fails, the connection closes. Entries
//! that a consumer group delivers to it after that stay pending. A popped element would be lost, so blocking pops are rejected here.

use std::collections::BTreeMap;
use std::time::Duration;

use super::backend::{NO_REQUEST, OwnReplicas, head};
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, blocking_timeout};
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::request_kind::{Named, RequestKind, WriteKind};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Core, RequestKey, State};
use crate::proxy::process::ClientId;
use crate::proxy::routing::Router;
use crate::topology::{LogTime, SessionId, ShardId, WriteId};

/// The retry interval for cancelling a wait, because a replica may be too busy to log the cancellation.
const REPEAT: Duration = Duration::from_millis(500);

/// Shards cache shorter replies as data.
const ACKNOWLEDGED_BYTES_MIN: usize = 1 << 10;

/// Waits that are scheduled to end.
#[derive(Debug, Default)]
pub struct OwnWaits {
    /// When and how each wait ends, by request ID.
    endings: BTreeMap<u64, (Moment, CancelHow)>,
    /// Cancellations that are due.
    due: Vec<(u64, CancelHow)>,
    sequence: u64,
    /// Waits whose clients have disconnected, and whose engines do not know that yet.
    abandoned: Vec<(ShardId, u64)>,
    /// Acknowledgments of long replies, which would otherwise pause their shards.
    receipts: Vec<RequestHead>,
}

impl OwnWaits {
    pub(super) fn next_receipt(&mut self) -> Option<RequestHead> {
        self.receipts.pop()
    }

    pub(super) fn take_abandoned(&mut self) -> Vec<(ShardId, u64)> {
        std::mem::take(&mut self.abandoned)
    }
}

impl Router<OwnReplicas> {
    pub(super) fn handle_stream_read(&mut self, client: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        let timeout = blocking_timeout(spec, args).map_err(|error| self.fail_locally(client, error));
        let Ok(timeout) = timeout else { return Acceptance::Accepted };
        let location = match self.find_location(client, spec, args) {
            Ok(location) => location,
            Err(acceptance) => return acceptance,
        };
        let key = self.prepare(client, spec, args.bytes(), None);
        self.core.block(key);
        let waits = &mut self.backend.waits;
        waits.sequence += 1;
        // Each client is a session of its own, as at a proxy.
        let session =
            SessionId(self.core.env.settings().session.0.wrapping_add(self.core.clients[client].serial.into()));
        let request = &mut self.core.requests[key];
        (request.write, request.backend.wait) = (true, Some(WriteId { session, sequence: waits.sequence }));
        waits.endings.extend(
            timeout.map(|timeout| (self.core.requests.id(key), (self.core.env.now() + timeout, CancelHow::Timeout))),
        );
        self.enqueue(key, location);
        Acceptance::Accepted
    }
}

impl OwnReplicas {
    /// Whether any wait is scheduled to end.
    pub(super) fn has_timeouts(&self) -> bool {
        !self.waits.endings.is_empty()
    }

    pub(super) fn end_wait_now(&mut self, core: &mut Core<Self>, key: RequestKey, how: CancelHow) {
        self.waits.endings.insert(core.requests.id(key), (core.env.now(), how));
        self.find_due_waits(core);
    }

    /// Handles the disconnect of a request's client. The leader cancels a wait that no client awaits.
    pub(super) fn give_up_wait(&mut self, core: &mut Core<Self>, key: RequestKey) {
        let request = &core.requests[key].backend;
        self.waits.abandoned.extend(request.wait.map(|_| (request.shard, core.requests.id(key))));
        self.forget_ending(core, key);
    }

    /// Drops the scheduled end of a request's wait.
    pub(super) fn forget_ending(&mut self, core: &mut Core<Self>, key: RequestKey) {
        self.waits.endings.remove(&core.requests.id(key));
    }

    pub(super) fn find_due_waits(&mut self, core: &mut Core<Self>) {
        let OwnWaits { endings, due, .. } = &mut self.waits;
        for (id, (at, how)) in endings.iter_mut().filter(|(_, (at, _))| *at <= core.env.now()) {
            // A request that is queued behind its client's reads has not reached its shard yet.
            if core.requests.find(*id).is_some_and(|key| core.requests[key].state == State::InFlight) {
                *at = core.env.now() + REPEAT;
                due.push((*id, *how));
            }
        }
    }

    /// Lets the shard drop its copy of a wait's reply, which is long or has been replaced with an error.
    pub(super) fn acknowledge(&mut self, core: &mut Core<Self>, key: RequestKey, reply: &[u8]) {
        let request = &core.requests[key];
        let Some((id, slot)) = request.backend.wait.zip(request.slot) else { return };
        if reply.len() >= ACKNOWLEDGED_BYTES_MIN || reply.starts_with(b"-") {
            let cancel = WriteKind::Cancel { named: named(id), slot, how: CancelHow::Received };
            let head = head(core, key, NO_REQUEST, RequestKind::Write(cancel), core.clients[request.client].serial);
            self.waits.receipts.push(head);
        }
    }

    /// The next wait to cancel, and the cancel request for its shard.
    pub(super) fn next_cancel(&mut self, core: &mut Core<Self>) -> Option<(RequestKey, WriteKind)> {
        std::iter::from_fn(|| self.waits.due.pop()).find_map(|(id, how)| {
            let key = core.requests.find(id)?;
            let request = &core.requests[key];
            Some((key, WriteKind::Cancel { named: named(request.backend.wait?), slot: request.slot?, how }))
        })
    }
}

/// Wraps a write ID. The first-sent time is filled in when the replica gets the request.
pub fn named(id: WriteId) -> Named {
    Named { identity: Identity { id, low: id.sequence, born: LogTime(0) }, retried: false, after: None }
}
