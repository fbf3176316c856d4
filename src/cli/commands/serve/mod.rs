//! The subcommands that run until a signal ends them.

pub mod dashboard;
pub mod dev;
mod edits;
mod mapping;
pub mod node;
pub mod proxy;
