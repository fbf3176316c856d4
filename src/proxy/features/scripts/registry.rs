//! Sends the frontend's own requests to the script registry: the lookups of `lookup`, and the offers of `sharing`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::lookup::Freshness;
use super::{NotSent, Scripts};
use crate::protocol::command::{CommandId, CommandSpec, lookup};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::script::{Sha, registry_slot};
use crate::proxy::clients::{Answer, Core, Deadline, RequestKey, ScriptAnswer, State};
use crate::proxy::process::{Callee, ClientId, INTERNAL_CLIENT};
use crate::proxy::routing::{Backend, Router};

impl Scripts {
    /// Succeeds once a lookup that started after the client's request arrived has been answered.
    pub(super) fn require_lookup<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        wanted: &[Sha],
    ) -> Result<(), NotSent> {
        let client = router.core.clients.reference(id);
        if self.registry.enqueue(client, wanted) {
            self.send_lookup(router);
        }
        self.registry.result(client.serial).ok_or(NotSent::Later)?.clone().map_err(NotSent::LookupFailed)
    }

    /// Succeeds if the view is fresh, or the registry is unreachable. `wanted` is fetched too, since it may have been flushed and reloaded.
    pub(super) fn prefer_fresh<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        wanted: &[Sha],
    ) -> Result<(), NotSent> {
        match self.registry.freshness(&router.core.env.server_state().scripts, router.core.env.now()) {
            Freshness::Usable => {}
            Freshness::Aging => self.send_lookup(router),
            Freshness::Stale => {
                if matches!(self.require_lookup(router, id, wanted), Err(NotSent::Later)) {
                    router.core.clients.postpone(id);
                    return Err(NotSent::Later);
                }
            }
        }
        Ok(())
    }

    /// Whether a client waits for a lookup although the registry's shard is down.
    pub fn awaits_registry_in_outage<B: Backend>(&self, router: &Router<B>, id: ClientId) -> bool {
        self.registry.is_waiting(router.core.clients[id].serial) && router.backend.is_unreadable(registry_slot())
    }

    /// Ends that wait, because it holds up other requests.
    pub fn fail_lookup<B: Backend>(&mut self, core: &mut Core<B>, id: ClientId) {
        core.env.stats().early_failures.add(1);
        self.registry.fail(core.clients[id].serial, errors::Cause::NoLeader.not_executed().as_str().into());
    }

    fn send_lookup<B: Backend>(&mut self, router: &mut Router<B>) {
        let Some(body) = self.registry.begin(&router.core.env.server_state().scripts, router.core.env.now()) else {
            return;
        };
        let Some(location) = router.backend.locate_slot(registry_slot()) else {
            return self.registry.end(&Err(errors::NO_OWNER.into()), &mut router.core.clients, router.core.env.now());
        };
        let key = prepare_internal(router, body, ScriptAnswer::Lookup);
        router.core.requests[key].require_level(ReadLevel::Strong);
        router.enqueue(key, location);
    }

    pub(super) fn lookup_answered<B: Backend>(&mut self, core: &mut Core<B>, answer: &[u8]) {
        let wall_ms = core.env.wall().get();
        let result = self.registry.receive_answer(answer, &core.env.server_state().scripts, wall_ms);
        self.registry.end(&result, &mut core.clients, core.env.now());
    }

    /// Offers the script of a call that is about to be sent or queued, if that is due.
    #[inline]
    pub(super) fn share_script<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &CommandSpec,
        script: &Arc<Callee>,
    ) {
        let is_given = matches!(spec.id, CommandId::Eval | CommandId::Eval_Ro);
        if !is_given && !script.is_evictable() || !B::COORDINATES {
            return;
        }
        let core = &mut router.core;
        let times = (core.env.now(), core.env.wall().get());
        let placeholder = || {
            let key = core.requests.allocate(id, core.env.now(), Deadline::unused());
            (core.requests[key].state, core.requests[key].command) = (State::Scattered, spec.row());
            core.requests[key].delivery.is_placeholder = true;
            core.clients[id].enlist(&mut core.requests, key);
            core.requests.id(key)
        };
        if self.offers.offer(script, is_given, times, placeholder) {
            self.send_offers(router);
        }
    }

    fn send_offers<B: Backend>(&mut self, router: &mut Router<B>) {
        let Some(location) = router.backend.locate_slot(registry_slot()) else { return };
        let Some(body) = self.offers.next_request(router.core.env.now()) else { return };
        let key = prepare_internal(router, body, ScriptAnswer::Offers);
        router.core.requests[key].set_write(true);
        router.enqueue(key, location);
    }

    pub(super) fn offers_answered<B: Backend>(&mut self, router: &mut Router<B>, reply: &[u8]) {
        let wall_ms = router.core.env.wall().get();
        let released = self.offers.answered(reply, router.core.env.now(), wall_ms);
        release_placeholders(&mut router.core, released);
        if !self.offers.is_failing() {
            self.send_offers(router);
        }
    }

    /// Releases overdue replies, and sends the offers for which no reply waits.
    pub fn tick<B: Backend>(&mut self, router: &mut Router<B>) {
        let released = self.offers.expire(router.core.env.now());
        release_placeholders(&mut router.core, released);
        // During shutdown, a new request would delay the exit.
        if !router.core.env.process().is_ending.load(Relaxed) {
            self.send_offers(router);
        }
    }
}

fn release_placeholders<B: Backend>(core: &mut Core<B>, ids: Vec<u64>) {
    for id in ids {
        // Its client may be gone.
        let Some(key) = core.requests.find(id) else { continue };
        core.requests[key].delivery.muted = true;
        core.pass_on(key, &[], None);
    }
}

/// Allocates a registry request that belongs to no client.
fn prepare_internal<B: Backend>(router: &mut Router<B>, body: Vec<u8>, answer: ScriptAnswer) -> RequestKey {
    let key = router.allocate(INTERNAL_CLIENT, lookup(b"script").expect("SCRIPT is a command"), body.len());
    router.core.requests[key].answer = Answer::Script(answer);
    router.core.requests[key].fill_with(body);
    key
}
