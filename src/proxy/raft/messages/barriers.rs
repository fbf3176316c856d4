//! Delays a change of subscriptions until the messages that the client caused before it have arrived.
//!
//! A subscription changes at once, but `PUBLISH`, scripts and keyspace events travel through nodes. So the change first waits for the client's
//! earlier replies. A script's messages follow its reply, so a subscriber then also waits for a `Sync` with all nodes. In RESP2 a subscriber
//! cannot send such requests, and needs no `Sync`.

use std::collections::BTreeMap;

use super::blanks::Recipient;
use crate::frontend::request::State;
use crate::frontend::{Backend, Frontend, Taken};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::proxy::raft::RaftShards;

const CHANGES: [CommandId; 6] = [
    CommandId::named("subscribe"),
    CommandId::named("psubscribe"),
    CommandId::named("ssubscribe"),
    CommandId::named("unsubscribe"),
    CommandId::named("punsubscribe"),
    CommandId::named("sunsubscribe"),
];

/// The clients that have sent a `Sync`, by their places: the client's ID, and whether all nodes have answered.
#[derive(Debug, Default)]
pub struct Barriers(BTreeMap<u32, (u64, bool)>);

impl Barriers {
    pub fn pass(&mut self, key: u32, id: u64) {
        if let Some((_, is_passed)) = self.0.get_mut(&key).filter(|(waiting, _)| *waiting == id) {
            *is_passed = true;
        }
    }

    pub fn remove(&mut self, key: u32) {
        self.0.remove(&key);
    }
}

impl Frontend<RaftShards> {
    /// Whether a client has subscriptions and can still send any command.
    pub(super) fn can_hear_itself(&self, key: u32) -> bool {
        let session = &self.clients[key as usize].session;
        session.resp3() && RaftShards::is_subscriber(self, key)
    }

    /// None: this command of the connection can be carried out now.
    pub(in crate::proxy::raft) fn await_earlier_messages(&mut self, key: u32, spec: &CommandSpec) -> Option<Taken> {
        let ends_all = matches!(spec.id, CommandId::Reset | CommandId::Quit) && self.can_hear_itself(key);
        if !ends_all && !CHANGES.contains(&spec.id) {
            return None;
        }
        let (id, last) = (self.clients[key as usize].id, self.clients[key as usize].last.some());
        // The change before this one has waited for all that came earlier.
        let last = last.map(|last| &self.requests[last]);
        let follows_change = last.is_some_and(|it| it.state == State::Scattered && CHANGES.contains(&it.command.id()));
        if follows_change && !ends_all {
            return None;
        }
        if self.must_drain(key) {
            return Some(Taken::Later);
        }
        if !self.can_hear_itself(key) {
            return None;
        }
        let barriers = &mut self.backend.messages.barriers;
        match barriers.0.get(&key) {
            Some((_, true)) => {
                barriers.remove(key);
                return None;
            }
            Some((_, false)) => {}
            None => {
                barriers.0.insert(key, (id, false));
                self.sync_hubs(Recipient::Barrier(key, id));
            }
        }
        Some(Taken::Later)
    }
}
