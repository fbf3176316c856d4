//! Sends the frontend's own requests to the script registry: the lookups of `lookup`, and the offers of `sharing`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::NotSent;
use super::lookup::Freshness;
use crate::protocol::command::{CommandId, CommandSpec, lookup};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::script::{Sha, registry_slot};
use crate::proxy::clients::{Answer, Deadline, RequestKey, ScriptAnswer, State};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{Callee, ClientId, INTERNAL_CLIENT};
use crate::proxy::routing::Backend;
use crate::topology::gates::SHARING_FROM;

impl<B: Backend> Frontend<B> {
    /// Succeeds once a lookup that started after the client's request arrived has been answered.
    pub(super) fn require_lookup(&mut self, id: ClientId, wanted: &[Sha]) -> Result<(), NotSent> {
        let client = self.clients.reference(id);
        if self.registry.enqueue(client, wanted) {
            self.send_lookup();
        }
        self.registry.result(client.serial).ok_or(NotSent::Later)?.clone().map_err(NotSent::LookupFailed)
    }

    /// Succeeds if the view is fresh, or the registry is unreachable. `wanted` is fetched too, since it may have been flushed and reloaded.
    pub(super) fn prefer_fresh(&mut self, id: ClientId, wanted: &[Sha]) -> Result<(), NotSent> {
        match self.registry.freshness(&self.env.server_state().scripts, self.env.now()) {
            Freshness::Usable => {}
            Freshness::Aging => self.send_lookup(),
            Freshness::Stale => {
                if matches!(self.require_lookup(id, wanted), Err(NotSent::Later)) {
                    self.clients.postpone(id);
                    return Err(NotSent::Later);
                }
            }
        }
        Ok(())
    }

    /// Whether a client waits for a lookup although the registry's shard is down.
    pub(crate) fn awaits_registry_in_outage(&self, id: ClientId) -> bool {
        self.registry.is_waiting(self.clients[id].serial) && self.backend.is_unreadable(registry_slot())
    }

    /// Ends that wait, because it holds up other requests.
    pub(crate) fn fail_lookup(&mut self, id: ClientId) {
        self.env.stats().early_failures.add(1);
        self.registry.fail(self.clients[id].serial, errors::Cause::NoLeader.not_executed().as_str().into());
    }

    fn send_lookup(&mut self) {
        let Some(body) = self.registry.begin(&self.env.server_state().scripts, self.env.now()) else { return };
        let Some(location) = self.backend.locate_slot(registry_slot()) else {
            return self.registry.end(&Err(errors::NO_OWNER.into()), &mut self.clients, self.env.now());
        };
        let key = self.prepare_internal(body, ScriptAnswer::Lookup);
        self.requests[key].require_level(ReadLevel::Strong);
        self.enqueue(key, location);
    }

    pub(super) fn lookup_answered(&mut self, answer: &[u8]) {
        let wall_ms = self.env.wall().get();
        let result = self.registry.receive_answer(answer, &self.env.server_state().scripts, wall_ms);
        self.registry.end(&result, &mut self.clients, self.env.now());
    }

    /// Offers the script of a call that is about to be sent or queued, if that is due.
    #[inline]
    pub(super) fn share_script(&mut self, id: ClientId, spec: &CommandSpec, script: &Arc<Callee>) {
        let is_given = matches!(spec.id, CommandId::Eval | CommandId::Eval_Ro);
        if !is_given && !script.is_evictable() || self.backend.enabled_level() < SHARING_FROM {
            return;
        }
        let times = (self.env.now(), self.env.wall().get());
        let placeholder = || {
            let key = self.requests.allocate(id, self.env.now(), Deadline::unused());
            (self.requests[key].state, self.requests[key].command) = (State::Scattered, spec.row());
            self.clients[id].enlist(&mut self.requests, key);
            self.requests.id(key)
        };
        if self.offers.offer(script, is_given, times, placeholder) {
            self.send_offers();
        }
    }

    fn send_offers(&mut self) {
        let Some(location) = self.backend.locate_slot(registry_slot()) else { return };
        let Some(body) = self.offers.next_request(self.env.now()) else { return };
        let key = self.prepare_internal(body, ScriptAnswer::Offers);
        self.set_write(key, true);
        self.enqueue(key, location);
    }

    pub(super) fn offers_answered(&mut self, reply: &[u8]) {
        let wall_ms = self.env.wall().get();
        let released = self.offers.answered(reply, self.env.now(), wall_ms);
        self.release_placeholders(released);
        if !self.offers.is_failing() {
            self.send_offers();
        }
    }

    /// Releases overdue replies, and sends the offers for which no reply waits.
    pub(crate) fn tick_offers(&mut self) {
        let released = self.offers.expire(self.env.now());
        self.release_placeholders(released);
        // During shutdown, a new request would delay the exit.
        if !self.env.process().is_ending.load(Relaxed) {
            self.send_offers();
        }
    }

    fn release_placeholders(&mut self, ids: Vec<u64>) {
        for id in ids {
            // Its client may be gone.
            let Some(key) = self.requests.find(id) else { continue };
            self.requests[key].delivery.muted = true;
            self.pass_on(key, &[], None);
        }
    }

    /// Allocates a registry request that belongs to no client.
    fn prepare_internal(&mut self, body: Vec<u8>, answer: ScriptAnswer) -> RequestKey {
        let key = self.allocate(INTERNAL_CLIENT, lookup(b"script").expect("SCRIPT is a command"), body.len());
        self.requests[key].answer = Answer::Script(answer);
        self.requests[key].fill_with(body);
        key
    }
}
