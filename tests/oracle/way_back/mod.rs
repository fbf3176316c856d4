//! The ways from a cluster back to real servers: an export, and a mirror.

mod batches;
mod export;
mod mirror;
mod mirror_safety;
