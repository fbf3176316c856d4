//! What a backup tells the cluster. Every node gets its progress and health each second, and the catalog gets a record, so that the
//! backup is missed when it falls silent.
//!
//! The reports come from tasks of their own, so they continue while the recorder waits for its store.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::BackupOptions;
use crate::protocol::internal::backup::BackupProgress;
use crate::protocol::internal::control::ControlRequest;
use crate::protocol::reports::backups::{BackupHealth, BackupState};
use crate::tools::backup::BackupError;
use crate::tools::backup::link::{PATIENCE, ReadCluster};
use crate::tools::backup::manifest::{LogEnds, Manifest};
use crate::topology::catalog::backups::{BackupChange, BackupRecord};
use crate::topology::{LogIndex, Release, ShardId};

/// The maximum interval between reports to the nodes.
pub const REPORT_PAUSE: Duration = Duration::from_secs(1);
/// How far the catalog's restore point may fall behind. Every update is sent to all processes of the cluster.
const RECORDED_MS: u64 = 10 * 60_000;
/// A backup lags once its latest restore point is older than two segment intervals plus this.
const LAG_MAX: Duration = Duration::from_secs(15);
const REASON_CHARS_MAX: usize = 500;

#[derive(Clone)]
pub struct Reporter {
    cluster: ReadCluster,
    /// `None` for a temporary recording, which reports no restore point.
    destination: Option<String>,
    options: BackupOptions,
    facts: watch::Sender<Facts>,
}

/// What the recorder has published.
#[derive(Clone, Debug, Default)]
struct Facts {
    backup: u64,
    stored: Vec<(ShardId, LogIndex)>,
    next_shard: ShardId,
    until_ms: Option<u64>,
    /// Whether new segments extend what can be restored.
    is_current: bool,
    /// Why they do not, unless the backup is simply new.
    gap: Option<String>,
    /// Why nothing new is being stored.
    stall: Option<BackupHealth>,
    /// Why the last full copy failed. Segments may still be stored, but nothing expires.
    failed_copy: Option<String>,
}

impl Facts {
    fn health(&self, options: &BackupOptions, now_ms: u64) -> BackupHealth {
        let lag = Duration::from_millis(now_ms.saturating_sub(self.until_ms.unwrap_or(0)));
        let (state, reason) = match (&self.stall, &self.gap) {
            _ if !options.follows => (BackupState::OneOff, None),
            (Some(stall), _) => return stall.clone(),
            (None, Some(gap)) => (BackupState::Unrestorable, Some(gap.clone())),
            (None, None) if self.failed_copy.is_some() => (BackupState::Failing, self.failed_copy.clone()),
            (None, None) if !self.is_current => (BackupState::Starting, None),
            (None, None) if lag > options.every.saturating_mul(2) + LAG_MAX => (BackupState::Lagging, None),
            (None, None) => (BackupState::Running, None),
        };
        BackupHealth { state, reason }
    }
}

impl Reporter {
    pub fn new(cluster: ReadCluster, destination: Option<String>, options: BackupOptions) -> Self {
        Self { cluster, destination, options, facts: watch::Sender::default() }
    }

    pub fn destination(&self) -> Option<&str> {
        self.destination.as_deref()
    }

    /// Publishes what can be restored and, with `ends`, how far the logs are stored.
    pub fn stored(&self, manifest: &Manifest, ends: Option<&LogEnds>) {
        self.facts.send_modify(|facts| {
            if let Some(ends) = ends {
                facts.stored = ends.last.iter().map(|(shard, last)| (*shard, last.index)).collect();
                facts.next_shard = ends.next_shard;
            }
            (facts.backup, facts.is_current) = (manifest.backup, manifest.is_current());
            facts.until_ms = manifest.times().last().map(|span| span.until_ms);
            facts.gap = match facts.gap.take() {
                _ if facts.is_current => None,
                _ if manifest.ends.is_some() => Some("some of its objects are missing or damaged".to_owned()),
                None if !manifest.spans.is_empty() => Some("log entries are missing".to_owned()),
                gap => gap,
            };
        });
    }

    /// Publishes why a new full copy is needed.
    pub fn gap(&self, reason: &str) {
        self.facts.send_modify(|facts| facts.gap = Some(shortened(reason)));
    }

    /// Publishes why nothing new is being stored.
    pub fn stall(&self, state: BackupState, reason: &str) {
        self.facts.send_modify(|facts| {
            facts.stall = Some(BackupHealth { state, reason: Some(shortened(reason)) });
            // Otherwise a first copy that fails again and again would look healthy between the attempts.
            if state == BackupState::Failing && !facts.is_current {
                facts.gap = Some(format!("the last attempt at a full copy failed: {}", shortened(reason)));
            }
        });
    }

    /// Publishes how an attempt at a full copy ended. A failure stays until an attempt succeeds.
    pub fn copied(&self, failure: Option<&BackupError>) {
        let reason = failure.map(|error| shortened(&format!("the last attempt at a full copy failed: {error}")));
        self.facts.send_modify(|facts| facts.failed_copy = reason);
    }

