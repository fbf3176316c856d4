//! A proxy for Tarantool's clients, which routes calls of stored procedures to groups of Tarantool servers.
//!
//! The `monitor` polls each server, lets [`roles`] decide, and publishes `routes`. Each client has a task (`client`) that owns its socket
//! and its *links*, one to each server that it uses. The task drives a `router`, which has no I/O and no clock.
//!
//! Invariant: a call is sent at most once. `docs/internals/tarantool.md` explains the design.

mod address_check;
mod budget;
mod buffers;
mod client;
pub mod connection;
mod history;
mod link;
mod metrics;
mod monitor;
mod picker;
mod replies;
pub mod roles;
mod router;
mod routes;
mod session;
mod sockets;
mod start;
#[cfg(test)]
mod tests;
mod worker;

pub use start::TarantoolProxy;
