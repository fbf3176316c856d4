//! The protocols other than Redis's own. The requests of memcached and beanstalkd are translated into commands, and then routed like any
//! other. Those of Sentinel never reach a shard.

pub mod beanstalk;
pub mod codec;
pub mod memcached;
pub mod sentinel;
