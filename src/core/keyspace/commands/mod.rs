//! The implementation of every command, in one folder for each data type.

pub(super) mod arguments;
pub(super) mod bits;
pub(super) mod bloom;
pub(super) mod changed_bytes;
pub(super) mod element_scan;
pub(super) mod geo;
pub(super) mod groups;
pub(super) mod hashes;
pub(super) mod hyperloglog;
pub(super) mod json;
pub(super) mod keys;
pub(super) mod lists;
pub(super) mod memcached;
pub(super) mod sets;
pub(super) mod sorted_sets;
pub(super) mod streams;
pub(super) mod strings;
pub(super) mod tasks;
