//! Delays a change of subscriptions until the messages that the client caused before it have arrived.
//!
//! A subscription changes at once, but `PUBLISH`, scripts and keyspace events travel through nodes. So the change first waits for the client's
//! earlier replies. A script's messages follow its reply, so before it unsubscribes a client also waits for a `Sync` with all nodes. In RESP2
//! a subscriber cannot send such requests, and needs no `Sync`.
//!
//! Nothing else may delay a change: many clients subscribe, do not wait for the confirmation, and publish on another connection at once.

use std::collections::BTreeMap;

use super::blanks::Recipient;
use crate::frontend::routing::request::State;
use crate::frontend::{ClientId, ClientRef, Frontend, Taken};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::proxy::raft::RaftShards;

const SUBSCRIBES: [CommandId; 3] =
    [CommandId::named("subscribe"), CommandId::named("psubscribe"), CommandId::named("ssubscribe")];
pub(super) const UNSUBSCRIBES: [CommandId; 3] =
    [CommandId::named("unsubscribe"), CommandId::named("punsubscribe"), CommandId::named("sunsubscribe")];

/// The clients that have sent a `Sync`, each with its serial number and whether all nodes have answered.
#[derive(Debug, Default)]
pub struct Barriers(BTreeMap<ClientId, (u64, bool)>);

impl Barriers {
    pub fn pass(&mut self, client: ClientRef) {
        if let Some((_, is_passed)) = self.0.get_mut(&client.id).filter(|(serial, _)| *serial == client.serial) {
            *is_passed = true;
        }
    }

    pub fn remove(&mut self, id: ClientId) {
        self.0.remove(&id);
    }
}

impl Frontend<RaftShards> {
    /// Whether a client has subscriptions and can still send any command.
    pub(super) fn can_hear_itself(&self, id: ClientId) -> bool {
        let session = &self.clients[id].session;
        session.resp3() && session.is_subscriber()
    }

    /// Makes a subscription change wait for earlier messages. Returns `None` if the command can run now.
    pub(in crate::proxy::raft) fn await_earlier_messages(&mut self, id: ClientId, spec: &CommandSpec) -> Option<Taken> {
        let ends_all = matches!(spec.id, CommandId::Reset | CommandId::Quit) && self.can_hear_itself(id);
        let unsubscribes = ends_all || UNSUBSCRIBES.contains(&spec.id);
        if !unsubscribes && !SUBSCRIBES.contains(&spec.id) {
            return None;
        }
        let client = &self.clients[id];
        let reference = client.reference(id);
        // A client without queues has never sent a request to a shard.
        let needs_sync = unsubscribes && self.can_hear_itself(id) && !client.backend.queues.is_empty();
        // The change before this one has waited for all that came earlier.
        let pending = client.last.some().map(|last| &self.requests[last]).filter(|it| it.state == State::Scattered);
        let follows = |changes: [CommandId; 3]| pending.is_some_and(|it| changes.contains(&it.command.id()));
        if !ends_all && (follows(UNSUBSCRIBES) || follows(SUBSCRIBES) && !needs_sync) {
            return None;
        }
        if self.clients.must_drain(id) {
            return Some(Taken::Later);
        }
        if !needs_sync {
            return None;
        }
        let barriers = &mut self.backend.messages.barriers;
        match barriers.0.get(&id) {
            Some((_, true)) => {
                barriers.remove(id);
                return None;
            }
            Some((_, false)) => {}
            None => {
                barriers.0.insert(id, (reference.serial, false));
                self.sync_hubs(Recipient::Barrier(reference));
            }
        }
        Some(Taken::Later)
    }
}
