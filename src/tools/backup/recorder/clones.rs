//! Keeps a clone from taking over the backup of its original (docs/internals/backup.md).
//!
//! A cluster that was started from disk snapshots has the ID of its original, and looks exactly like a reverted one. So a takeover is
//! refused if a shard's log provably lacks the backup's last entry, and a real revert needs `--force` once.
//!
//! The logs do not always tell: a replica may have compacted the entry, and a manifest has no log positions during a first copy. So a
//! takeover is also refused if all of these hold:
//!
//! - This cluster cannot continue the backup's logs.
//! - The manifest advances, so its writer reads some cluster.
//! - That writer does not report to this cluster. A backup that has merely fallen behind does.
//!
//! The catalog records the refusal. Otherwise a retry would win as soon as the other backup pauses.
//!
//! `--retire` does not lift a refusal.

use std::time::Duration;

use tokio::time::sleep;

use super::reporter::REPORT_PAUSE;
use super::{BackupOptions, TROUBLE_PAUSE};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, EntryId};
use crate::protocol::reports::backups::{BackupReport, BackupState};
use crate::tools::backup::link::{BackupLink, PATIENCE, RETRY, ReadCluster};
use crate::tools::backup::manifest::WriterHeartbeat;
use crate::tools::backup::{Archive, BackupError, Manifest};
use crate::topology::ShardId;
use crate::topology::catalog::backups::{BackupChange, RefusedBackup};

/// A writer counts as stopped once its next manifest is this late.
const OVERDUE: Duration = Duration::from_secs(10);
/// The longest wait beyond a writer's interval. A writer may be cut off from its cluster for good, or have a wrong clock.
const WATCH_MAX: Duration = Duration::from_mins(5);
/// The longest interval between the reports of a running backup.
const REPORTED_WITHIN: Duration = REPORT_PAUSE.saturating_add(PATIENCE);
const POLL_PAUSE: Duration = Duration::from_millis(500);

const REFUSAL: &str = "the backup has a history that this cluster lacks, so this cluster was reverted, or one of the two is a \
    clone. If this is the clone, use another destination. Otherwise stop any clone's backup, and run this command once with --force";

/// How long a shard that cannot be read delays the takeover, once another one has answered.
const SILENT_SHARD_MAX: Duration = Duration::from_secs(10);

/// How a log relates to the backup's last entry of it. The later variants decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LogMatch {
    /// The entry is compacted, or the shard was removed.
    Unknown,
    Continues,
    Lacks,
}

pub struct CloneCheck<'a> {
    archive: &'a Archive,
    cluster: &'a ReadCluster,
    options: BackupOptions,
    began: Moment,
}

impl<'a> CloneCheck<'a> {
    pub fn new(archive: &'a Archive, cluster: &'a ReadCluster, options: BackupOptions) -> Self {
        Self { archive, cluster, options, began: cluster.clock.now() }
    }

    /// Fails if this cluster must not take over the backup. Returns the refusal that `--force` overrides, if any.
    pub async fn admit(self, destination: &str) -> Result<Option<RefusedBackup>, BackupError> {
        let catalog = self.cluster.catalog();
        let manifest = self.find_manifest().await?.filter(|manifest| manifest.cluster == catalog.cluster);
        let backup =
            RefusedBackup { id: manifest.as_ref().map_or(0, |it| it.backup), destination: destination.to_owned() };
        let was_refused = catalog.refused_backups.iter().any(|refused| refused.is_same(&backup));
        if was_refused && self.options.forces {
            return Ok(Some(backup));
        }
        if !was_refused || planted::is(Bug::RefusalForgotten) {
            let Some(manifest) = manifest else { return Ok(None) };
            if self.options.forces || planted::is(Bug::CloneTakesOver) {
                return Ok(None);
            }
            let logs = self.compare_logs(&manifest).await?;
            let is_behind = logs.contains(&Some(LogMatch::Lacks)) && !planted::is(Bug::RevertTakesOver);
            let can_continue = manifest.ends.is_some() && logs.iter().all(|log| *log == Some(LogMatch::Continues));
            if !is_behind && !self.has_foreign_writer(&manifest, can_continue).await? {
                return Ok(None);
            }
            self.remember(backup).await;
        }
        Err(BackupError::Refused(REFUSAL.to_owned()))
    }

    async fn find_manifest(&self) -> Result<Option<Manifest>, BackupError> {
        match self.archive.run(Manifest::find).await {
            // The takeover deals with that.
            Err(BackupError::Damaged { .. }) => Ok(None),
            found => found,
        }
    }

