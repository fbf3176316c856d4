//! The copy-on-write containers that slots and values are built from.

pub mod allocation;
pub mod cache_lines;
pub(super) mod chunk_map;
pub(super) mod compact;
pub(super) mod flat;
pub(super) mod packed;
pub mod relocation;
pub(super) mod vectors;
