//! What the frontend needs from a backend besides its shards: the handlers of the commands that differ between backends, and the
//! features that only this backend has.

use std::fmt::Debug;

use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, RequestKey};
use crate::proxy::features::{Messages, Peers};
use crate::proxy::process::{ClientId, ClientView, Departure, PortUsage};
use crate::proxy::routing::{Backend, Merged, Router, TickRate};

/// A backend that can serve a [`Frontend`](super::Frontend).
pub trait BackendFeatures: Backend {
    /// The state of its features, or `()`.
    type Features: FeatureSet<Self>;
}

/// The entry points of a backend's handlers and features.
pub trait FeatureSet<B: Backend>: Debug {
    fn new(now: Moment) -> Self;

    /// Accepts a command over all keys, a cursor, a search, or a command that may block.
    fn handle(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance;

    /// Handles a request that failed to resolve. Returns a command to use after all, or the request's outcome.
    fn handle_unresolved(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        Err(router.refuse_unresolved(id, args, error))
    }

    /// Handles or postpones a connection command. Returns `Ok` if the frontend is to answer it now.
    fn admit_connection(
        &mut self,
        router: &mut Router<B>,
        peers: &mut Peers,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance>;

    /// Sees the reply to a request that its client has waited for. Returns whether the request is sent again in another way.
    fn takes_back(&mut self, _router: &mut Router<B>, _key: RequestKey, _reply: &[u8]) -> bool {
        false
    }

    /// Merges the replies once all parts of a request are answered. Returns `None` if the request goes on, or is answered in another way.
    fn gather(&mut self, router: &mut Router<B>, parent: RequestKey) -> Option<Merged> {
        Some(router.merge_parts(parent, |_| true))
    }

    /// Sends a command that counts keys to every shard, as parts of the request `parent`.
    fn count_keys(&mut self, router: &mut Router<B>, parent: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        router.ask_shards(parent, spec, command);
    }

    /// Pub/sub and key tracking, if the backend [has them](Backend::HAS_MESSAGES).
    fn messages(&mut self) -> Option<&mut dyn Messages<B>> {
        None
    }

    /// Whether the reply that is being written has blanks that pub/sub fills in later.
    fn has_blanks(&mut self) -> bool {
        self.messages().is_some_and(|it| it.has_blanks())
    }

    /// The proxies that have left since the last call. They are watched only while that `is_wanted`.
    fn departed_proxies(&mut self, _router: &mut Router<B>, _is_wanted: bool) -> Vec<Departure> {
        Vec::new()
    }

    /// Makes an `EXEC` wait if it has a `CLIENT` command that covers other proxies.
    fn ask_other_proxies(
        &mut self,
        _router: &mut Router<B>,
        _peers: &mut Peers,
        _id: ClientId,
    ) -> Result<(), Acceptance> {
        Ok(())
    }

    /// Forwards such a command once the transaction has run it.
    fn tell_other_proxies(&mut self, _router: &mut Router<B>, _spec: &CommandSpec, _args: Args<'_>) {}

    /// Holds the reply to a change of the script registry until the other proxies know of it. Returns whether it did.
    fn announce_registry(&mut self, _router: &mut Router<B>, _key: RequestKey, _reply: &[u8]) -> bool {
        false
    }

    /// The usage of the other proxies' beanstalkd ports. `None` if one has not answered.
    fn ask_tubes(&mut self, _router: &mut Router<B>, _id: ClientId) -> Result<Option<Vec<PortUsage>>, Acceptance> {
        Ok(Some(Vec::new()))
    }

    /// Takes the connections of all workers, which a feature has requested for the internal client.
    fn views_collected(&mut self, _router: &mut Router<B>, _views: &[ClientView]) {}

    /// Called when a client disconnects, after all of its requests are freed.
    fn client_leaves(&mut self, _router: &mut Router<B>, _id: ClientId) {}

    /// Called before [`Backend::run_deferred`].
    fn run_deferred(&mut self, _router: &mut Router<B>) {}

    /// Called after [`Backend::tick`].
    fn tick(&mut self, _router: &mut Router<B>) {}

    /// Called after [`Backend::expire`].
    fn expire(&mut self, _router: &mut Router<B>) {}

    fn tick_rate(&self) -> TickRate {
        TickRate::Idle
    }
}
