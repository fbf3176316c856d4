//! The protocols other than RESP. Their requests are translated into commands, and then routed like any other.

pub mod beanstalk;
pub mod codec;
pub mod memcached;
