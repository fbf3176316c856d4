//! The state that each proxy keeps for itself, but that clients must find the same at all: the cached functions, the classes of
//! keyspace events, and the open beanstalkd tubes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{OtherProxies, SentQuery, TIMEOUT};
use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::reports::memory::SettingChange;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, RequestKey, State};
use crate::proxy::features::scripts::lookup::FRESH_FOR;
use crate::proxy::forward::{Core, Router};
use crate::proxy::leaders::memory::MemoryPoll;
use crate::proxy::process::{ClientId, Env, MemoryRequest, PortUsage};
use crate::topology::gates::{PROXY_REQUESTS_FROM, SHARED_EVENTS_FROM};
use crate::topology::{EventsChange, EventsRecord};

/// The interval at which a worker repeats a proposal that the catalog does not show yet.
const PROPOSE_EVERY: Duration = Duration::from_millis(50);

/// A request that is sent as JSON, in place of a `CLIENT` command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ProxyRequest {
    /// Look up the registry again before the next call.
    RegistryChanged,
    /// Use this value, which the catalog has, but which may not have reached the other proxy yet.
    Events(EventsRecord),
    /// Report the usage of the beanstalkd port.
    Tubes,
}

impl ProxyRequest {
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a request is plain data")
    }

    pub(super) fn decode(request: &[u8]) -> Option<Self> {
        serde_json::from_slice(request).ok()
    }

    /// Returns the answer.
    pub(super) fn execute(&self, env: &Env) -> Vec<u8> {
        match self {
            Self::RegistryChanged => env.server_state().scripts.note_change(),
            Self::Events(events) => env.server_state().adopt_events(events),
            Self::Tubes => return serde_json::to_vec(&env.process().beanstalk.usage()).expect("counts are plain data"),
        }
        Vec::new()
    }
}

/// The reply to a change of the registry, until no proxy can run the old code.
#[derive(Debug)]
pub(super) struct HeldReply {
    pub(super) query: SentQuery,
    request: u64,
    reply: Vec<u8>,
    since: Moment,
}

impl OtherProxies {
    pub const fn holds_replies(&self) -> bool {
        !self.held.is_empty()
    }

    /// Holds the reply to a request that has changed the registry. Returns whether it did, and will answer the request.
    pub fn announce_registry(&mut self, router: &mut Router, key: RequestKey, reply: &[u8]) -> bool {
        if router.backend.nodes.enabled_level() < PROXY_REQUESTS_FROM {
            return false;
        }
        let query = self.send_query(router, &ProxyRequest::RegistryChanged.encode(), TIMEOUT);
        let core = &mut router.core;
        core.requests[key].state = State::Scattered;
        self.held.push(HeldReply { query, request: core.requests.id(key), reply: reply.into(), since: core.env.now() });
        true
    }

    /// A silent proxy is waited for until its view of the registry has expired.
    pub(super) fn release_replies(&mut self, core: &mut Core) {
        let now = core.env.now();
        for held in self.held.extract_if(.., |held| held.query.is_complete() || now.since(held.since) >= FRESH_FOR) {
            if let Some(key) = core.requests.find(held.request) {
                core.answer_later(key, held.reply);
            }
        }
    }

    /// Makes a `CONFIG SET` of `notify-keyspace-events` wait until the catalog and the other proxies have the value.
    pub fn share_events(
        &mut self,
        router: &mut Router,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let Some(classes) = MemoryRequest::events_of(spec, args, &router.core.env.server_state().parameters) else {
            return Ok(());
        };
        router.await_level(id, SHARED_EVENTS_FROM)?;
        let nodes = &mut router.backend.nodes;
        let Some(catalog) = nodes.catalog.as_ref().filter(|_| nodes.enabled_level() >= SHARED_EVENTS_FROM) else {
            return Ok(());
        };
        let events = catalog.events.clone();
        let core = &mut router.core;
        core.clients.await_replies(id)?;
        if events.is(&classes) {
            // A silent proxy gets the value with the catalog.
            return self.ask(router, id, &ProxyRequest::Events(events).encode()).map(drop);
        }
        let now = core.env.now();
        if self.proposed_events.is_none_or(|at| now.since(at) >= PROPOSE_EVERY) {
            self.proposed_events = Some(now);
            let change = SettingChange::Events(EventsChange { classes, base: events.changed });
            MemoryPoll::send(Some(change), now, &mut nodes.links, now);
        }
        core.postpone_within(id, core.env.settings().limits.request_deadline)?;
        Err(router.refuse_known(id, errors::CONFIG_TIMEOUT))
    }

    /// Makes a beanstalkd client wait for the usage of the other proxies' ports. Returns `None` if one has not answered.
    pub fn ask_tubes(&mut self, router: &mut Router, id: ClientId) -> Result<Option<Vec<PortUsage>>, Acceptance> {
        if router.backend.nodes.is_enabled(PROXY_REQUESTS_FROM).is_none() {
            return router.core.postpone_within(id, router.core.env.settings().limits.request_deadline).map(|()| None);
        }
        if router.backend.nodes.enabled_level() < PROXY_REQUESTS_FROM {
            return Ok(Some(Vec::new()));
        }
        let sent = self.ask(router, id, &ProxyRequest::Tubes.encode())?;
        Ok(sent.and_then(|sent| sent.answers.iter().map(|json| serde_json::from_slice(json).ok()).collect()))
    }
}
