//! Applies entries in a replay, catches their panics, and skips those that an operator has named (docs/internals/poison.md).
//!
//! Invariant: every skip is listed in [`Skips::skipped`], and no shard has one unless the operator has named an entry of it.
//!
//! X8 covers a skipped write set, and a skipped commit record whose participant has already released its lock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use serde::Serialize;

use super::BackupError;
use crate::keyspace::{BlockingError, Entry, Keyspace, Panic, SkipEffect, contained, level_of};
use crate::net::{Watchdog, lock};
use crate::node::machine::Machine;
use crate::node::options::APPLY_TIME_MAX;
use crate::protocol::reports::poison::{EntryPlace, EntrySummary};
use crate::protocol::wire::Wire;
use crate::tools::workspace::WorkError;
use crate::topology::{Database, LogIndex, ShardId};

/// The most keys of one entry that a message lists, and the most bytes of each.
const SHOWN_KEYS_MAX: usize = 20;
const SHOWN_KEY_BYTES_MAX: usize = 200;

/// The value of `--skip`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SkipTarget {
    pub shard: ShardId,
    pub at: Position,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Position {
    Entry(EntryPlace),
    /// The write set of a lock that is still held where the log ends. It has no entry yet.
    Lock(u64),
}

impl SkipTarget {
    pub const fn entry(shard: ShardId, index: LogIndex, part: u32) -> Self {
        Self { shard, at: Position::Entry(EntryPlace { index, part }) }
    }
}

impl fmt::Display for SkipTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            Position::Entry(place) => f.write_str(&place.label(self.shard)),
            Position::Lock(number) => write!(f, "{}:lock.{number}", self.shard),
        }
    }
}

impl FromStr for SkipTarget {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (shard, rest) = text.split_once(':')?;
            let at = match rest.split_once('.')? {
                ("lock", number) => Position::Lock(number.parse().ok()?),
                (index, part) => {
                    Position::Entry(EntryPlace { index: LogIndex(index.parse().ok()?), part: part.parse().ok()? })
                }
            };
            Some(Self { shard: ShardId(shard.parse().ok()?), at })
        };
        parse().ok_or(
            "expected SHARD:INDEX.PART in numbers, like 3:1207.0: copy it from `pontoon status`, or from the error of \
             a command without --skip",
        )
    }
}

/// An entry that was skipped, as `--json` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SkippedEntry {
    entry: String,
    #[serde(flatten)]
    summary: EntrySummary,
    /// The keys that it names, with their database unless that is the first.
    keys: Vec<String>,
    /// Whether a cross-shard transaction has taken effect on only some of its shards.
    pub partial: bool,
    /// `false` if it followed a named entry, and has panicked too.
    pub named: bool,
    #[serde(skip)]
    effect: SkipEffect,
}

impl SkippedEntry {
    fn of(target: SkipTarget, entry: &Entry<'_>, named: bool) -> Option<Self> {
        let effect = entry.skip_effect()?;
        let show = |(database, key): (Database, Vec<u8>)| {
            let shown = key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii();
            let rest = if key.len() > SHOWN_KEY_BYTES_MAX { "..." } else { "" };
            let place = if database.number() == 0 { String::new() } else { format!(" in {database}") };
            format!("\"{shown}\"{rest}{place}")
        };
        let keys = entry.named_keys().into_iter().map(show).collect();
        let partial = effect == SkipEffect::DropsWriteSet;
        Some(Self { entry: target.to_string(), summary: entry.summary(), keys, partial, named, effect })
    }

    /// What the skip loses.
    fn loss(&self) -> String {
        let loss = match self.effect {
            SkipEffect::DropsRequest => "the whole request never takes effect",
            SkipEffect::AbortsTransaction if !self.partial => "the transaction is aborted on all shards",
            SkipEffect::AbortsTransaction | SkipEffect::DropsWriteSet => {
                "this shard loses its part of a transaction, while other shards keep theirs"
            }
        };
        let shown = self.keys[..self.keys.len().min(SHOWN_KEYS_MAX)].join(", ");
        match self.keys.len() {
            0 => loss.to_owned(),
            1..=SHOWN_KEYS_MAX => format!("{loss}; keys: {shown}"),
            count => format!("{loss}; keys: {shown} and {} more", count - SHOWN_KEYS_MAX),
        }
    }

