//! Commands that Redis does not have.

pub(super) mod beanstalk;
pub(super) mod groups;
pub(super) mod memcached;
pub(super) mod tasks;
