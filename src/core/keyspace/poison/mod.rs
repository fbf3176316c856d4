//! Limits the damage that a bug in a command can do (docs/internals/poison.md).
//!
//! `containment` catches panics, `summary` describes an entry without its data, and `skip` stands in for an entry that cannot be applied.
//! Tests inject such bugs with `failpoint`.

mod containment;
pub mod failpoint;
mod skip;
mod summary;

pub use containment::{Panic, contained, note_contained_panic, request_panics};
pub use summary::SkipEffect;
pub(super) use summary::command_names;