    pub fn text(&self) -> String {
        let why = if self.named { "" } else { ", which panics too" };
        format!("skipping entry {} ({}){why}: {}", self.entry, self.summary, self.loss())
    }

    fn refusal_as_partial(&self) -> BackupError {
        let text = format!("if entry {} ({}) is skipped, {}", self.entry, self.summary, self.loss());
        BackupError::Refused(format!("{text}. Add --partial to accept that, and repair the keys afterwards"))
    }
}

/// Why a part was neither applied nor skipped.
pub(super) enum NotReplayed {
    /// It cannot be decoded, or its keys cannot be read.
    Unreadable(BlockingError),
    Refused(BackupError),
}

impl<E: Into<BlockingError>> From<E> for NotReplayed {
    fn from(error: E) -> Self {
        Self::Unreadable(error.into())
    }
}

impl NotReplayed {
    /// `damaged` makes the error for an entry that cannot be decoded.
    pub(super) fn or_damaged(self, damaged: impl FnOnce(BlockingError) -> BackupError) -> BackupError {
        match self {
            Self::Unreadable(BlockingError::Read(error)) => WorkError::from(error).into(),
            Self::Unreadable(error) => damaged(error),
            Self::Refused(error) => error,
        }
    }
}

/// The entries that an operator wants skipped, and those that have been.
#[derive(Debug, Default)]
pub struct Skips {
    named: BTreeSet<SkipTarget>,
    allows_partial: bool,
    /// The shards in which any part that panics is skipped too.
    lenient: BTreeSet<ShardId>,
    skipped: BTreeMap<SkipTarget, SkippedEntry>,
    running: Arc<Mutex<Option<SkipTarget>>>,
}

impl Skips {
    pub fn new(named: &[SkipTarget], allows_partial: bool) -> Self {
        Self { named: named.iter().copied().collect(), allows_partial, ..Self::default() }
    }

    /// Warns of a part that does not end, for as long as the result is kept.
    pub fn watch(&self) -> Watchdog {
        let running = Arc::clone(&self.running);
        let warn = |target: &SkipTarget| {
            let seconds = APPLY_TIME_MAX.as_secs();
            tracing::warn!(
                "entry {target} has been running for over {seconds} s; if it never ends, add `--skip {target}`"
            );
        };
        Watchdog::start(APPLY_TIME_MAX, move || Vec::from_iter(*lock(&running)), warn)
    }

    pub fn named(&self) -> impl Iterator<Item = SkipTarget> {
        self.named.iter().copied()
    }

    pub fn skipped(&self) -> impl Iterator<Item = (SkipTarget, &SkippedEntry)> {
        self.skipped.iter().map(|(target, entry)| (*target, entry))
    }

    pub fn entries(&self) -> Vec<SkippedEntry> {
        self.skipped.values().cloned().collect()
    }

    /// One line for each skip, and for each named entry that was not reached.
    pub fn lines(&self) -> Vec<String> {
        self.skipped.values().map(SkippedEntry::text).chain(self.unused_lines()).collect()
    }

    pub fn unused_lines(&self) -> impl Iterator<Item = String> {
        let unused = self.named().filter(|target| !self.skipped.contains_key(target));
        unused.map(|target| format!("entry {target} is not skipped: it is not among the replayed entries"))
    }

    /// From now on, also skips the parts of a shard that panic. The operator could not have known of them, since the shard stopped earlier.
    pub(super) fn extend_to_later_parts(&mut self, shard: ShardId) {
        self.lenient.insert(shard);
    }

    /// Applies one part of a log entry, or skips it. Returns whether it was applied. After an error the keyspace must be discarded.
    pub(super) fn replay(
        &mut self,
        keyspace: &mut Keyspace,
        target: SkipTarget,
        part: &[u8],
    ) -> Result<bool, NotReplayed> {
        let entry = Entry::decode(part)?;
        keyspace.rise(level_of(part[0])?);
        self.run(keyspace, target, &entry, |keyspace| keyspace.apply_blocking(&entry, &mut Vec::new()).map(drop))
    }

