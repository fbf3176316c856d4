//! The work behind the commands that move data into or out of a cluster. None of it is on the request path.

pub mod backup;
pub mod import;
pub mod workspace;
