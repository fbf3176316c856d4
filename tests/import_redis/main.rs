//! `pontoon import` from real servers and their files into real clusters. `PONTOON_REDIS_SERVER` names another server than `redis-server`.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[allow(dead_code, reason = "tests/cluster uses the rest")]
#[path = "../cluster/tls/authority.rs"]
mod authority;
#[allow(dead_code, reason = "tests/cluster uses the rest")]
#[path = "../cluster/harness.rs"]
mod harness;

mod crashes;
mod files;
mod ground;
mod stories;
mod text_protocol;
