//! Tests of pure logic against models and known answers: the catalog, `shards.toml`, parsers, cold keys, the cost of commands, and the history checkers.
//!
//! The simulation and the campaign include `checkers/` and `workers.rs` from here.

mod catalog;
mod catalog_edits;
mod checkers;
mod cold;
mod command_costs;
mod fuzz;
mod growth;
mod known_bad;
mod known_bad_random;
mod memcached_parser;
mod memcached_requests;
mod shards_toml;
mod spread;
#[path = "../../src/core/test_size.rs"]
mod test_size;
