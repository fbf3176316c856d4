//! Clusters of real processes with real clients, kills and resharding. They need no root and no other program.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[path = "../support/mod.rs"]
mod support;

mod alone;
mod backup;
mod clients;
mod disk;
mod failures;
mod modules;
mod operations;
mod proxies;
mod reshard;
