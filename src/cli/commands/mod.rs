//! One module for each subcommand: its flags, what it does, and what it prints.

pub mod apply;
pub mod autopilot;
pub mod backup;
pub mod balance;
pub mod check;
mod closing;
pub mod evict;
pub mod export;
pub mod groups;
pub mod import;
pub mod indexes;
pub mod init;
pub mod locate;
pub mod manual;
pub mod plan;
pub mod release_locks;
pub mod reshard;
pub mod secret;
pub mod serve;
pub mod setup;
pub mod status;
pub mod top;
pub mod upgrade;
pub mod user;
pub mod verify;
