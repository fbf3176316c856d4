//! What operators do: commands, edits of `shards.toml`, the dashboard.

mod addresses;
mod apply;
mod balance;
mod cli;
mod closed;
mod cores;
mod cpu;
mod dashboard;
mod dev;
mod errors;
mod files;
mod guarded_edits;
mod load;
mod machines;
mod members;
mod problems;
mod reload;
mod secret;
mod setup;
mod startup;
mod threads;
mod verify;
mod watcher;
