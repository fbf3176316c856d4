//! Clients of a node's own port that wait for entries of streams.
//!
//! They wait in the log as those of a proxy do, but nothing is asked again: when the leader goes, the client gets an error. What a group
//! delivers to it after that stays pending. An element that is popped so would be lost, so the blocking pops are refused here.

use std::collections::BTreeMap;
use std::time::Duration;

use super::backend::Clients;
use crate::frontend::Taken;
use crate::frontend::routing::request::{RequestKey, State};
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, blocking_timeout};
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::request_kind::{Named, WriteKind};
use crate::protocol::resp::request::Args;
use crate::topology::{LogTime, SessionId, WriteId};

/// The end of a wait is asked for again so often: a replica may be too busy to log it.
const REPEAT: Duration = Duration::from_millis(500);

/// The waits that are to end.
#[derive(Debug, Default)]
pub struct OwnWaits {
    /// By the id of the request: when, and how.
    endings: BTreeMap<u64, (Moment, CancelHow)>,
    /// Those whose time has come.
    due: Vec<(u64, CancelHow)>,
    sequence: u64,
    abandoned: u64,
}

impl Clients {
    pub(super) fn take_stream_read(&mut self, client: u32, spec: &CommandSpec, args: Args<'_>) -> Taken {
        let timeout = blocking_timeout(spec, args).map_err(|error| self.error_here(client, error));
        let Ok(timeout) = timeout else { return Taken::Yes };
        let place = match self.find_place(client, spec, args) {
            Ok(place) => place,
            Err(taken) => return taken,
        };
        let key = self.prepare(client, spec, args.bytes(), None);
        self.block(key);
        let waits = &mut self.backend.waits;
        waits.sequence += 1;
        // Each client is a session of its own, as at a proxy.
        let session = SessionId(self.settings.session.0.wrapping_add(self.clients[client as usize].id.into()));
        let request = &mut self.requests[key];
        (request.write, request.backend.wait) = (true, Some(WriteId { session, sequence: waits.sequence }));
        waits.endings.extend(timeout.map(|timeout| (self.requests.id(key), (self.now + timeout, CancelHow::Timeout))));
        self.launch(key, place);
        Taken::Yes
    }

    /// Whether the clock is to end a wait.
    pub fn has_timeouts(&self) -> bool {
        !self.backend.waits.endings.is_empty()
    }

    pub(super) fn end_wait_now(&mut self, key: RequestKey, how: CancelHow) {
        self.backend.waits.endings.insert(self.requests.id(key), (self.now, how));
        self.find_due_waits();
    }

    /// How many clients have closed while they waited.
    pub const fn abandoned_waits(&self) -> u64 {
        self.backend.waits.abandoned
    }

    /// A request's client is gone. The leader cancels the wait of a request that nobody awaits.
    pub(super) fn abandon_wait(&mut self, key: RequestKey) {
        self.backend.waits.abandoned += u64::from(self.requests[key].backend.wait.is_some());
        self.forget_ending(key);
    }

    /// A request has its answer.
    pub(super) fn forget_ending(&mut self, key: RequestKey) {
        self.backend.waits.endings.remove(&self.requests.id(key));
    }

    pub(super) fn find_due_waits(&mut self) {
        let OwnWaits { endings, due, .. } = &mut self.backend.waits;
        for (id, (at, how)) in endings.iter_mut().filter(|(_, (at, _))| *at <= self.now) {
            // One that waits behind its client's reads has not reached its shard.
            if self.requests.find(*id).is_some_and(|key| self.requests[key].state == State::Handed) {
                *at = self.now + REPEAT;
                due.push((*id, *how));
            }
        }
    }

    /// The next wait whose shard is to be asked to end it, and that request.
    pub(super) fn next_cancel(&mut self) -> Option<(RequestKey, WriteKind)> {
        std::iter::from_fn(|| self.backend.waits.due.pop()).find_map(|(id, how)| {
            let key = self.requests.find(id)?;
            let request = &self.requests[key];
            Some((key, WriteKind::Cancel { named: named(request.backend.wait?), slot: request.slot?, how }))
        })
    }
}

/// When it was born is said when its replica gets it.
pub fn named(id: WriteId) -> Named {
    Named { identity: Identity { id, low: id.sequence, born: LogTime(0) }, retried: false }
}
