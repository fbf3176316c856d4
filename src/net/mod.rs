//! Sockets, time, randomness, threads and memory without meaning: the seam between Pontoon and the machine.
//!
//! What only Linux has stands here, and for files in `storage/disk`, each with what other systems do instead, and what that gives up.

mod allocator;
pub mod clock;
pub mod connect;
pub mod descriptors;
pub mod entropy;
pub mod file_events;
pub mod http;
pub mod lingering;
pub mod listen;
pub mod readiness;
pub mod resolver;
mod round_trip;
pub mod scheduling;
pub mod time_zones;
pub mod tls;
pub mod usage;

pub use allocator::Allocator;
pub use clock::{Clock, Moment};
pub use connect::connect;
pub use entropy::Entropy;
pub use resolver::Resolver;
pub use round_trip::RoundTrip;
