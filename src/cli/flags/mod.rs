//! Groups of flags that several subcommands share.

pub(super) mod beanstalk;
pub mod clients;
mod cluster_clients;
pub mod keys;
mod memcached;
pub mod node_admin;
pub mod output;
pub mod store;
pub mod threads;
