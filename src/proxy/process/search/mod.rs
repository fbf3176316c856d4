//! What the workers of a proxy share for search: the list of indexes, and the open cursors.

pub mod cache;
pub mod cursors;
