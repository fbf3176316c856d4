//! Pure checkers that take a client history and return a verdict on the guarantees in docs/internals/consistency.md.
//!
//! A history covers one key (for the bank, one group of keys). An inconclusive check never passes: a missing final
//! read, an abandoned search and a malformed reply are violations too. `tests/model/known_bad.rs` tests each checker on
//! histories that are known to be good or bad.

#![allow(dead_code, reason = "included by several test programs, none of which needs all")]

pub mod append;
pub mod bank;
pub mod counter;
mod extents;
pub mod fleeting;
pub mod history;
pub mod queue;
pub mod register;
mod search;
pub mod set;
pub mod waiters;
pub mod work;
