//! The optional traits of a [`Backend`].
//!
//! For each of them, a backend names one of two types: [`Supported`], for which it then implements the trait, or [`Unsupported`]. The
//! methods take `self`, and `Unsupported` has no values. So a caller must first get a value from [`Capability::SUPPORT`], and code that
//! calls a missing capability does not compile. Both types have size zero, and the check is a constant.

use std::fmt::Debug;

use super::backend::Backend;
use super::router::Router;
use super::scatter::SplitPlan;
use crate::protocol::command::{CommandSpec, Merge};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Request, RequestKey};
use crate::proxy::process::{ClientId, ShardIndex};

/// Proof that a backend has a capability.
pub trait Capability: Copy + Debug {
    /// `None` if the backend lacks it.
    const SUPPORT: Option<Self>;
}

#[derive(Clone, Copy, Debug)]
pub struct Supported;

#[derive(Clone, Copy, Debug)]
pub enum Unsupported {}

impl Capability for Supported {
    const SUPPORT: Option<Self> = Some(Self);
}

impl Capability for Unsupported {
    const SUPPORT: Option<Self> = None;
}

/// Requests that go to several shards. Without it, all keys of a request must be on one shard.
pub trait FanOut<B: Backend>: Capability {
    /// Encodes one shard's part of a split command.
    fn fill_part(self, request: &mut Request<B>, args: Args<'_>, plan: &SplitPlan, part: usize, merge: Merge);

    /// Whether the shards can currently report their key counts.
    fn can_count_keys(self, backend: &B) -> bool;

    /// Sends `command` to every shard, as parts of the request `parent`.
    fn ask_all(self, router: &mut Router<B>, parent: RequestKey, spec: &'static CommandSpec, command: &[u8]);
}

#[rustfmt::skip]
impl<B: Backend> FanOut<B> for Unsupported {
    fn fill_part(self, _: &mut Request<B>, _: Args<'_>, _: &SplitPlan, _: usize, _: Merge) { match self {} }
    fn can_count_keys(self, _: &B) -> bool { match self {} }
    fn ask_all(self, _: &mut Router<B>, _: RequestKey, _: &'static CommandSpec, _: &[u8]) { match self {} }
}

/// Cross-shard transactions, by two-phase commit.
pub trait CrossShard<B: Backend>: Capability {
    /// Whether the cluster's feature level has them. `None` if not known yet.
    fn is_available(self, backend: &B) -> Option<bool>;

    fn has_several_shards(self, backend: &B) -> bool;

    /// Whether all unanswered requests of a client are for this shard.
    fn uses_only(self, router: &mut Router<B>, client: ClientId, shard: ShardIndex) -> bool;

    /// Dispatches a cross-shard command or transaction to its coordinator.
    fn enqueue(self, router: &mut Router<B>, request: RequestKey);
}

#[rustfmt::skip]
impl<B: Backend> CrossShard<B> for Unsupported {
    fn is_available(self, _: &B) -> Option<bool> { match self {} }
    fn has_several_shards(self, _: &B) -> bool { match self {} }
    fn uses_only(self, _: &mut Router<B>, _: ClientId, _: ShardIndex) -> bool { match self {} }
    fn enqueue(self, _: &mut Router<B>, _: RequestKey) { match self {} }
}

/// The shards are Redis servers. They do not check a script's commands against Pontoon's ACL rules. They also tie watches to a
/// connection, so a request that involves watched keys must wait for all earlier ones.
pub trait ExternalServers<B: Backend>: Capability {
    /// Whether the servers execute a connection command, so that it cannot be queued in a transaction.
    fn executes(self, spec: &CommandSpec) -> bool;

    /// Whether a command has to wait until its client's earlier requests are answered, because it could overtake one of them.
    fn could_overtake(self, router: &Router<B>, client: ClientId, spec: &CommandSpec) -> bool;

    /// Called when a client's watched keys or queued commands may have changed.
    fn session_changed(self, router: &mut Router<B>, client: ClientId);
}

#[rustfmt::skip]
impl<B: Backend> ExternalServers<B> for Unsupported {
    fn executes(self, _: &CommandSpec) -> bool { match self {} }
    fn could_overtake(self, _: &Router<B>, _: ClientId, _: &CommandSpec) -> bool { match self {} }
    fn session_changed(self, _: &mut Router<B>, _: ClientId) { match self {} }
}

/// What any backend can do at this moment, derived from its capabilities.
pub trait Capabilities: Backend {
    const HAS_EXTERNAL_SERVERS: bool = Self::ExternalServers::SUPPORT.is_some();

    /// Whether a shard can coordinate a cross-shard transaction. `None` if not known yet.
    fn coordinates(&self) -> Option<bool> {
        Self::CrossShard::SUPPORT.map_or(Some(false), |it| it.is_available(self))
    }

    /// Whether a script call without keys may need to be forwarded to another shard, and can be.
    fn forwards_calls(&self) -> bool {
        Self::CrossShard::SUPPORT.is_some_and(|it| it.has_several_shards(self))
    }

    /// `Some` if the shards can report their key counts.
    fn key_counter(&self) -> Option<Self::FanOut> {
        Self::FanOut::SUPPORT.filter(|it| it.can_count_keys(self))
    }
}

impl<B: Backend> Capabilities for B {}
