//! The language of the `FT.` commands, and what proxies and shards exchange to answer them (docs/internals/search.md).
//!
//! A [`Definition`] describes an index, and the [`IndexList`] names all of them. A request and a definition give a
//! [`Plan`], which the proxy and each shard derive for themselves. Shards return parts, and the proxy merges them.
//!
//! Invariant: an option or a query either has the result that Redis gives, or is refused.
//!
//! An index is identified by its canonical definition: two names with equal definitions share one, and `FT.ALTER`
//! builds a new one. A proxy rereads the list before it returns an error that rests on its cache, such as an unknown
//! field or `NOPERM`.
//!
//! # Rounds
//! - The statistics of the first round may be older than the matches.
//! - Each shard returns its total, and its first offset + limit hits with their sort keys and content. For `KNN` it
//!   returns its k nearest, and the proxy cuts to k before it sorts and pages.
//! - An aggregation runs in the shards up to its first `GROUPBY`, `SORTBY` or `LIMIT`, whose partial results the proxy
//!   merges. It loads a column after `LIMIT` if no earlier step needs it. With `KNN`, the proxy runs all stages.
//! - For `FT.HYBRID`, each shard runs both searches on one state. The proxy merges each ranking, fuses the two, and
//!   runs all stages.
//! - `FT.DROPINDEX DD` alternates between listing and unlinking a batch of keys, and removes the definition last.
//! - A search whose next part does not fit the proxy's memory waits in the reply queue, and keeps the parts that it
//!   has.

mod allowance;
mod arguments;
mod cell;
mod definition;
pub mod errors;
mod expression;
mod functions;
mod fusion;
mod grouping;
mod hits;
mod hybrid;
mod info;
mod markup;
mod pipeline;
mod plan;
pub mod query;
mod reducers;
mod registry;
mod rows;
mod scorer;
mod steps;
mod task;
#[cfg(test)]
mod tests;
pub mod text;
mod times;
mod top_n;
mod vector;

pub use allowance::Allowance;
pub use cell::Cell;
pub use definition::{Definition, Field, FieldFlag, FieldType};
pub use errors::SearchResult;
pub use fusion::{Fusion, Ranking};
pub use hits::{Hit, Rank, merge_hits};
pub use info::{IndexCounts, IndexHealth, write_info};
pub use markup::{MarkedWord, Markup};
pub use pipeline::{Collector, merge_rows};
pub use plan::{CursorOptions, Output, Page, Plan, Projection, STEPS_MAX, Source, query_bytes};
pub use registry::{Change, IndexList, Intent, ListMessage, REGISTRY_KEY, alias_target, index_name, limit_of};
pub use rows::{ResultRow, ResultRows};
pub use scorer::Scorer;
pub use task::{Envelope, Statistics, Task};
pub use top_n::{TopN, Weigh};
pub use vector::{Metric, VectorOptions};

/// What the tools say that copy only keys.
pub const INDEXES_NOT_COPIED: &str =
    "search indexes are not copied; `pontoon indexes ADDRESS` prints the commands that create them";
/// The most that a proxy worker holds of shards' parts, and a proxy in cursors.
pub const RESULT_BYTES_MAX: usize = 256 << 20;
/// The deepest nesting of a query or an expression.
const DEPTH_MAX: usize = 64;
/// The longest query, including the parameters that it uses. A request's names and expressions have the same limit.
const QUERY_BYTES_MAX: usize = 1 << 20;
/// The largest offset plus limit, and the most neighbours.
const RESULTS_MAX: usize = 1_000_000;
