//! Commands that are not in the command table, from modules or newer servers. The proxy looks each name up with `COMMAND INFO`, and caches
//! the result for a while. The servers' functions are looked up in the same way, to learn which keys they can use.
//!
//! Invariants: if there are several shards, a request is forwarded only if all its keys are known. Administrative commands, and commands
//! that change connection state, are never sent on a shared connection. A name uses memory only temporarily, unless the servers know it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Clients;
use super::layout::{Layout, value};
use super::link::{AnswerTo, Links};
use crate::keyspace::SourceKind;
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, Flag, KeyPlace, resolve_with_foreign};
use crate::protocol::resp::reply_scan::{array, bulk, elements};
use crate::protocol::resp::request::Args;
use crate::protocol::script::Sha;
use crate::proxy::process::{ClientRef, Env, KeyScope};

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 64;
/// The maximum number of cached names.
const NAMES_MAX: usize = 1024;
/// How long a server's description is cached.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// How long a negative result is cached, and a function, which may be replaced.
const NEGATIVE_TTL: Duration = Duration::from_secs(2);

/// How long a function counts as missing. Another proxy may be loading it.
const MISSING_FUNCTION_TTL: Duration = Duration::from_millis(20);
/// Begins the cache key of a function. No command name does, because those are in lower case.
const FUNCTION: &[u8] = b"F";

/// The cache of looked-up command names.
#[derive(Debug, Default)]
pub struct LearnedCommands {
    names: BTreeMap<Box<[u8]>, Entry>,
    /// The generated command table rows. They are never freed, because requests refer to them.
    rows: BTreeMap<Box<[u8]>, &'static CommandSpec>,
    /// The outstanding lookups, by number.
    asked: Vec<(u32, Box<[u8]>)>,
    next: u32,
    function_changes: u64,
    /// The clients that wait for a lookup.
    waiting: Vec<ClientRef>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    handling: Handling,
    until: Moment,
}

/// How to handle a request with a given name.
#[derive(Clone, Copy, Debug)]
pub enum Handling {
    /// Wait: a lookup is in flight.
    Asked,
    /// Wait: no server is available for a lookup.
    Unasked,
    /// No server became available in time.
    Unreachable,
    /// No server knows it.
    Absent,
    /// It depends on the subcommand.
    Container,
    /// Send it to the shard of its keys. If those are unknown, it works only with a single shard.
    Row(&'static CommandSpec, Keys),
    /// It is not allowed through a proxy.
    Refused,
    /// The keys that a function's library can use, or `None` if there is no such function.
    Function(Option<KeyScope>),
}

/// What is known of a command's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    Known,
    Unknown,
    None,
}

