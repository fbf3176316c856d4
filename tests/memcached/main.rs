//! Clients of memcached: the parser alone, a proxy beside a real memcached, and what only a cluster has.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[allow(dead_code, reason = "the tests of clusters use the rest")]
#[path = "../cluster/tls/authority.rs"]
mod authority;
#[allow(dead_code, reason = "the tests of clusters use the rest")]
#[path = "../cluster/harness.rs"]
mod harness;

mod access;
mod client;
mod generate;
mod oracle;
mod parser;
mod stories;

/// A number that the environment may give.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}
