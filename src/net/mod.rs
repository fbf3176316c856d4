//! Operating system access without application logic: sockets, time, randomness, threads and memory.
//!
//! Linux-specific code lives here, and in `storage/disk` for files. Each use has a fallback for other systems, and says what that gives up.

mod allocator;
pub mod cgroup;
pub mod clock;
pub mod connect;
pub mod datagram;
pub mod descriptors;
pub mod entropy;
mod exit_request;
pub mod file_events;
pub mod gauge;
pub mod http;
pub mod kernel_memory;
pub mod lingering;
pub mod listen;
mod origin;
pub mod readiness;
pub mod resolver;
pub mod resp_client;
mod round_trip;
pub mod scheduling;
mod tasks;
pub mod time_zones;
pub mod tls;
pub mod usage;
mod watchdog;

pub use allocator::{Allocations, Allocator};
pub use clock::{Clock, Moment};
pub use connect::connect;
pub use entropy::Entropy;
pub use exit_request::ExitRequest;
pub use origin::{Origin, peer_of};
pub use resolver::Resolver;
pub use round_trip::RoundTrip;
pub use tasks::{concurrently, lock, spawn_blocking, spawn_local};
pub use watchdog::Watchdog;