impl LearnedCommands {
    /// The row of an already accepted request, even if its cache entry has expired.
    pub fn known_spec(&self, args: Args<'_>) -> Option<&'static CommandSpec> {
        resolve_with_foreign(args).ok().or_else(|| {
            let name = args.name().to_ascii_lowercase();
            let row = |name: &[u8]| self.rows.get(name).copied();
            let of_subcommand = || row(&[&name, &b"|"[..], &args.get(1).to_ascii_lowercase()].concat());
            row(&name).or_else(|| (args.len() > 1).then(of_subcommand).flatten())
        })
    }

    /// Decides how to handle a request. `lane` is the connection for a lookup, if any server can answer one.
    pub fn handling(&mut self, args: Args<'_>, lane: Option<usize>, links: &mut Links, env: &Env) -> Handling {
        let name = args.name().to_ascii_lowercase();
        match self.look_up(&name, lane, links, env) {
            Handling::Container if args.len() > 1 => {
                self.look_up(&[&name, &b"|"[..], &args.get(1).to_ascii_lowercase()].concat(), lane, links, env)
            }
            handling => handling,
        }
    }

    /// Like [`Self::handling`], for the name of a function.
    pub fn function(&mut self, name: &[u8], lane: Option<usize>, links: &mut Links, env: &Env) -> Handling {
        self.look_up(&function_key(name), lane, links, env)
    }

    pub fn knows_function(&self, name: &[u8], now: Moment) -> bool {
        let entry = self.names.get(&function_key(name)[..]);
        entry.is_some_and(|entry| now < entry.until && matches!(entry.handling, Handling::Function(_)))
    }

    /// Forgets the functions if any worker has sent a `FUNCTION` command since the last call. `changes` counts those.
    pub fn follow_function_changes(&mut self, changes: u64) {
        if std::mem::replace(&mut self.function_changes, changes) != changes {
            self.names.retain(|_, entry| !matches!(entry.handling, Handling::Function(_)));
        }
    }

    /// Resumes a client when a lookup ends.
    pub fn wait(&mut self, client: ClientRef) {
        self.waiting.push(client);
    }

    fn look_up(&mut self, name: &[u8], lane: Option<usize>, links: &mut Links, env: &Env) -> Handling {
        if name.len() > NAME_BYTES_MAX {
            return Handling::Absent;
        }
        let known = self.names.get(name).copied();
        match known.filter(|entry| !matches!(entry.handling, Handling::Unasked)) {
            Some(entry) if env.now() < entry.until || matches!(entry.handling, Handling::Asked) => entry.handling,
            // Keep using the expired entry while it is refreshed.
            Some(Entry {
                handling: handling @ (Handling::Row(..) | Handling::Container | Handling::Refused), ..
            }) => {
                self.send_lookup(name, lane, links);
                self.remember(name, handling, env.now());
                handling
            }
            _ if !self.send_lookup(name, lane, links) => self.wait_for_server(name, env),
            _ => {
                self.remember(name, Handling::Asked, env.now());
                Handling::Asked
            }
        }
    }

    /// Waits for a server to become available, until the usual request deadline.
    fn wait_for_server(&mut self, name: &[u8], env: &Env) -> Handling {
        let fresh = Entry { handling: Handling::Unasked, until: env.now() + env.settings().limits.request_deadline };
        let names = &mut self.names;
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            return Handling::Unreachable;
        }
        let waiting = names.entry(name.into()).or_insert(fresh);
        if !matches!(waiting.handling, Handling::Unasked) {
            *waiting = fresh;
        }
        if env.now() < waiting.until {
            return Handling::Unasked;
        }
        names.remove(name);
        Handling::Unreachable
    }

    /// Sends a lookup. Returns whether there is a connection for it.
    fn send_lookup(&mut self, name: &[u8], lane: Option<usize>, links: &mut Links) -> bool {
        let Some(lane) = lane else { return false };
        self.asked.push((self.next, name.into()));
        let words: [&[u8]; 3] =
            if name.starts_with(FUNCTION) { [b"FUNCTION", b"LIST", b"WITHCODE"] } else { [b"COMMAND", b"INFO", name] };
        links.writer(lane).put_command(&words, AnswerTo::Layout(self.next));
        self.next = self.next.wrapping_add(1);
        true
    }

    fn remember(&mut self, name: &[u8], handling: Handling, now: Moment) {
        let names = &mut self.names;
        if names.len() >= NAMES_MAX {
            names.retain(|_, entry| now < entry.until && !matches!(entry.handling, Handling::Absent));
        }
        if names.len() < NAMES_MAX || names.contains_key(name) {
            let ttl = match handling {
                Handling::Function(None) => MISSING_FUNCTION_TTL,
                Handling::Absent | Handling::Function(Some(_)) => NEGATIVE_TTL,
                _ => CACHE_TTL,
            };
            names.insert(name.into(), Entry { handling, until: now + ttl });
        }
    }

