//! Secrets and certificates in a running cluster: loading them (`files`), their `metrics`, and the `survey` of all
//! processes that makes it safe to tighten `[access]` or rotate a secret.

mod files;
mod metrics;
mod survey;

pub use files::KeyFiles;
pub use metrics::register_metrics;
pub use survey::TlsSurvey;
