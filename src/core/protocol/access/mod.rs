//! ACL enforcement. The same check serves client requests, `ACL DRYRUN` and commands called by scripts.
//!
//! A command's categories, key positions and key flags all come from the command table. The results match Redis 7.2, except for commands
//! that reach keys without naming them (`keys`).
//!
//! Invariant: a verdict follows from the rules, the request and its database alone, so replicas agree on it.

mod databases;
mod keys;
mod names;
mod revocation;
#[cfg(test)]
mod tests;

use std::sync::OnceLock;

pub use databases::reached_by;
pub use names::check_names;
pub use revocation::revoked_users;

use self::keys::KeyRights;
use super::command::{self, Category, CommandId, CommandSpec, Flag};
use super::glob;
use super::resp::request::Args;
use crate::topology::history::STRICT_RIGHTS_FROM;
use crate::topology::rules::{Selector, UserRules, is_or_is_under};
use crate::topology::{DATABASE_NUMBERS, Database, DatabaseSet, Level};

/// The prefix of an ACL error inside a script.
const IN_SCRIPT: &str = "ERR ACL failure in script: ";

const DATABASE_NAMES: [&str; DATABASE_NUMBERS as usize] =
    ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"];

#[derive(Debug)]
pub struct Rights {
    user: String,
    grants: Vec<Grant>,
    is_writer: OnceLock<bool>,
}

/// Why a request is denied. If selectors give different reasons, the greatest is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    Command,
    /// The database with this number.
    Database(u8),
    /// The key at this position.
    Key(usize),
    /// The channel at this position.
    Channel(usize),
    /// It reaches all keys.
    AllKeys,
    /// It lists keys by a pattern that may match those of others.
    Listing,
    /// It uses an index that covers the keys of others.
    Index,
    /// `SORT` reads other keys by this option.
    SortOption(&'static str),
}

#[derive(Debug)]
struct Grant {
    /// Indexed by command ID: whether the command is allowed regardless of its arguments. Others are looked up in `commands`.
    surely: [bool; CommandId::COUNT],
    all_commands: bool,
    commands: Vec<(Subject, bool)>,
    /// `None` allows all keys.
    keys: Option<KeyRights>,
    /// `None` allows all channels.
    channels: Option<Vec<String>>,
    denied_databases: DatabaseSet,
}

/// The target of a command rule.
#[derive(Debug)]
enum Subject {
    Category(Category),
    Name(String),
    /// All commands whose names begin like this.
    Prefix(&'static str),
}

impl Rights {
    /// The rights of a user; none if the rules name a category that this release does not know.
    pub fn new(user: &str, rules: &UserRules) -> Option<Self> {
        Some(Self::of(user, rules.all_selectors().map(Grant::new).collect::<Option<_>>()?))
    }

    fn of(user: &str, grants: Vec<Grant>) -> Self {
        Self { user: user.to_owned(), grants, is_writer: OnceLock::new() }
    }

    /// Builds an index that speeds up checks. It pays off after a few hundred requests.
    #[must_use]
    pub fn indexed(mut self) -> Self {
        self.grants.iter_mut().for_each(Grant::index);
        self
    }

    /// Encodes a user's name and permissions to send with a script. Passwords are not included.
    pub fn encode(user: &str, rules: &UserRules) -> Vec<u8> {
        format!("{user} {}", rules.permissions()).into_bytes()
    }

    /// Reads what [`encode`](Self::encode) wrote. What cannot be read allows nothing.
    pub fn decode(bytes: &[u8]) -> Self {
        let (user, rules) = std::str::from_utf8(bytes).ok().and_then(|text| text.split_once(' ')).unwrap_or_default();
        let rights = UserRules::parse(rules).ok().and_then(|rules| Self::new(user, &rules));
        rights.unwrap_or_else(|| Self::of(user, Vec::new()))
    }

    /// Whether every request is allowed, so that checks can be skipped.
    pub fn is_unrestricted(&self) -> bool {
        self.grants.iter().any(|grant| {
            let all_commands = grant.all_commands && grant.commands.iter().all(|(_, allows)| *allows);
            all_commands && grant.keys.is_none() && grant.channels.is_none() && grant.denied_databases.is_empty()
        })
    }

    /// Checks a request for this command, in the selected database. The request may have any number of arguments.
    #[inline]
    pub fn check(&self, spec: &CommandSpec, args: Args<'_>, database: u8) -> Result<(), Denial> {
        // `ONCE` creates a key, but belongs to `@transaction`, which readers have too.
        if spec.id == CommandId::Once && !self.is_writer() {
            return Err(Denial::Command);
        }
        self.check_any(|grant| grant.check(spec, args, database))
    }