    /// Handles the reply to a lookup.
    pub fn receive_reply(&mut self, number: u32, reply: &[u8], clients: &mut Clients, now: Moment) {
        let Some(at) = self.asked.iter().position(|(other, _)| *other == number) else { return };
        let (_, name) = self.asked.swap_remove(at);
        let handling = match Layout::parse(reply) {
            _ if name.starts_with(FUNCTION) => Handling::Function(scope_in_list(&name, reply)),
            Ok(Some(layout)) => self.conclude(&name, &layout),
            Ok(None) => Handling::Absent,
            // An intermediary may not support `COMMAND INFO`. Module commands have a dot in their name.
            Err(()) if name.contains(&b'.') => {
                let layout = Layout { flags: vec![Flag::Write], ..Layout::default() };
                self.conclude(&name, &layout)
            }
            Err(()) => Handling::Absent,
        };
        self.remember(&name, handling, now);
        clients.wake_all(self.waiting.drain(..));
    }

    /// Drops a lookup whose connection broke.
    pub fn cancel(&mut self, number: u32, clients: &mut Clients) {
        let Some(at) = self.asked.iter().position(|(other, _)| *other == number) else { return };
        let (_, name) = self.asked.swap_remove(at);
        if self.names.get(&name).is_some_and(|entry| matches!(entry.handling, Handling::Asked)) {
            self.names.remove(&name);
        }
        clients.wake_all(self.waiting.drain(..));
    }

    fn conclude(&mut self, name: &[u8], layout: &Layout) -> Handling {
        let has = |flag| layout.flags.contains(&flag);
        let keyless = layout.keys.as_ref().is_some_and(Vec::is_empty);
        if layout.is_container {
            return Handling::Container;
        }
        if layout.is_pubsub || has(Flag::Admin) || keyless && (has(Flag::NoScript) || has(Flag::Blocking)) {
            return Handling::Refused;
        }
        let keys = match &layout.keys {
            None => Keys::Unknown,
            Some(locations) if locations.is_empty() => Keys::None,
            Some(_) => Keys::Known,
        };
        Handling::Row(self.row(name, layout), keys)
    }

    /// Returns a row for the command. An identical row is reused, so their number is bounded by the servers' commands.
    fn row(&mut self, name: &[u8], layout: &Layout) -> &'static CommandSpec {
        let locations = layout.keys.clone().unwrap_or_else(|| vec![KeyPlace::Unknown]);
        let writes = layout.flags.contains(&Flag::Write) || !layout.flags.contains(&Flag::Read);
        let mut flags = vec![if writes { Flag::Write } else { Flag::Read }];
        flags.extend(layout.flags.contains(&Flag::Blocking).then_some(Flag::Blocking));
        let same = |row: &&CommandSpec| {
            let known: Vec<KeyPlace> = row.keys.iter().map(|keys| keys.place).collect();
            known == locations && flags.iter().all(|flag| row.flags.has(*flag)) && row.is_write() == writes
        };
        if let Some(row) = self.rows.get(name).copied().filter(same) {
            return row;
        }
        let text = String::from_utf8_lossy(name).into_owned();
        let row: &'static CommandSpec =
            Box::leak(Box::new(CommandSpec::learned(text, &flags, &layout.categories, &locations)));
        self.rows.insert(name.into(), row);
        row
    }
}

fn function_key(name: &[u8]) -> Vec<u8> {
    [FUNCTION, &Sha::of(&name.to_ascii_lowercase()).0].concat()
}

/// The scope of the library that has a function, from the reply to `FUNCTION LIST WITHCODE`.
fn scope_in_list(key: &[u8], reply: &[u8]) -> Option<KeyScope> {
    let Some(libraries) = array(reply) else { return Some(KeyScope::Anywhere) };
    let is_it =
        |function: &&[u8]| value(&elements(function), b"name").and_then(bulk).is_some_and(|it| function_key(it) == key);
    let library = libraries
        .into_iter()
        .find(|it| value(&elements(it), b"functions").is_some_and(|all| elements(all).iter().any(is_it)))?;
    let code = value(&elements(library), b"library_code").and_then(bulk);
    Some(code.map_or(KeyScope::Anywhere, |code| KeyScope::of(SourceKind::Library, code)))
}
