//! Admits requests around *unproven* calls: script calls that may stray, and then have to be rerun under locks.
//!
//! Invariant: while such a call is unanswered, all of its client's unanswered requests are in the queue of one shard. The backend keeps
//! that queue in order if the call strays. A request to another shard could overtake the rerun, or be overtaken by the call.
//!
//! A search may also be rerun, and reaches some slots late. Only reads may follow it (R17).

use super::backend::Backend;
use super::cross_shard::Destination;
use super::router::Router;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Flag, Route};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, RequestKey};
use crate::proxy::process::{ClientId, ShardIndex};

impl<B: Backend> Router<B> {
    /// Makes a request wait for all earlier ones, if one of them is an unproven call or a search that it may not follow.
    #[inline(always)]
    pub fn check_unproven(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        let must_wait = self.core.clients[id].has_unproven() && !self.may_follow_unproven(id, spec, args);
        if must_wait { self.core.clients.await_replies(id) } else { Ok(()) }
    }

    #[inline(never)]
    fn may_follow_unproven(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        match (spec.id, spec.route) {
            _ if self.is_neutral(id, spec, args) => true,
            _ if self.core.clients[id].is_searching(&self.core.requests) => may_follow_search(spec, args),
            // Calls and `EXEC` are checked once their shards are known.
            (_, Route::Script) => !spec.keys.is_empty(),
            _ if self.core.clients[id].session.in_multi() => true,
            (CommandId::Multi | CommandId::Select, _) => true,
            _ if spec.group == CommandGroup::Transactions || spec.queue.is_some() || spec.may_wait(args) => false,
            (_, Route::OneShard | Route::Split(_)) => {
                let location = self.backend.locate(spec, args, self.selection(id));
                location.is_ok_and(|location| location.slot.is_some() && self.uses_only(id, location.shard))
            }
            _ => false,
        }
    }

    /// Whether a call or a transaction has to wait for its client's earlier requests, because it or one of them may stray.
    pub fn waits_for_chain(&mut self, id: ClientId, destination: Option<Destination>, may_stray: bool) -> bool {
        let Some(Destination::Shard(location)) = destination else { return false };
        let is_in_chain = may_stray || self.core.clients[id].has_unproven();
        is_in_chain && !self.uses_only(id, location.shard) && self.core.clients.wait_for_replies(id)
    }

    /// Records that a request that is about to be sent may stray.
    pub fn mark_unproven(&mut self, key: RequestKey, destination: Destination) {
        self.core.env.stats().unproven_calls.add(1);
        if let Destination::Shard(_) = destination {
            let request = &mut self.core.requests[key];
            request.may_stray = true;
            self.core.clients[request.client].mark_unproven(key);
        }
    }

    fn uses_only(&mut self, id: ClientId, shard: ShardIndex) -> bool {
        planted::is(Bug::StrayBesideOtherShard) || self.backend.uses_only(&mut self.core, id, shard)
    }
}

fn may_follow_search(spec: &CommandSpec, args: Args<'_>) -> bool {
    let is_read = spec.flags.has(Flag::Read) && !spec.is_write() || planted::is(Bug::WriteOvertakesSearch);
    match spec.route {
        Route::OneShard | Route::Split(_) | Route::Search => is_read && spec.queue.is_none() && !spec.may_wait(args),
        _ => false,
    }
}