    /// Checks a script's command, as all releases with this feature level do.
    pub fn check_at(&self, level: Level, spec: &CommandSpec, args: Args<'_>, database: u8) -> Result<(), Denial> {
        if level >= STRICT_RIGHTS_FROM {
            return self.check(spec, args, database);
        }
        self.check_any(|grant| match (grant.check(spec, args, database), &grant.keys) {
            (Err(Denial::Key(at)), Some(keys)) if spec.name == "json.debug|memory" && keys.covers(args.get(at)) => {
                Ok(())
            }
            (verdict, _) => verdict,
        })
    }

    /// Whether the user may run a write command other than `ONCE`.
    #[cold]
    fn is_writer(&self) -> bool {
        *self.is_writer.get_or_init(|| {
            let specs = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
            let mut writes = specs.filter(|spec| spec.is_write() && spec.id != CommandId::Once);
            writes.any(|spec| self.grants.iter().any(|grant| grant.allows_command(spec, None)))
        })
    }

    #[inline]
    fn check_any(&self, check: impl Fn(&Grant) -> Result<(), Denial>) -> Result<(), Denial> {
        let mut greatest = Denial::Command;
        for grant in &self.grants {
            match check(grant) {
                Ok(()) => return Ok(()),
                Err(denial) => greatest = greatest.max(denial),
            }
        }
        Err(greatest)
    }

    /// Whether the user may stay subscribed to a channel or pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.grants.iter().any(|grant| grant.allows_channel(name, is_pattern))
    }

    /// Whether the user may read all keys with this prefix, in every database.
    pub fn allows_prefix(&self, prefix: &[u8]) -> bool {
        let mut unconfined = self.grants.iter().filter(|grant| grant.denied_databases.is_empty());
        unconfined.any(|grant| grant.keys.as_ref().is_none_or(|keys| keys.allows_prefix(prefix)))
    }

    /// Whether the user may read a key, and so may learn its name from an event.
    pub fn allows_reading(&self, database: u8, key: &[u8]) -> bool {
        let mut admitted = self.grants.iter().filter(|grant| !grant.denied_databases.has(database));
        admitted.any(|grant| grant.keys.as_ref().is_none_or(|keys| keys.allows_reading(key)))
    }

    /// The end of an error about a database. A client whose URL lacks the number learns from it what to add.
    fn selectable_databases(&self) -> String {
        let denied =
            self.grants.iter().map(|grant| grant.denied_databases).fold(DatabaseSet::ALL, DatabaseSet::intersection);
        if denied == DatabaseSet::ALL { "none".to_owned() } else { denied.complement().to_string() }
    }

    /// Checks that one selector allows a search command, and access to all keys with these prefixes.
    pub fn check_index(&self, spec: &CommandSpec, args: Args<'_>, prefixes: &[&[u8]]) -> Result<(), Denial> {
        self.check_any(|grant| {
            grant.check(spec, args, Database::FIRST.number())?;
            let allows = |keys: &KeyRights| {
                prefixes.iter().all(|prefix| {
                    keys.allows_prefix(prefix) && (!spec.is_write() || keys.allows_writing_prefix(prefix))
                })
            };
            if grant.keys.as_ref().is_none_or(allows) { Ok(()) } else { Err(Denial::Index) }
        })
    }

