//! Geospatial commands. Locations are members of a sorted set whose scores are 52-bit geohashes.
//!
//! Every replica computes the results that a search stores, so they must agree bit for bit: trigonometry uses `libm`, never the system's
//! library. Operations are in the same order as in Redis 7.2, so that rounding matches too.
//!
//! The layers, from the bottom: `point`, `cell`, `shape`, `query`, and the commands in `members` and `search`.

mod cell;
mod members;
mod point;
mod polygon;
mod query;
mod search;
mod shape;

pub use point::GeoPoint;
pub use search::candidates;

use crate::keyspace::call::Commands;

pub const COMMANDS: &[Commands] = &[members::COMMANDS, search::COMMANDS];