    async fn has_foreign_writer(&self, first: &Manifest, can_continue: bool) -> Result<bool, BackupError> {
        // On some mounts, each machine has its own locks, so only the very lock that the writer held proves anything.
        let writers_lock = first.heartbeat.and_then(|it| it.lock);
        let lock = move |archive: &Archive| {
            Ok(archive.store().claim().is_ok() && writers_lock.is_some() && archive.store().lock_id() == writers_lock)
        };
        // A writer that has just taken over has not replaced the ends of its predecessor's logs yet.
        let is_new = first.heartbeat.is_some_and(|it| it.read_ms == 0) && !self.until_overdue(first).is_zero();
        if first.has_ended || self.archive.run(lock).await? || !is_new && can_continue {
            return Ok(false);
        }
        if self.is_reporting(first.backup).await == Some(true) || !self.watch(first).await? {
            return Ok(false);
        }
        // The nodes may only just have started.
        sleep(REPORTED_WITHIN).await;
        let unknown =
            || BackupError::Unavailable("another backup is running, and the catalog has no leader".to_owned());
        Ok(!self.is_reporting(first.backup).await.ok_or_else(unknown)?)
    }

    fn until_overdue(&self, manifest: &Manifest) -> Duration {
        until_overdue(manifest.heartbeat, self.options.every, self.cluster.clock.wall().get())
    }

    /// Whether the manifest advances before its writer stops. Each new segment extends the wait, because the writer's nodes may be restarting.
    async fn watch(&self, first: &Manifest) -> Result<bool, BackupError> {
        let clock = &self.cluster.clock;
        let since = clock.now();
        let wait_max = longest_watch(first.heartbeat, self.options.every);
        let mut wait = self.until_overdue(first).max(OVERDUE);
        let mut next_segment = first.next_segment;
        let seconds = wait.min(wait_max).as_secs();
        tracing::info!("waiting about {seconds} s to see whether another cluster is writing this backup");
        while clock.now().since(since) <= wait.min(wait_max) {
            sleep(POLL_PAUSE).await;
            let Some(manifest) = self.find_manifest().await? else { continue };
            if has_advanced(first, &manifest) {
                return Ok(true);
            }
            if manifest.next_segment != next_segment {
                next_segment = manifest.next_segment;
                wait = clock.now().since(since).saturating_add(self.until_overdue(&manifest).max(OVERDUE));
            }
        }
        Ok(false)
    }

    /// Compares each shard's log with the backup. A shard that has not answered in time is `None`.
    async fn compare_logs(&self, manifest: &Manifest) -> Result<Vec<Option<LogMatch>>, BackupError> {
        let Some(ends) = manifest.ends.as_ref().or(manifest.ends_before_gap.as_ref()) else { return Ok(Vec::new()) };
        let since = self.cluster.clock.now();
        let mut has_logged = false;
        loop {
            let checks = ends.last.iter().map(|(shard, last)| self.compare_log(manifest.backup, *shard, *last, since));
            let logs = futures_util::future::join_all(checks).await;
            let waited = self.cluster.clock.now().since(since);
            let has_waited = waited > SILENT_SHARD_MAX.min(self.options.patience / 2);
            let is_decided = logs.contains(&Some(LogMatch::Lacks)) || !logs.contains(&None);
            if is_decided || has_waited && logs.iter().any(Option::is_some) {
                return Ok(logs);
            }
            let trouble = "no shard can be read, so it is unknown whether this cluster continues the backup";
            if !self.options.follows && waited > self.options.patience {
                return Err(BackupError::Unavailable(trouble.to_owned()));
            }
            if has_waited && !std::mem::replace(&mut has_logged, true) {
                tracing::warn!("the backup is waiting: {trouble}");
            }
            sleep(RETRY).await;
        }
    }

    /// `last` was committed before `since`.
    async fn compare_log(&self, backup: u64, shard: ShardId, last: EntryId, since: Moment) -> Option<LogMatch> {
        if self.cluster.has_removed(shard) {
            return Some(LogMatch::Unknown);
        }
        if shard >= self.cluster.catalog().next_shard {
            let has_leader = self.cluster.backup_reports().await.is_some();
            self.cluster.refresh(&self.cluster.nodes()).await;
            return (has_leader && shard >= self.cluster.catalog().next_shard).then_some(LogMatch::Lacks);
        }
        let mut found = None;
        for target in self.cluster.replicas(shard).await.unwrap_or_default() {
            let Ok(mut link) = BackupLink::open(&self.cluster.operator, &target).await else { continue };
            let of_replica = match link.ask(BackupRequest::Log { backup, shard, after: Some(last), skip: 0 }).await {
                Ok(BackupAnswer::Entries { .. } | BackupAnswer::Unfinished { .. }) => Some(LogMatch::Continues),
                // Unless it has compacted that index, the replica has another entry there, or none.
                Ok(_) => match link.ask(BackupRequest::Tail { shard, index: last.index, skip: 0 }).await {
                    Ok(BackupAnswer::Logged { .. }) => Some(LogMatch::Lacks),
                    _ => Some(LogMatch::Unknown),
                },
                Err(_) => {
                    self.cluster.ends_before(&target, (backup, shard), last, since).await.then_some(LogMatch::Lacks)
                }
            };
            found = found.max(of_replica);
            if found > Some(LogMatch::Unknown) {
                break;
            }
        }
        found
    }

