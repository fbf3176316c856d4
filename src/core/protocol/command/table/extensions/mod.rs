//! Commands that the core of Redis does not have.

pub(super) mod beanstalk;
pub(super) mod groups;
pub(super) mod internal;
pub(super) mod memcached;
pub(super) mod modules;
pub(super) mod search;
pub(super) mod tasks;
