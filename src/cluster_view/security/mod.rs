//! Secrets and certificates in a running cluster: the `files` that a process reads them from, its `metrics` of them, how it opens links
//! (`dial`), and the `survey` of all processes by which `[access]` is turned on and a secret is replaced.

pub mod dial;
mod files;
mod metrics;
mod survey;

pub use dial::dial;
pub use files::KeyFiles;
pub use metrics::register_metrics;
pub use survey::TlsSurvey;
