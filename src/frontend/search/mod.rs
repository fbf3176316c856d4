//! What the workers of a proxy share for search: the list of indexes, and the open cursors.

mod cache;
mod cursors;

pub use cache::IndexCache;
pub use cursors::{Cursor, Cursors};
