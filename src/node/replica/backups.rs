//! What a replica does for backups: it keeps the entries that they have not stored, and says which state and entries it has.
//!
//! Entries are kept in the group's window and, for a backup that runs, in its spool. Both have their bounds. A backup that falls further
//! behind finds them gone, and takes a new state.

use std::time::Duration;

use super::Replica;
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::protocol::internal::backup::BackupProgress;
use crate::topology::LogIndex;

/// How long entries are kept for a backup that is not heard of: it may be starting again.
const KEPT: Duration = Duration::from_secs(15 * 60);
/// How long a shard that is added keeps its log from its birth on, for backups that do not know it yet.
const KEPT_FROM_BIRTH: Duration = Duration::from_secs(30);
/// A backup that was heard of so lately runs: more is kept for it, and a shard that is removed waits for it.
const AWAITED: Duration = Duration::from_secs(5);
/// For so many backups at a time; the oldest goes first.
const HOLDS_MAX: usize = 8;

/// What a replica knows of backups.
#[derive(Debug, Default)]
pub struct Backups {
    holds: Vec<Hold>,
    /// The last moment that a backup has said it can restore, in milliseconds since 1970.
    pub until_ms: Option<u64>,
    is_awaited: bool,
}

/// Entries that a backup wants.
#[derive(Clone, Copy, Debug)]
struct Hold {
    /// None: any.
    backup: Option<u64>,
    after: LogIndex,
    heard: Moment,
}

impl Backups {
    /// Whether a backup that runs has not stored the log to its end.
    pub const fn is_awaited(&self) -> bool {
        self.is_awaited
    }
}

impl Replica {
    /// Keeps the log from its beginning for a while.
    pub fn hold_from_birth(&mut self, now: Moment) {
        self.hold(Hold { backup: None, after: LogIndex(0), heard: now });
    }

    /// Keeps what follows an entry for a backup, unless something is kept for it already.
    pub fn hold_for(&mut self, backup: u64, after: LogIndex, now: Moment) {
        if !self.backups.holds.iter().any(|hold| hold.backup == Some(backup)) {
            self.hold(Hold { backup: Some(backup), after, heard: now });
        }
    }

    /// Takes what a backup says of itself.
    pub fn hear_backup(&mut self, progress: &BackupProgress, now: Moment) {
        self.backups.until_ms = self.backups.until_ms.max(progress.until_ms);
        let backup = Some(progress.backup);
        let stored = progress.stored.iter().find(|(shard, _)| *shard == self.shard);
        if self.shard < progress.next_shard {
            self.backups.holds.retain(|hold| hold.backup != backup);
        }
        match stored {
            Some((_, after)) => self.hold(Hold { backup, after: *after, heard: now }),
            None => self.follow_holds(now),
        }
    }

    /// Lets go of what nobody came back for.
    pub fn follow_holds(&mut self, now: Moment) {
        let holds = &mut self.backups.holds;
        holds.retain(|hold| now.since(hold.heard) < if hold.backup.is_some() { KEPT } else { KEPT_FROM_BIRTH });
        let running = holds.iter().filter(|hold| hold.backup.is_some() && now.since(hold.heard) < AWAITED);
        let read = running.map(|hold| hold.after).min();
        self.group.keep_after(holds.iter().map(|hold| hold.after).min(), read);
        self.backups.is_awaited = read.is_some();
    }

    /// Its state, if that can be trusted.
    ///
    /// # Errors
    /// It cannot.
    pub fn trusted_state(&self) -> Result<&Keyspace, &'static str> {
        let keyspace = self.machine.keyspace().filter(|_| self.failed.is_none() && self.is_trusted());
        keyspace.ok_or("its replica has no state that can be read")
    }

    /// How long ago all that was acknowledged was in what is applied here.
    pub fn age(&self, now: Moment) -> Option<Duration> {
        self.fresh.map(|asked| now.since(asked))
    }

    fn hold(&mut self, hold: Hold) {
        if self.backups.holds.len() >= HOLDS_MAX {
            self.backups.holds.remove(0);
        }
        self.backups.holds.push(hold);
        self.follow_holds(hold.heard);
    }
}
