//! The budgets that forks and connections share.

pub mod fork_pool;
pub mod traffic;
