//! Vector search (docs/internals/search.md).
//!
//! `distance` defines every result. An `HNSW` field also has a `graph` over 8-bit `codes`, which only proposes a
//! `shortlist` of documents for their rows to rank. Builds append its nodes, and `link` jobs connect them later.
//! `index` starts, fills and replaces the graphs of one field.

mod chunks;
mod codes;
mod distance;
mod graph;
mod hnsw;
mod index;
mod integer_dot;
mod link;
mod owners;
mod rotation;
mod shortlist;

pub use distance::Ruler;
pub use index::{GraphThresholds, VectorIndex};
pub use link::{LinkJob, Linked};
pub use shortlist::Shortlist;
