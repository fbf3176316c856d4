//! Secrets and certificates in a running cluster: loading them (`files`), their `metrics`, and the `survey` of all
//! processes that makes it safe to tighten `[access]` or rotate a secret. `client` loads the files for connecting to a server, and
//! `servers` keeps those of a proxy's Redis shards current. `provision` creates the secret of a cluster on loopback, and `lockouts`
//! finds what an upgrade would lock out.

mod client;
mod files;
mod lockouts;
mod metrics;
mod provision;
mod servers;
mod survey;

pub use client::tls_client;
pub use files::KeyFiles;
pub use lockouts::lockouts;
pub use metrics::register_metrics;
pub use provision::{provide_secret, take_offered_secret};
pub use servers::ServerCertificates;
pub use survey::TlsSurvey;
