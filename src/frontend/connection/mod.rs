//! One client connection without its socket: input, session state, the order of replies, and output.

pub mod backpressure;
pub mod client;
mod drain;
mod hangup;
pub mod identity;
pub mod inbox;
pub(super) mod intake;
pub mod memory;
pub(super) mod monitor;
pub mod outbox;
pub(super) mod pause;
pub mod pushes;
pub mod replies;
pub mod reply_room;
pub(super) mod session;
pub mod subscriber_counts;
pub mod subscription_quota;
pub mod subscriptions;
pub mod sync;
pub mod table;
pub mod unblock;
