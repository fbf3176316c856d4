//! The interface between a shell, which knows about sockets, and a backend, which knows about shards.
//!
//! A backend requests a connection with [`Action::Connect`](crate::proxy::clients::Action::Connect), under an index of its own choice.
//! The connection goes to a Pontoon node or to a Redis server, and a Redis server may have several.

use super::LinkError;
use crate::net::Moment;
use crate::proxy::clients::{Core, Outbox};
use crate::proxy::process::NodeIndex;
use crate::proxy::routing::Backend;

/// A backend that reaches its shards over connections that a shell opens for it.
pub trait Connections: Backend {
    fn connected(&mut self, core: &mut Core<Self>, link: NodeIndex);
    /// Reports that a connection broke or could not be established.
    fn lost(&mut self, core: &mut Core<Self>, link: NodeIndex, reason: &LinkError);
    /// Replaces a connection once its requests are answered, so that clients get no errors.
    fn renew(&mut self, core: &mut Core<Self>, link: NodeIndex);
    fn output(&self, link: NodeIndex) -> &Outbox;
    fn sent(&mut self, link: NodeIndex, count: usize, now: Moment);
    /// Whether some connection has bytes to send.
    fn has_dirty(&self) -> bool;
    /// Takes the list of connections with bytes to send. Each appears once.
    fn take_dirty(&mut self) -> Vec<NodeIndex>;
    /// Takes that list back to reuse its allocation.
    fn reuse_dirty(&mut self, list: Vec<NodeIndex>);
}