    /// Applies a write set and releases its lock, or only releases it.
    pub(super) fn end_lock(
        &mut self,
        keyspace: &mut Keyspace,
        (shard, lock): (ShardId, u64),
        work: &[u8],
    ) -> Result<(), BackupError> {
        let step = keyspace.ledger().ending(lock, work).encoded();
        let entry = Entry::CrossShard { time: keyspace.log_time(), step: &step };
        let target = SkipTarget { shard, at: Position::Lock(lock) };
        let ended = self.run(keyspace, target, &entry, |keyspace| Ok(keyspace.end_lock(lock, work)?));
        ended.map(drop).map_err(|error| error.or_damaged(|error| BackupError::damaged(&target.to_string(), error)))
    }

    /// Notes that participants have applied a commit record that was skipped.
    pub(super) fn note_partial(&mut self, target: SkipTarget) -> Result<(), BackupError> {
        let entry = self.skipped.get_mut(&target).expect("it was skipped");
        entry.partial = true;
        if self.allows_partial { Ok(()) } else { Err(entry.refusal_as_partial()) }
    }

    fn run(
        &mut self,
        keyspace: &mut Keyspace,
        target: SkipTarget,
        entry: &Entry<'_>,
        apply: impl FnOnce(&mut Keyspace) -> Result<(), BlockingError>,
    ) -> Result<bool, NotReplayed> {
        if self.named.contains(&target) {
            return self.skip(keyspace, target, entry, None).map(|()| false);
        }
        let mut fork = self.lenient.contains(&target.shard).then(|| Box::new(keyspace.fork()));
        *lock(&self.running) = Some(target);
        let applied = contained(|| apply(fork.as_deref_mut().unwrap_or(keyspace)));
        *lock(&self.running) = None;
        match (applied, fork) {
            (Ok(applied), fork) => {
                applied?;
                if let Some(mut fork) = fork {
                    keyspace.adopt(&mut fork);
                }
                discard_side_effects(keyspace);
                Ok(true)
            }
            (Err(panic), Some(fork)) => {
                Machine::Data(fork).discard();
                self.skip(keyspace, target, entry, Some(&panic)).map(|()| false)
            }
            (Err(panic), None) => Err(NotReplayed::Refused(refusal(target, entry, Some(&panic)))),
        }
    }

    fn skip(
        &mut self,
        keyspace: &mut Keyspace,
        target: SkipTarget,
        entry: &Entry<'_>,
        panic: Option<&Panic>,
    ) -> Result<(), NotReplayed> {
        let skipped = SkippedEntry::of(target, entry, panic.is_none());
        let skipped = skipped.ok_or_else(|| NotReplayed::Refused(refusal(target, entry, panic)))?;
        if skipped.partial && !self.allows_partial {
            return Err(NotReplayed::Refused(skipped.refusal_as_partial()));
        }
        keyspace.skip(entry);
        self.skipped.entry(target).or_insert(skipped);
        Ok(())
    }
}

/// There are no clients.
fn discard_side_effects(keyspace: &mut Keyspace) {
    drop((keyspace.take_garbage(), keyspace.take_served(), keyspace.take_parted()));
    keyspace.take_notices(|_| ());
}

/// The error for an entry that has panicked, or that was named although it cannot be skipped.
fn refusal(target: SkipTarget, entry: &Entry<'_>, panic: Option<&Panic>) -> BackupError {
    let problem = panic.map(|panic| format!(" has caused a {panic}. It")).unwrap_or_default();
    let cure = match SkippedEntry::of(target, entry, true) {
        None => "cannot be skipped, and needs a release that can apply it".to_owned(),
        Some(skipped) => {
            let partial = if skipped.partial { " --partial" } else { "" };
            format!("needs a release without that bug, or `--skip {target}{partial}`, with which {}", skipped.loss())
        }
    };
    BackupError::Refused(format!("entry {target} ({}){problem} {cure}", entry.summary()))
}