    pub fn has_failed_copy(&self) -> bool {
        self.facts.borrow().failed_copy.is_some()
    }

    pub fn is_stalled(&self) -> bool {
        self.facts.borrow().stall.is_some()
    }

    pub fn resume(&self) {
        self.facts.send_if_modified(|facts| facts.stall.take().is_some());
    }

    /// Starts reporting. The nodes hear of the backup before the catalog does, so that they do not take it for stopped.
    pub async fn start(&self, tasks: &mut JoinSet<()>) {
        self.report().await;
        tasks.spawn(self.clone().keep_reporting());
        if self.options.follows {
            tasks.spawn(self.clone().keep_recorded());
        }
    }

    /// Sends the last reports. Call this after the tasks have ended.
    pub async fn finish(&self, has_succeeded: bool) {
        // Only a one-off backup lets the nodes discard its entries. A continuous one may be restarted, and needs them then.
        if !self.options.follows {
            self.facts.send_modify(|facts| (facts.stored, facts.next_shard) = (Vec::new(), ShardId(u64::MAX)));
        }
        self.report().await;
        if has_succeeded && let Err(reason) = self.record(false).await {
            tracing::warn!("`pontoon status` may not show this backup's latest restore point: {reason}");
        }
    }

    async fn keep_reporting(self) {
        let mut changes = self.facts.subscribe();
        changes.mark_changed();
        loop {
            drop(timeout(REPORT_PAUSE, changes.changed()).await);
            self.report().await;
        }
    }

    /// A node that misses a report only retains more entries than necessary, until the next one.
    async fn report(&self) {
        let facts = self.facts.borrow().clone();
        let health = facts.health(&self.options, self.cluster.clock.wall().get());
        let Facts { backup, stored, next_shard, until_ms, .. } = facts;
        let until_ms = until_ms.filter(|_| self.destination.is_some());
        let file_trouble = self.cluster.file_trouble();
        let request = ControlRequest::Backup(BackupProgress {
            backup,
            stored,
            next_shard,
            until_ms,
            health,
            file_trouble,
            release: Release::own(),
        });
        self.cluster.operator.ask_all_within(&self.cluster.nodes(), &request, PATIENCE).await;
    }

    async fn keep_recorded(self) {
        let (mut supersedes, mut failed) = (true, None);
        loop {
            if self.is_record_outdated() {
                let error = self.record(supersedes).await.err();
                if let Some(reason) = error.as_ref().filter(|_| failed.is_none()) {
                    tracing::warn!("the cluster's record of this backup cannot be updated: {reason}");
                }
                (supersedes, failed) = (supersedes && error.is_some(), error);
            }
            sleep(REPORT_PAUSE).await;
        }
    }

    fn own_record(&self) -> BackupRecord {
        let (facts, destination) = (self.facts.borrow(), self.destination.clone().unwrap_or_default());
        BackupRecord { id: facts.backup, destination, is_continuous: self.options.follows, until_ms: facts.until_ms }
    }

    fn is_record_outdated(&self) -> bool {
        let (own, catalog) = (self.own_record(), self.cluster.catalog());
        let is_recent = |it: &BackupRecord| {
            (it.until_ms..=it.until_ms.map(|until_ms| until_ms + RECORDED_MS)).contains(&own.until_ms)
                && *it == BackupRecord { until_ms: it.until_ms, ..own.clone() }
        };
        !catalog.backups.iter().any(is_recent)
    }

    async fn record(&self, supersedes: bool) -> Result<(), String> {
        if self.destination.is_none() {
            return Ok(());
        }
        self.cluster.change_backups(BackupChange::Record { record: self.own_record(), supersedes }).await
    }
}

fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_measured_in_segment_intervals_and_a_first_copy_is_no_problem() {
        let (every, long) = (Duration::from_secs(60), Duration::MAX);
        let (full_every, check_every, patience) = (long, long, long);
        let options = BackupOptions {
            follows: true,
            forces: false,
            every,
            full_every,
            check_every,
            keep: None,
            bytes_per_second: 1,
            patience,
        };
        let state = |facts: &Facts, now_ms| facts.health(&options, now_ms).state;
        let running = Facts { until_ms: Some(1000), is_current: true, ..Facts::default() };
        assert_eq!(state(&Facts::default(), u64::MAX), BackupState::Starting);
        assert_eq!(
            [136_000, 136_001].map(|now_ms| state(&running, now_ms)),
            [BackupState::Running, BackupState::Lagging]
        );
        let broken = Facts { is_current: false, gap: Some("why".to_owned()), ..running };
        assert_eq!(state(&broken, 1000), BackupState::Unrestorable);
        assert_eq!(broken.health(&BackupOptions { follows: false, ..options }, 1000).state, BackupState::OneOff);
    }
}