    /// Describes a denial without naming the key or channel.
    pub fn reason(&self, denial: Denial, spec: &CommandSpec) -> String {
        let (user, name) = (&self.user, spec.name);
        match denial {
            Denial::Command => format!("User {user} has no permissions to run the '{name}' command"),
            Denial::Database(number) => {
                let allowed = self.selectable_databases();
                format!("No permissions to access database {number}: user {user} may select {allowed}")
            }
            Denial::Key(_) => "No permissions to access a key".to_owned(),
            Denial::Channel(_) => "No permissions to access a channel".to_owned(),
            Denial::AllKeys => format!("No permissions to access all keys, which '{name}' needs"),
            Denial::Index => "No permissions to access all keys that the index covers".to_owned(),
            Denial::Listing => {
                format!(
                    "No permissions to access all keys: give '{name}' a pattern that begins with a prefix that user {user} may read"
                )
            }
            Denial::SortOption(option) => {
                format!("{option} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }

    pub fn error(&self, denial: Denial, spec: &CommandSpec) -> String {
        let code = if denial.is_of_command() { "ERR" } else { "NOPERM" };
        format!("{code} {}", self.reason(denial, spec))
    }

    pub fn script_error(&self, denial: Denial, spec: &CommandSpec) -> String {
        if denial.is_of_command() {
            self.error(denial, spec)
        } else {
            format!("{IN_SCRIPT}{}", self.reason(denial, spec))
        }
    }
}

/// Like [`Denial::object`], but parsed from the error reply of a denied script, which names no key or channel.
pub fn denial_in_script(reply: &[u8]) -> Option<(&'static str, &[u8])> {
    let reason = reply.strip_prefix(b"-")?.strip_prefix(IN_SCRIPT.as_bytes())?;
    match reason.strip_prefix(b"No permissions to access ") {
        Some(what) if let Some(rest) = what.strip_prefix(b"database ") => {
            Some(("database", rest.split(|byte| *byte == b':').next()?))
        }
        Some(what) => Some((if what.starts_with(b"a channel") { "channel" } else { "key" }, b"")),
        None => Some(("command", reason.split(|byte| *byte == b'\'').nth(1)?)),
    }
}

impl Denial {
    /// Whether Redis treats this as an error of the command itself, which neither `ACL DRYRUN` nor `ACL LOG` reports.
    pub const fn is_of_command(self) -> bool {
        matches!(self, Self::SortOption(_))
    }

    /// `reason` and `object` in `ACL LOG`.
    pub fn object<'a>(self, spec: &CommandSpec, args: Args<'a>) -> (&'static str, &'a [u8]) {
        match self {
            Self::Command => ("command", spec.name.as_bytes()),
            Self::Database(number) => ("database", DATABASE_NAMES[usize::from(number)].as_bytes()),
            Self::Key(at) => ("key", args.get(at)),
            Self::Channel(at) => ("channel", args.get(at)),
            Self::AllKeys | Self::Listing | Self::Index | Self::SortOption(_) => ("key", b"*"),
        }
    }
}

impl Grant {
    fn new(selector: &Selector) -> Option<Self> {
        let commands = selector.commands.iter().map(|rule| match rule.name.strip_prefix('@') {
            Some(category) => {
                let known = Category::named(category.as_bytes()).map(Subject::Category);
                Some((rule.denied_prefix().map(Subject::Prefix).or(known)?, rule.allows))
            }
            None => Some((Subject::Name(rule.name.clone()), rule.allows)),
        });
        Some(Self {
            surely: [false; CommandId::COUNT],
            all_commands: selector.all_commands,
            commands: commands.collect::<Option<_>>()?,
            keys: (!selector.all_keys).then(|| KeyRights::new(&selector.keys)),
            channels: (!selector.all_channels).then(|| selector.channels.clone()),
            denied_databases: selector.denied_databases,
        })
    }

    fn index(&mut self) {
        for spec in command::all().filter(|spec| spec.subcommands.is_empty()) {
            let has_exception = self
                .commands
                .iter()
                .any(|rule| matches!(rule, (Subject::Name(name), false) if is_or_is_under(name, spec.name)));
            self.surely[spec.id.number()] = !has_exception && self.allows_command(spec, None);
        }
    }

    #[inline]
    fn check(&self, spec: &CommandSpec, args: Args<'_>, database: u8) -> Result<(), Denial> {
        if !self.surely[spec.id.number()] && !self.allows_command(spec, args.from(1).next()) {
            return Err(Denial::Command);
        }
        if !self.denied_databases.is_empty() {
            let denied = databases::reached_by(spec, args, database).intersection(self.denied_databases);
            if !denied.is_empty() {
                return Err(Denial::Database(denied.0.trailing_zeros() as u8));
            }
        }
        // The command table lists sharded channels as keys, for routing.
        if spec.categories.has(Category::PubSub) {
            return self.check_channels(spec, args);
        }
        self.keys.as_ref().map_or(Ok(()), |keys| keys.check(spec, args))
    }

    /// `first` is the first argument after the name, which a rule like `+select|0` matches.
    #[inline(never)]
    fn allows_command(&self, spec: &CommandSpec, first: Option<&[u8]>) -> bool {
        let is_first = |word: &str| first.is_some_and(|first| first.eq_ignore_ascii_case(word.as_bytes()));
        let last = self.commands.iter().rfind(|(subject, _)| match subject {
            Subject::Category(category) => spec.categories.has(*category),
            Subject::Prefix(prefix) => spec.name.starts_with(prefix),
            Subject::Name(name) => {
                is_or_is_under(spec.name, name)
                    || name.strip_prefix(spec.name).and_then(|rest| rest.strip_prefix('|')).is_some_and(is_first)
            }
        });
        last.map_or(self.all_commands, |(_, allows)| *allows) || spec.flags.has(Flag::NoAuth)
    }

    #[inline(never)]
    fn check_channels(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denial> {
        let mut positions = match spec.name {
            "publish" | "spublish" => 1..args.len().min(2),
            "subscribe" | "ssubscribe" | "psubscribe" => 1..args.len(),
            _ => return Ok(()),
        };
        let denied = positions.find(|at| !self.allows_channel(args.get(*at), spec.name == "psubscribe"));
        denied.map_or(Ok(()), |at| Err(Denial::Channel(at)))
    }

    /// A subscription pattern must appear literally in the rules.
    fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits = |rule: &String| {
            if is_pattern { rule.as_bytes() == name } else { glob::Matcher::new(rule.as_bytes()).matches(name) }
        };
        self.channels.as_ref().is_none_or(|rules| rules.iter().any(fits))
    }
}
