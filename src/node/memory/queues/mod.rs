//! Who is next when memory is scarce. The [ledger](super::ledger) says how much is free.

pub mod permits;
pub mod prepare_permits;
pub mod replay_turn;
pub mod reservations;
