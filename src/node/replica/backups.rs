//! Log retention for backups: a replica keeps the entries that a backup has not stored yet.
//!
//! Entries are retained in the group's log window and, for a running backup, in its spool. Both are bounded. A backup that falls further
//! behind finds them gone, and takes a new snapshot.

use std::time::Duration;

use crate::consensus::Group;
use crate::net::Moment;
use crate::protocol::internal::backup::BackupProgress;
use crate::topology::{LogIndex, ShardId};

/// How long entries are retained for a backup that has stopped reporting, since it may be restarting.
const KEPT: Duration = Duration::from_secs(15 * 60);
/// How long a new shard retains its whole log, for backups that have not discovered it yet.
const KEPT_WHOLE: Duration = Duration::from_secs(30);
/// A backup that has read or reported within this time counts as running: more is retained for it, and shard removal waits for it.
const AWAITED: Duration = Duration::from_secs(5);
/// The most retention holds at a time. The oldest is dropped first.
const HOLDS_MAX: usize = 8;

/// A replica's retention state for backups.
#[derive(Debug, Default)]
pub struct Backups {
    holds: Vec<Hold>,
    is_awaited: bool,
}

/// A retention hold on the entries after an index.
#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The backup's ID. `None` stands for any backup.
    backup: Option<u64>,
    after: LogIndex,
    renewed: Moment,
}

impl Backups {
    /// Whether a running backup has yet to store the end of the log.
    pub const fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Retains a new shard's log from its first entry, for a limited time.
    pub(super) fn hold_whole_log(&mut self, group: &mut Group, now: Moment) {
        self.hold(Hold { backup: None, after: LogIndex(0), renewed: now }, group);
    }

    /// Retains the entries after `after` for a backup that is reading the log, or renews its hold. It reports no progress before its first
    /// segment, which may follow a long copy.
    pub(super) fn hold_for(&mut self, backup: u64, after: LogIndex, group: &mut Group, now: Moment) {
        match self.holds.iter_mut().find(|hold| hold.backup == Some(backup)) {
            Some(hold) => hold.renewed = now,
            None => self.hold(Hold { backup: Some(backup), after, renewed: now }, group),
        }
    }

    pub(super) fn record_progress(
        &mut self,
        progress: &BackupProgress,
        shard: ShardId,
        group: &mut Group,
        now: Moment,
    ) {
        let backup = Some(progress.backup);
        let stored = progress.stored.iter().find(|(of, _)| *of == shard);
        if shard < progress.next_shard {
            self.holds.retain(|hold| hold.backup != backup);
        }
        match stored {
            Some((_, after)) => self.hold(Hold { backup, after: *after, renewed: now }, group),
            None => self.expire_holds(group, now),
        }
    }

    /// Expires the holds that were not renewed, and updates the group's log retention.
    pub(super) fn expire_holds(&mut self, group: &mut Group, now: Moment) {
        let holds = &mut self.holds;
        holds.retain(|hold| now.since(hold.renewed) < if hold.backup.is_some() { KEPT } else { KEPT_WHOLE });
        let running = holds.iter().filter(|hold| hold.backup.is_some() && now.since(hold.renewed) < AWAITED);
        let read = running.map(|hold| hold.after).min();
        group.keep_after(holds.iter().map(|hold| hold.after).min(), read);
        self.is_awaited = read.is_some();
    }

    fn hold(&mut self, hold: Hold, group: &mut Group) {
        if self.holds.len() >= HOLDS_MAX {
            self.holds.remove(0);
        }
        self.holds.push(hold);
        self.expire_holds(group, hold.renewed);
    }
}
