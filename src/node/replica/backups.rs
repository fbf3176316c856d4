//! Log retention for backups: a replica keeps the entries that a backup has not stored yet, and reports which state and entries it has.
//!
//! Entries are retained in the group's log window and, for a running backup, in its spool. Both are bounded. A backup that falls further
//! behind finds them gone, and takes a new snapshot.

use std::time::Duration;

use super::Replica;
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::protocol::internal::backup::BackupProgress;
use crate::topology::LogIndex;

/// How long entries are retained for a backup that has stopped reporting, since it may be restarting.
const KEPT: Duration = Duration::from_secs(15 * 60);
/// How long a new shard retains its whole log, for backups that have not discovered it yet.
const KEPT_FROM_BIRTH: Duration = Duration::from_secs(30);
/// A backup that reported within this time counts as running: more is retained for it, and shard removal waits for it.
const AWAITED: Duration = Duration::from_secs(5);
/// The most retention holds at a time. The oldest is dropped first.
const HOLDS_MAX: usize = 8;

/// A replica's retention state for backups.
#[derive(Debug, Default)]
pub struct Backups {
    holds: Vec<Hold>,
    /// The latest point in time that a backup has reported as restorable, in Unix milliseconds.
    pub until_ms: Option<u64>,
    is_awaited: bool,
}

/// A retention hold on the entries after an index.
#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The backup's ID. `None` stands for any backup.
    backup: Option<u64>,
    after: LogIndex,
    heard: Moment,
}

impl Backups {
    /// Whether a running backup has yet to store the end of the log.
    pub const fn is_awaited(&self) -> bool {
        self.is_awaited
    }
}

impl Replica {
    /// Retains a new shard's log from its first entry, for a limited time.
    pub fn hold_from_birth(&mut self, now: Moment) {
        self.hold(Hold { backup: None, after: LogIndex(0), heard: now });
    }

    /// Retains the entries after `after` for a backup, unless it already has a hold.
    pub fn hold_for(&mut self, backup: u64, after: LogIndex, now: Moment) {
        if !self.backups.holds.iter().any(|hold| hold.backup == Some(backup)) {
            self.hold(Hold { backup: Some(backup), after, heard: now });
        }
    }

    /// Handles a backup's progress report.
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

    /// Expires the holds that were not renewed, and updates the group's log retention.
    pub fn follow_holds(&mut self, now: Moment) {
        let holds = &mut self.backups.holds;
        holds.retain(|hold| now.since(hold.heard) < if hold.backup.is_some() { KEPT } else { KEPT_FROM_BIRTH });
        let running = holds.iter().filter(|hold| hold.backup.is_some() && now.since(hold.heard) < AWAITED);
        let read = running.map(|hold| hold.after).min();
        self.group.keep_after(holds.iter().map(|hold| hold.after).min(), read);
        self.backups.is_awaited = read.is_some();
    }

    /// The keyspace, if it is safe to read.
    ///
    /// # Errors
    /// The replica has no keyspace, has failed, or has diverged.
    pub fn trusted_state(&self) -> Result<&Keyspace, &'static str> {
        let keyspace = self.machine.keyspace().filter(|_| self.failed.is_none() && self.is_trusted());
        keyspace.ok_or("its replica has no state that can be read")
    }

    /// The replica's staleness: the time since its applied state was last known to include every acknowledged write.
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
