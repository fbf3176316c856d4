//! The databases that a request reaches, for `db=` rules.
//!
//! This follows Valkey 9.1, but is stricter. `MOVE` and `COPY` also need the database that they read, and whatever shows the keys of all
//! clients needs every database.

use crate::protocol::command::{Category, CommandId, CommandSpec, Route};
use crate::protocol::internal::pubsub::event_subject;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::DatabaseSet;

/// The databases that a command names or uses, which one selector must allow. `current` is the selected one.
pub fn reached_by(spec: &CommandSpec, args: Args<'_>, current: u8) -> DatabaseSet {
    use CommandId as C;
    let selected = DatabaseSet::EMPTY.with(current);
    match spec.id {
        C::FlushAll | C::Sync | C::PSync | C::Monitor | C::SlowLog | C::CommandLog | C::Debug => DatabaseSet::ALL,
        C::Acl if spec.name == "acl|log" => DatabaseSet::ALL,
        C::Client if spec.name == "client|tracking" && (3..args.len()).any(|at| args.is(at, "bcast")) => {
            DatabaseSet::ALL
        }
        // These settings decide whether other databases lose keys.
        C::Config if spec.name == "config|set" && names_memory_setting(args) => DatabaseSet::ALL,
        C::Select | C::SwapDb => with_named(DatabaseSet::EMPTY, args, 1..args.len()),
        // Subscribers would take such a message for an event of that database.
        C::Publish if let Some((number, _)) = args.from(1).next().and_then(|channel| event_subject(channel, b"")) => {
            DatabaseSet::EMPTY.with(number)
        }
        C::Move => with_named(selected, args, 2..args.len()),
        C::Copy => with_named(selected, args, (4..args.len()).filter(|at| args.is(at - 1, "db"))),
        C::Info | C::Role | C::Acl | C::Config | C::Cluster | C::Sentinel | C::Script => DatabaseSet::EMPTY,
        C::Multi | C::Exec | C::Discard => DatabaseSet::EMPTY,
        // Indexes cover database 0, wherever they are used from.
        _ if spec.route == Route::Search => selected.with(0),
        _ if spec.categories.has(Category::Connection) || spec.categories.has(Category::PubSub) => DatabaseSet::EMPTY,
        _ => selected,
    }
}

#[inline(never)]
fn names_memory_setting(args: Args<'_>) -> bool {
    (2..args.len()).step_by(2).any(|at| args.is(at, "maxmemory") || args.is(at, "maxmemory-policy"))
}

/// Adds the numbers at these positions. The command itself rejects an argument that names no database.
#[inline(never)]
fn with_named(databases: DatabaseSet, args: Args<'_>, positions: impl Iterator<Item = usize>) -> DatabaseSet {
    positions.filter_map(|at| u8::try_from(parse_i64(args.get(at))?).ok()).fold(databases, DatabaseSet::with)
}
