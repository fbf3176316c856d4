//! Requests on a dedicated connection: `WATCH`, transactions with watched keys, and blocking commands.
//!
//! Servers tie watches and blocking to a connection, so such a client gets a dedicated connection to the shard's leader. It is taken on
//! demand, from the idle pool if possible, and returned as soon as nothing is watched. Requests on it and on the shared lane never overtake
//! each other: a request is sent on it only after the client's earlier ones are answered, and is answered before later ones are accepted.

use super::link::{AnswerTo, Stage};
use super::read_order::list_answer;
use super::{Core, RedisShards};
use crate::protocol::command::{CommandId, resolve_with_foreign};
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{ClientId, Outcome};
use crate::topology::Slot;

impl RedisShards {
    /// Answers a request that has left its queue with a reply that the backend has made itself.
    pub(super) fn finish_with(&mut self, core: &mut Core, key: RequestKey, reply: Vec<u8>) {
        list_answer(core, key, reply);
        if core.requests[key].backend.own {
            self.release_unless_watching(core, core.requests[key].client);
        }
    }

    /// Handles a reply on a dedicated connection. Returns whether the frontend must deliver it as it is.
    pub(super) fn finish_own(&mut self, core: &mut Core, key: RequestKey, body: &[u8]) -> bool {
        let request = &core.requests[key];
        let client = request.client;
        let (Answer::Watch(keys), false) = (&request.answer, is_error(body)) else {
            self.release_unless_watching(core, client);
            return true;
        };
        let slots: Vec<Slot> = keys.iter().map(|key| Slot::of_key(key)).collect();
        // The server tracks the watched keys, so the versions here are only placeholders.
        let mut versions = Vec::new();
        let mut writer = ReplyWriter::new(&mut versions, false);
        writer.array(keys.len());
        keys.iter().for_each(|_| writer.integer(0));
        core.answer_later(key, versions);
        core.clients[client].backend.watching = true;
        self.end_moved_watch(core, client, &slots);
        false
    }

    fn release_unless_watching(&mut self, core: &mut Core, id: ClientId) {
        if !core.clients[id].backend.watching {
            self.release_own(core, id);
        }
    }

    /// After slots change groups, fails the watches on moved keys, because changes to them can no longer be detected.
    pub(super) fn review_watches(&mut self, core: &mut Core) {
        for id in core.clients.select(|client| client.backend.watching) {
            let slots = core.clients[id].session.transaction().map(|it| it.slots().collect::<Vec<_>>());
            self.end_moved_watch(core, id, &slots.unwrap_or_default());
        }
    }

    /// Fails a client's watch if these slots do not all belong to the group of its dedicated connection.
    fn end_moved_watch(&mut self, core: &mut Core, id: ClientId, slots: &[Slot]) {
        let client = &mut core.clients[id];
        let Some(own) = client.backend.own else { return };
        let group = self.links.get(own).map(|link| &self.shards[self.servers[link.server].shard]);
        let group = group.map(|shard| shard.group);
        if slots.iter().all(|slot| group == Some(usize::from(self.owners[slot.index()]))) {
            return;
        }
        client.backend.watching = false;
        client.session.transaction_mut().watch_moved();
        self.give_up_link(core, own, &LinkError::Moved);
    }

    /// Releases a client's dedicated connection if it no longer watches anything.
    pub(super) fn release_own_if_unused(&mut self, core: &mut Core, id: ClientId) {
        let Some(client) = core.clients.get_mut(id) else { return };
        if client.backend.watching && client.session.transaction().is_none() && !client.awaits_answer() {
            self.release_own(core, id);
        }
    }

    /// Closes a departing client's dedicated connection, so that the server drops its watches and waits.
    pub(super) fn leave_own(&mut self, core: &mut Core, id: ClientId) {
        if let Some(own) = core.clients[id].backend.own.take() {
            self.give_up_link(core, own, &LinkError::Moved);
        }
    }

    /// Ends the wait of a blocked client.
    pub(super) fn end_own_wait(&mut self, core: &mut Core, id: ClientId, how: CancelHow) {
        let client = &core.clients[id];
        let (Some(awaited), own) = (client.blocked(), client.backend.own) else { return };
        let request = &core.requests[awaited];
        match own.and_then(|own| self.links.get(own)) {
            // Without a client ID there is no `CLIENT UNBLOCK`. The server only notices a disconnect.
            Some(link) if request.state == State::InFlight && link.stage == Stage::Open && link.remote_id == 0 => {
                self.give_up(core, awaited, if request.write { Outcome::Unknown } else { Outcome::TimedOut });
            }
            // The server decides: it may have popped something for the client already.
            Some(link) if request.state == State::InFlight && link.stage == Stage::Open => {
                let Some(lane) = self.lane_of(link.server, false) else { return };
                let (remote, word) = (link.remote_id.to_string(), unblock_word(how));
                self.links.writer(lane).put_command(&["CLIENT", "UNBLOCK", &remote, word], AnswerTo::Nothing);
            }
            _ if request.state == State::Waiting => {
                let reply = unblocked_reply(request.body(), request.resp3, how);
                self.withdraw_anywhere(core, awaited);
                self.finish_with(core, awaited, reply);
            }
            _ => {}
        }
    }
}

const fn unblock_word(how: CancelHow) -> &'static str {
    match how {
        CancelHow::Unblocked => "ERROR",
        _ => "TIMEOUT",
    }
}

/// The reply for a blocking command that ends while no server has it.
pub fn unblocked_reply(request: &[u8], resp3: bool, how: CancelHow) -> Vec<u8> {
    let (mut reply, mut spans): (Vec<u8>, Vec<Span>) = (Vec::new(), Vec::new());
    let mut writer = ReplyWriter::new(&mut reply, resp3);
    let spec =
        parse_array(request, &mut spans).ok().and_then(|()| resolve_with_foreign(Args::new(request, &spans)).ok());
    let is_one = spec.is_some_and(|spec| matches!(spec.id, CommandId::BLMove | CommandId::BRPopLPush));
    match how {
        CancelHow::Unblocked => writer.error(errors::UNBLOCKED),
        _ if is_one => writer.null(),
        _ => writer.null_array(),
    }
    reply
}
