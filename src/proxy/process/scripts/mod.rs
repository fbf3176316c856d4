//! What the workers of a process share about scripts: their sources (`cache`), and which keys each can reach (`proof`).

pub mod cache;
pub mod proof;
