//! A running Redis or Valkey as the source.

pub mod scan;
pub mod server;
