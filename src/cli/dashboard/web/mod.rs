//! `pontoon dashboard`: a live web page for the whole cluster. It runs on the operator's machine and authenticates with the cluster secret,
//! so nodes and proxies need no additional endpoint.
//!
//! Invariants: every request needs the access key; the dashboard is read-only; it loads nothing from other origins.

pub mod gate;
mod graphs;
mod html;
mod map;
mod preview;
pub mod routes;
pub mod runbooks;
