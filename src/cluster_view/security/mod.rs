//! Secrets and certificates in a running cluster: loading them (`files`), their `metrics`, opening links (`dial`), and the `survey` of all
//! processes that makes it safe to tighten `[access]` or rotate a secret.

pub mod dial;
mod files;
mod metrics;
mod survey;

pub use dial::dial;
pub use files::KeyFiles;
pub use metrics::register_metrics;
pub use survey::TlsSurvey;
