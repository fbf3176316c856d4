//! Secrets and certificates in a running cluster: loading them (`files`), their `metrics`, and the `survey` of all
//! processes that makes it safe to tighten `[access]` or rotate a secret. `client` loads the files for connecting to a server, and
//! `servers` keeps those of a proxy's Redis shards current.

mod client;
mod files;
mod metrics;
mod servers;
mod survey;

pub use client::tls_client;
pub use files::KeyFiles;
pub use metrics::register_metrics;
pub use servers::ServerCertificates;
pub use survey::TlsSurvey;
