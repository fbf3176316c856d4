//! Commands that are not in the command table, from modules or newer servers. The proxy looks each name up with `COMMAND INFO`, and caches
//! the result for a while.
//!
//! Invariants: if there are several shards, a request is forwarded only if all its keys are known. Administrative commands, and commands
//! that change connection state, are never sent on a shared connection. A name uses memory only temporarily, unless the servers know it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::RedisShards;
use super::layout::Layout;
use super::link::AnswerTo;
use crate::frontend::{ClientId, ClientRef, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandSpec, Flag, KeyPlace, resolve_with_foreign};
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, write_array};

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 64;
/// The maximum number of cached names.
const NAMES_MAX: usize = 1024;
/// How long a server's description is cached.
const BELIEVED: Duration = Duration::from_secs(60);
/// How long a negative result is cached.
const ABSENT: Duration = Duration::from_secs(2);

/// The cache of looked-up command names.
#[derive(Debug, Default)]
pub struct Learned {
    names: BTreeMap<Box<[u8]>, Entry>,
    /// The generated command table rows. They are never freed, because requests refer to them.
    rows: BTreeMap<Box<[u8]>, &'static CommandSpec>,
    /// The outstanding lookups, by number.
    asked: Vec<(u32, Box<[u8]>)>,
    next: u32,
    /// The clients that wait for a lookup.
    waiting: Vec<ClientRef>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    lesson: Lesson,
    until: Moment,
}

/// How to handle a request with a given name.
#[derive(Clone, Copy, Debug)]
enum Lesson {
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
}

/// What is known of a command's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keys {
    Known,
    Unknown,
    None,
}

