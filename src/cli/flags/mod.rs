//! Groups of flags that several subcommands share.

pub(super) mod beanstalk;
pub mod cluster_clients;
pub mod keys;
pub(super) mod memcached;
pub mod node_admin;