    /// Whether a writer of this backup has been reporting to this cluster at any time during the check, if that is known.
    async fn is_reporting(&self, backup: u64) -> Option<bool> {
        let reports = self.cluster.backup_reports().await?;
        let elapsed = self.cluster.clock.now().since(self.began);
        let is_recent = |report: &BackupReport| {
            // A process that was displaced reports that it has stopped, and may be restarted at once.
            let has_stopped = report.health.state == BackupState::Stopped;
            Duration::from_millis(report.ago_ms) < if has_stopped { elapsed } else { elapsed + REPORTED_WITHIN }
        };
        Some(reports.iter().any(|report| report.id == backup && is_recent(report)))
    }

    /// A continuous backup does not exit before the refusal is recorded, because its service manager would start it again.
    async fn remember(&self, backup: RefusedBackup) {
        let mut has_logged = false;
        loop {
            let refusal = BackupChange::Refuse { backup: backup.clone(), is_refused: true };
            let Err(reason) = self.cluster.change_backups(refusal).await else { return };
            if !self.options.follows {
                return tracing::warn!("the cluster cannot record that it was refused: {reason}");
            }
            if !std::mem::replace(&mut has_logged, true) {
                tracing::error!(
                    "{REFUSAL}. This process stays idle until the cluster can record the refusal: {reason}"
                );
            }
            sleep(TROUBLE_PAUSE).await;
        }
    }
}

/// Lets later runs take over without `--force`. Call it only once a forced takeover has succeeded.
pub async fn lift_refusal(cluster: &ReadCluster, backup: RefusedBackup) -> Result<(), BackupError> {
    let lifted = cluster.change_backups(BackupChange::Refuse { backup, is_refused: false }).await;
    lifted.map_err(|reason| BackupError::Unavailable(format!("the refusal cannot be lifted: {reason}")))
}

/// Whether the writer has read more of its cluster. One that is cut off still stores empty segments.
fn has_advanced(first: &Manifest, later: &Manifest) -> bool {
    let read_ms = |manifest: &Manifest| {
        let restorable_ms = manifest.spans.last().map_or(0, |span| span.until_ms);
        restorable_ms.max(manifest.heartbeat.map_or(0, |heartbeat| heartbeat.read_ms))
    };
    read_ms(later) > read_ms(first) || later.ends.is_some() && later.ends != first.ends
}

/// How long a writer is watched at most. `every` is this process's own interval, which may be much shorter than the writer's.
fn longest_watch(heartbeat: Option<WriterHeartbeat>, every: Duration) -> Duration {
    let interval = heartbeat.map_or(Duration::ZERO, |heartbeat| Duration::from_millis(heartbeat.interval_ms));
    interval.max(every).saturating_add(WATCH_MAX)
}

/// The time until a writer counts as stopped. Releases before 0.8.0 do not say when they write next, so they get the longest watch.
fn until_overdue(heartbeat: Option<WriterHeartbeat>, every: Duration, now_ms: u64) -> Duration {
    let Some(heartbeat) = heartbeat else { return longest_watch(None, every) };
    (Duration::from_millis(heartbeat.due_ms) + OVERDUE).saturating_sub(Duration::from_millis(now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(1);
    const NOW_MS: u64 = 1_800_000_000_000;

    fn wait_for(heartbeat: Option<WriterHeartbeat>) -> Duration {
        until_overdue(heartbeat, EVERY, NOW_MS).min(longest_watch(heartbeat, EVERY))
    }

    fn due_in(remaining: Duration, interval: Duration) -> WriterHeartbeat {
        let due_ms = NOW_MS + remaining.as_millis() as u64;
        WriterHeartbeat { read_ms: NOW_MS, due_ms, interval_ms: interval.as_millis() as u64, lock: None }
    }

    #[test]
    fn a_writer_with_a_long_interval_is_watched_until_it_is_overdue() {
        let hour = Duration::from_hours(1);
        assert_eq!(wait_for(Some(due_in(hour, hour))), hour + OVERDUE);
    }

    #[test]
    fn a_writer_of_an_earlier_release_gets_the_longest_watch() {
        assert_eq!(wait_for(None), EVERY + WATCH_MAX);
    }

    #[test]
    fn a_wrong_clock_does_not_prolong_the_watch() {
        let interval = Duration::from_secs(10);
        assert_eq!(wait_for(Some(due_in(Duration::from_hours(1000), interval))), interval + WATCH_MAX);
    }
}