impl Frontend<RedisShards> {
    /// Handles a command that is not in the table. Returns its row, unless the request was postponed or refused.
    #[cold]
    pub(super) fn take_unknown(
        &mut self,
        id: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Taken> {
        let lesson = match error {
            CommandError::UnknownCommand => self.lesson(args),
            _ => Lesson::Absent,
        };
        let name = || String::from_utf8_lossy(args.name()).to_lowercase();
        let refusal = match lesson {
            Lesson::Row(spec, keys) if keys == Keys::Known || self.backend.order.len() <= 1 => return Ok(spec),
            Lesson::Asked => {
                self.backend.learned.waiting.push(self.clients.reference(id));
                return Err(Taken::Later);
            }
            Lesson::Unasked => return Err(self.clients.postpone(id)),
            Lesson::Absent | Lesson::Container => {
                return Err(self.refuse_unresolved(id, args, error));
            }
            Lesson::Unreachable => errors::not_sent("no server could be asked where the keys of this command are"),
            Lesson::Row(_, Keys::None) => errors::keyless_for_one_shard(&name()),
            Lesson::Row(..) => errors::keys_unknown(&name()),
            Lesson::Refused => errors::not_through_proxy(&name()),
        };
        Err(self.refuse_known(id, &refusal))
    }

    /// The row of an already accepted request, even if its cache entry has expired.
    pub(super) fn known_spec(&self, args: Args<'_>) -> Option<&'static CommandSpec> {
        resolve_with_foreign(args).ok().or_else(|| {
            let name = args.name().to_ascii_lowercase();
            let row = |name: &[u8]| self.backend.learned.rows.get(name).copied();
            let of_subcommand = || row(&[&name, &b"|"[..], &args.get(1).to_ascii_lowercase()].concat());
            row(&name).or_else(|| (args.len() > 1).then(of_subcommand).flatten())
        })
    }

    fn lesson(&mut self, args: Args<'_>) -> Lesson {
        let name = args.name().to_ascii_lowercase();
        match self.look_up(&name) {
            Lesson::Container if args.len() > 1 => {
                self.look_up(&[&name, &b"|"[..], &args.get(1).to_ascii_lowercase()].concat())
            }
            lesson => lesson,
        }
    }

    fn look_up(&mut self, name: &[u8]) -> Lesson {
        if name.len() > NAME_BYTES_MAX {
            return Lesson::Absent;
        }
        let known = self.backend.learned.names.get(name).copied();
        match known.filter(|entry| !matches!(entry.lesson, Lesson::Unasked)) {
            Some(entry) if self.now < entry.until || matches!(entry.lesson, Lesson::Asked) => entry.lesson,
            // Keep using the expired entry while it is refreshed.
            Some(Entry { lesson: lesson @ (Lesson::Row(..) | Lesson::Container | Lesson::Refused), .. }) => {
                self.ask_about(name);
                self.remember(name, lesson);
                lesson
            }
            _ if !self.ask_about(name) => self.wait_to_ask(name),
            _ => {
                self.remember(name, Lesson::Asked);
                Lesson::Asked
            }
        }
    }

    /// Waits for a server to become available, until the usual request deadline.
    fn wait_to_ask(&mut self, name: &[u8]) -> Lesson {
        let fresh = Entry { lesson: Lesson::Unasked, until: self.now + self.settings.limits.request_deadline };
        let names = &mut self.backend.learned.names;
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            return Lesson::Unreachable;
        }
        let waiting = names.entry(name.into()).or_insert(fresh);
        if !matches!(waiting.lesson, Lesson::Unasked) {
            *waiting = fresh;
        }
        if self.now < waiting.until {
            return Lesson::Unasked;
        }
        names.remove(name);
        Lesson::Unreachable
    }

    /// Sends the lookup to any server, preferably a leader.
    fn ask_about(&mut self, name: &[u8]) -> bool {
        let leaders = self.backend.order.iter().filter_map(|shard| self.backend.shards[*shard].leader);
        let servers = (0..self.backend.servers.len()).filter(|server| !self.backend.servers[*server].sentinel);
        let Some(lane) = leaders.chain(servers).find_map(|server| self.lane_to_ask(server)) else { return false };
        let number = self.backend.learned.next;
        self.backend.learned.next = number.wrapping_add(1);
        self.backend.learned.asked.push((number, name.into()));
        let mut request = Vec::new();
        write_array(&mut request, [&b"COMMAND"[..], b"INFO", name].into_iter());
        self.backend.links[lane].put(&request, AnswerTo::Layout(number), 1);
        self.mark_link(lane);
        true
    }

    fn remember(&mut self, name: &[u8], lesson: Lesson) {
        let names = &mut self.backend.learned.names;
        if names.len() >= NAMES_MAX {
            let now = self.now;
            names.retain(|_, entry| now < entry.until && !matches!(entry.lesson, Lesson::Absent));
        }
        if names.len() < NAMES_MAX || names.contains_key(name) {
            let believed = if matches!(lesson, Lesson::Absent) { ABSENT } else { BELIEVED };
            names.insert(name.into(), Entry { lesson, until: self.now + believed });
        }
    }

    /// Handles the reply to a lookup.
    pub(super) fn take_layout(&mut self, number: u32, reply: &[u8]) {
        let Some(at) = self.backend.learned.asked.iter().position(|(other, _)| *other == number) else { return };
        let (_, name) = self.backend.learned.asked.swap_remove(at);
        let lesson = match Layout::parse(reply) {
            Ok(Some(layout)) => self.backend.learned.conclude(&name, &layout),
            Ok(None) => Lesson::Absent,
            // An intermediary may not support `COMMAND INFO`. Module commands have a dot in their name.
            Err(()) if name.contains(&b'.') => {
                let layout = Layout { flags: vec![Flag::Write], ..Layout::default() };
                self.backend.learned.conclude(&name, &layout)
            }
            Err(()) => Lesson::Absent,
        };
        self.remember(&name, lesson);
        self.clients.wake_all(self.backend.learned.waiting.drain(..));
    }

    /// Drops a lookup whose connection broke.
    pub(super) fn forget_layout(&mut self, number: u32) {
        let Some(at) = self.backend.learned.asked.iter().position(|(other, _)| *other == number) else { return };
        let (_, name) = self.backend.learned.asked.swap_remove(at);
        if self.backend.learned.names.get(&name).is_some_and(|entry| matches!(entry.lesson, Lesson::Asked)) {
            self.backend.learned.names.remove(&name);
        }
        self.clients.wake_all(self.backend.learned.waiting.drain(..));
    }
}

impl Learned {
    fn conclude(&mut self, name: &[u8], layout: &Layout) -> Lesson {
        let has = |flag| layout.flags.contains(&flag);
        let keyless = layout.keys.as_ref().is_some_and(Vec::is_empty);
        if layout.is_container {
            return Lesson::Container;
        }
        if layout.is_pubsub || has(Flag::Admin) || keyless && (has(Flag::NoScript) || has(Flag::Blocking)) {
            return Lesson::Refused;
        }
        let keys = match &layout.keys {
            None => Keys::Unknown,
            Some(places) if places.is_empty() => Keys::None,
            Some(_) => Keys::Known,
        };
        Lesson::Row(self.row(name, layout), keys)
    }

    /// Returns a row for the command. An identical row is reused, so their number is bounded by the servers' commands.
    fn row(&mut self, name: &[u8], layout: &Layout) -> &'static CommandSpec {
        let places = layout.keys.clone().unwrap_or_else(|| vec![KeyPlace::Unknown]);
        let writes = layout.flags.contains(&Flag::Write) || !layout.flags.contains(&Flag::Read);
        let mut flags = vec![if writes { Flag::Write } else { Flag::Read }];
        flags.extend(layout.flags.contains(&Flag::Blocking).then_some(Flag::Blocking));
        let same = |row: &&CommandSpec| {
            let known: Vec<KeyPlace> = row.keys.iter().map(|keys| keys.place).collect();
            known == places && flags.iter().all(|flag| row.flags.has(*flag)) && row.is_write() == writes
        };
        if let Some(row) = self.rows.get(name).copied().filter(same) {
            return row;
        }
        let text = String::from_utf8_lossy(name).into_owned();
        let row: &'static CommandSpec =
            Box::leak(Box::new(CommandSpec::learned(text, &flags, &layout.categories, &places)));
        self.rows.insert(name.into(), row);
        row
    }
}
