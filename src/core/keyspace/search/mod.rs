//! Searches one shard, and keeps the indexes that make that fast (docs/internals/search.md).
//!
//! A scan defines every result. `extract` turns a document into a `row`, and `evaluate` judges rows. An index is only a
//! cache of rows (`trees`), with their `postings`, and a set of the document IDs where it is `stale`. A `view` joins
//! the rows that are current with those that it extracts again. `retrieval` runs a query on the postings, so that few
//! rows need to be read. A `build` catches up on another thread. `vectors` finds nearest neighbours.
//!
//! Invariants:
//! - Where the rows of an index differ from the keyspace, the ID is stale (I1 to I5).
//! - Only `registry` is replicated. Apply marks IDs as stale, and never reads an index (I8).

mod bm25;
mod build;
mod candidates;
mod classic;
mod dictionary;
mod doc_id;
mod evaluate;
mod execute;
mod extract;
mod health;
mod highlight;
mod indexes;
mod load;
mod postings;
mod registry;
mod results;
mod retrieval;
mod row;
mod spelling;
mod stale;
mod statistics;
mod stop;
#[cfg(test)]
mod tests;
mod trees;
mod vectors;
mod view;

pub use build::{Build, BuildLimits, Built};
pub use execute::{is_search, last_transaction_of};
pub use extract::check_paths;
pub use indexes::{Definitions, Indexes};
pub use registry::COMMANDS;
pub use stop::SearchStop;
pub use vectors::{GraphThresholds, LinkJob, Linked};

use crate::keyspace::call::meter;
use crate::protocol::search::{SearchResult, errors};

/// Reports work, and fails once the search has done too much or is stopped.
#[inline]
fn charge(steps: usize) -> SearchResult {
    if meter::spend(steps) { SearchStop::check() } else { Err(errors::TIMEOUT.into()) }
}
