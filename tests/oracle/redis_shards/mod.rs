//! Shards that are groups of real Redis servers: what clients read through a proxy, during failovers and edits of the file.

mod acl_oracle;
mod commands;
mod dashboard;
mod edits;
mod failover;
mod fixture;
mod operators;
mod pubsub;
mod tls;
mod users;
mod versions;
