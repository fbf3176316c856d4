//! The dashboard: `overview` assesses a cluster from its status, and `web` serves the result to browsers. `pontoon top` prints the same
//! overview as text.

pub mod overview;
pub mod web;
