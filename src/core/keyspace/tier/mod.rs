//! Keys on disk (docs/internals/disk.md): what a replica with more data than memory stores, fetches and drops.
//!
//! Commands run only on records in memory. [`Keyspace::needs`](super::Keyspace::needs) lists what a request lacks, and the node fetches
//! that first. Residency is local to a replica: no reply, price or replicated state depends on it (D3).
//!
//! `store::cold` defines what is stored, and reads it. Here, `needs` finds what to fetch, `cache`
//! installs, pins and drops records, and `blocking` runs on a fork what cannot be fetched in advance. `checkpoint` writes the changes and
//! opens a stored state, and `ingest` stores a snapshot as it arrives. `expiry` finds expired keys that are cold, and `scrub` finds damage.
//! `working_set` limits what scripts fetch.

mod blocking;
mod cache;
mod checkpoint;
mod expiry;
mod growth;
pub(super) mod ingest;
mod needs;
mod scrub;
mod working_set;

pub use blocking::BlockingError;
pub use cache::{Fetch, Fetched, Tiering};
pub use checkpoint::{Change, Checkpoint, Commit, Generations, Opened};
pub use expiry::DueKeys;
pub use needs::{Need, Needs};
pub use working_set::WorkingSet;
