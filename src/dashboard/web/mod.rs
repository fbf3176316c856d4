//! `pontoon dashboard`: one live page for the whole cluster, served where the operator is and by the operator's right, the secret. So nodes
//! and proxies have no door more.
//!
//! Invariants: nothing is answered without the key; nothing can be changed from here; nothing is loaded from elsewhere.

pub mod gate;
mod html;
mod map;
mod preview;
pub mod routes;
mod runbooks;
