//! Decides from a script's bytecode which keys it can access. A call is *proven* if it cannot stray: it needs no slots other than those of
//! its declared keys.

use crate::keyspace::SourceKind;
use crate::lua::{self, CallArgument, HostCall};
use crate::protocol::command::{CommandId, CommandSpec, Flag, KeyPlace, Route, lookup};
use crate::protocol::numbers::parse_i64;
use crate::protocol::script::mentions_publish;
use crate::topology::Database;
use crate::topology::slot::hash_tag;

/// The keys that a script, or any function of a library, can access. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyScope {
    Declared,
    /// Keys that start with a declared key, and so share its hash tag if it has one.
    Extended,
    /// Any key of the client's database.
    Database,
    Anywhere,
}

/// What a source reveals about its calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Analysis {
    pub scope: KeyScope,
    pub mentions_publish: bool,
    /// Whether it may use the result of a `PUBLISH` whose channel is neither a key nor a constant. That may need a coordinator.
    pub asks_for_counts: bool,
    /// Whether it calls commands, and all of them only read keys.
    pub only_reads: bool,
}

impl Analysis {
    pub(crate) fn of(kind: SourceKind, source: &[u8]) -> Self {
        let mentions_publish = mentions_publish(source);
        let Some(calls) = kind.compile(source).ok().and_then(|code| lua::host_calls(&code)) else {
            return Self {
                scope: KeyScope::Anywhere,
                mentions_publish,
                asks_for_counts: mentions_publish,
                only_reads: false,
            };
        };
        let scope = calls.iter().map(scope_of_call).max().unwrap_or(KeyScope::Declared);
        let only_reads = !calls.is_empty() && calls.iter().all(is_read);
        Self { scope, mentions_publish, asks_for_counts: calls.iter().any(asks_for_count), only_reads }
    }
}

/// `TIME` is no such command: only the log gives each call a later time than the previous one. Nor is `OBJECT`, which may fail only in the log.
fn is_read(call: &HostCall) -> bool {
    command_of(call).is_some_and(|spec| {
        spec.flags.has(Flag::Read)
            && !spec.is_write()
            && spec.route != Route::Connection
            && !spec.name.starts_with("object")
    })
}

fn asks_for_count(call: &HostCall) -> bool {
    let is_named = matches!(call.first.get(1), Some(CallArgument::Literal(_) | CallArgument::Key));
    !call.is_statement && !is_named && command_of(call).is_none_or(CommandSpec::publishes)
}

impl KeyScope {
    pub(crate) fn of(kind: SourceKind, source: &[u8]) -> Self {
        Analysis::of(kind, source).scope
    }

    /// Whether a call with these keys is proven.
    pub(crate) fn proves<'a>(self, database: Database, keys: impl Iterator<Item = &'a [u8]>) -> bool {
        match self {
            Self::Declared => true,
            Self::Extended => database.is_whole() || are_tagged(keys),
            Self::Database => database.is_whole(),
            Self::Anywhere => false,
        }
    }
}

pub fn are_tagged<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    keys.all(|key| hash_tag(key).len() < key.len())
}

fn literal(call: &HostCall, position: usize) -> Option<&[u8]> {
    if let CallArgument::Literal(text) = call.first.get(position)? { Some(text) } else { None }
}

fn command_of(call: &HostCall) -> Option<&'static CommandSpec> {
    let spec = lookup(literal(call, 0)?)?;
    if spec.subcommands.is_empty() { Some(spec) } else { spec.subcommand(literal(call, 1)?) }
}

fn scope_of_call(call: &HostCall) -> KeyScope {
    let Some(spec) = command_of(call) else { return KeyScope::Anywhere };
    let has_options = |count| call.first.len() > count || call.rest.is_some();
    match (spec.id, spec.route) {
        (CommandId::Select | CommandId::Move, _) => KeyScope::Anywhere,
        (CommandId::Copy, _) if has_options(3) => KeyScope::Anywhere,
        (CommandId::DbSize | CommandId::FlushDb | CommandId::Keys | CommandId::RandomKey | CommandId::Scan, _) => {
            KeyScope::Database
        }
        _ if spec.queue.is_some() || spec.is_of_queues() => KeyScope::Anywhere,
        (_, Route::Connection) => KeyScope::Declared,
        (_, Route::OneShard | Route::Split(_)) => {
            spec.keys.iter().map(|keys| scope_of_keys(call, keys.place)).max().unwrap_or(KeyScope::Anywhere)
        }
        _ => KeyScope::Anywhere,
    }
}

fn scope_of_keys(call: &HostCall, place: KeyPlace) -> KeyScope {
    let (first, end, step) = match place {
        KeyPlace::Run { first, last, step } => {
            let end = usize::try_from(last).map_or(usize::MAX, |last| usize::from(first) + last + 1);
            (usize::from(first), end, usize::from(step))
        }
        KeyPlace::Counted { number, step } => {
            let (first, step) = (usize::from(number) + 1, usize::from(step));
            let count = literal(call, first - 1).and_then(parse_i64).and_then(|count| u16::try_from(count).ok());
            (first, count.map_or(usize::MAX, |count| first + usize::from(count) * step), step)
        }
        // Options and patterns determine these keys, so there are none without options.
        KeyPlace::SortStore | KeyPlace::Unknown if call.first.len() <= 2 && call.rest.is_none() => (0, 0, 1),
        _ => return KeyScope::Database,
    };
    let rest = call.rest.iter().filter(|_| end > call.first.len());
    let scopes = call.first.iter().take(end).skip(first).step_by(step).chain(rest).map(|key| match key {
        CallArgument::Key => KeyScope::Declared,
        CallArgument::ExtendedKey => KeyScope::Extended,
        CallArgument::Literal(_) | CallArgument::Unknown => KeyScope::Database,
    });
    scopes.max().unwrap_or(KeyScope::Declared)
}

#[cfg(test)]
mod tests;
