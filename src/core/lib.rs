//! Pontoon's lower layers, which do no I/O: the state machines, the protocols and the script interpreter.
//!
//! They are a crate of their own only to shorten builds. The `pontoon` crate re-exports these modules, and explains the conventions. Log
//! lines here name their target, because operators' filters know these modules by their paths in that crate.

pub mod keyspace;
pub mod lua;
pub mod memory_hook;
pub mod planted;
pub mod protocol;
pub mod random;
pub mod reclaim;
#[cfg(test)]
mod test_size;
pub mod topology;
