//! Delays a change of subscriptions until the messages that the client caused before it have arrived.
//!
//! A subscription changes at once, but `PUBLISH`, scripts and keyspace events travel through nodes. So the change first
//! waits for the client's earlier replies. A script's messages follow its reply, so before it unsubscribes a client
//! also waits for a `Sync` with all nodes. In RESP2 a subscriber cannot send such requests, and needs no `Sync`, unless
//! messages are held behind a [fence](super::fences).
//!
//! Nothing else may delay a change: many clients subscribe, do not wait for the confirmation, and publish on another connection at once.

use std::collections::BTreeMap;

use crate::protocol::command::{CommandId, CommandSpec};
use crate::proxy::clients::{Session, State};
use crate::proxy::forward::{Clients, Requests};
use crate::proxy::process::{ClientId, ClientRef};

const SUBSCRIBES: [CommandId; 3] =
    [CommandId::named("subscribe"), CommandId::named("psubscribe"), CommandId::named("ssubscribe")];
pub(super) const UNSUBSCRIBES: [CommandId; 3] =
    [CommandId::named("unsubscribe"), CommandId::named("punsubscribe"), CommandId::named("sunsubscribe")];

/// Why a subscription change cannot run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Its client is woken when what it waits for has arrived.
    Pending,
    /// The caller must start a `Sync`, and call [`Barriers::pass`] when it completes.
    NeedsSync,
}

/// Whether a client has subscriptions and can still send any command.
pub fn can_receive_own_messages(session: &Session) -> bool {
    session.resp3() && session.is_subscriber()
}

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

    /// Returns `None` if a command can run now. `is_fenced`: whether the worker holds messages back.
    pub fn check(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        is_fenced: bool,
        clients: &mut Clients,
        requests: &Requests,
    ) -> Option<Wait> {
        let client = &clients[id];
        // The fence for which its `Sync` was sent may have ended since.
        let has_held = is_fenced && client.session.is_subscriber() || self.0.contains_key(&id);
        let ends_all = matches!(spec.id, CommandId::Reset | CommandId::Quit)
            && (has_held || can_receive_own_messages(&client.session));
        let unsubscribes = ends_all || UNSUBSCRIBES.contains(&spec.id);
        if !unsubscribes && !SUBSCRIBES.contains(&spec.id) {
            return None;
        }
        // A client without queues has never sent a request to a shard.
        let has_own = can_receive_own_messages(&client.session) && !client.backend.queues.is_empty();
        let needs_sync = unsubscribes && (has_own || has_held);
        // The change before this one has waited for all that came earlier.
        let pending = client.newest().map(|last| &requests[last]).filter(|it| it.state == State::Scattered);
        let follows = |changes: [CommandId; 3]| pending.is_some_and(|it| changes.contains(&it.command.id()));
        if !ends_all && (follows(UNSUBSCRIBES) || follows(SUBSCRIBES) && !needs_sync) {
            return None;
        }
        if clients.wait_for_replies(id) {
            return Some(Wait::Pending);
        }
        if !needs_sync {
            return None;
        }
        match self.0.get(&id) {
            Some((_, true)) => self.0.remove(&id).and(None),
            Some((_, false)) => Some(Wait::Pending),
            None => {
                self.0.insert(id, (clients[id].serial, false));
                Some(Wait::NeedsSync)
            }
        }
    }
}
