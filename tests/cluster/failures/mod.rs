//! Processes that die, hang, lose their disks or are far apart.

mod catch_up;
mod damage;
mod deleted;
pub mod distance;
mod failover;
mod once;
mod reads;
mod rebuild;
mod restarts;
pub mod reverts;
mod surroundings;
