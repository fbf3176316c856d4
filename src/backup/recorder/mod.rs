//! The recorder behind `pontoon backup`: takes over the store, follows the catalog, and records one span after another.
//!
//! After any failure it restarts from the manifest, just as a killed process would, so there is only one recovery path.

mod recording;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::recording::{SpanEnd, SpanRecording};
use super::link::{PATIENCE, ReadCluster};
use super::manifest::{Manifest, TimeSpan};
use super::{BackupError, Store};
use crate::admin_client::operator::Operator;
use crate::net::{Clock, Entropy};
use crate::protocol::internal::backup::{BACKUPS_FROM, BackupProgress};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::topology::{Catalog, ClusterId, ShardId, ShardsConfig};

/// The polling interval for the catalog.
const CATALOG_PAUSE: Duration = Duration::from_millis(500);
/// The maximum interval between progress reports to the nodes.
const TELL_PAUSE: Duration = Duration::from_secs(1);
/// The delay before a continuous backup restarts after a failure.
const TROUBLE_PAUSE: Duration = Duration::from_secs(2);
/// The maximum clock skew. Backups are timestamped by the local clock, so a wrong one would remove what `--keep` should retain, and
/// misdate everything that follows.
const CLOCK_DISTANCE_MAX: Duration = Duration::from_secs(60);
/// How many times a one-off backup may fall behind and start over.
const GAPS_MAX: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub struct BackupOptions {
    /// Whether the backup continues after its first full copy.
    pub follows: bool,
    /// The maximum interval between segments.
    pub every: Duration,
    /// The maximum interval between full copies.
    pub full_every: Duration,
    /// The minimum retention period.
    pub keep: Duration,
    /// The rate limit for reading snapshots.
    pub bytes_per_second: u64,
    /// How long a log may be unreachable before a one-off backup fails.
    pub patience: Duration,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct Recorded {
    pub cluster: ClusterId,
    /// Bytes of the newest full copy.
    pub bytes: u64,
    /// What can be restored.
    pub spans: Vec<TimeSpan>,
}

/// The state that one process keeps across all its spans.
struct Recorder {
    store: Store,
    cluster: ReadCluster,
    options: BackupOptions,
    /// The writer IDs that the manifest may have unless another process took over. A takeover that reported failure may still have
    /// succeeded.
    writers: Vec<u32>,
    /// The objects that existed at takeover. Those left by a crash are removed once it is certain that no other process is writing.
    found: Vec<String>,
    /// The progress to report to the nodes.
    progress: watch::Sender<Option<BackupProgress>>,
    stop: CancellationToken,
}

/// Starts or resumes a backup of this catalog's cluster, and runs until it is complete or stopped.
///
/// # Errors
/// The backup cannot start, a one-off backup cannot continue, or another process has taken over the store.
pub async fn record(
    store: Store,
    operator: Operator,
    (file, catalog): (ShardsConfig, Catalog),
    options: BackupOptions,
    stop: CancellationToken,
) -> Result<Recorded, BackupError> {
    if catalog.level < BACKUPS_FROM {
        return Err(BackupError::Refused(format!(
            "backups need level {BACKUPS_FROM}, and the cluster is at {}: `pontoon upgrade` says what to do",
            catalog.level
        )));
    }
    let operator = Operator { cluster: Some(catalog.cluster), ..operator };
    let (heard, catalog) = watch::channel(Arc::new(catalog));
    let cluster = ReadCluster { operator, file: Arc::new(file), catalog, clock: Clock::system() };
    let (progress, told) = watch::channel(None);
    let mut tasks = JoinSet::new();
    tasks.spawn(follow_catalog(cluster.clone(), heard));
    tasks.spawn(report_progress(cluster.clone(), told));
    let mut recorder = Recorder { store, cluster, options, writers: Vec::new(), found: Vec::new(), progress, stop };
    let mut manifest = recorder.take_over().await?;
    let recorded = recorder.record_spans(&mut manifest).await;
    tasks.shutdown().await;
    let mut last = recorder.progress.borrow().clone();
    // Only a one-off backup lets the nodes discard its entries. A continuous one may be restarted, and needs them then.
    if let Some(last) = last.as_mut().filter(|_| !options.follows) {
        (last.stored, last.next_shard) = (Vec::new(), ShardId(u64::MAX));
    }
    tell(&recorder.cluster, last).await;
    recorded?;
    let newest = manifest.spans.last().and_then(|span| span.copies.last());
    Ok(Recorded { cluster: manifest.cluster, bytes: newest.map_or(0, |copy| copy.bytes()), spans: manifest.times() })
}

impl Recorder {
    async fn record_spans(&mut self, manifest: &mut Manifest) -> Result<(), BackupError> {
        let (follows, mut gaps) = (self.options.follows, 0);
        loop {
            let found = std::mem::take(&mut self.found);
            match SpanRecording::new(self, manifest, found).run().await {
                Ok(SpanEnd::Done) => return Ok(()),
                Ok(SpanEnd::Gap(reason)) if follows => {
                    tracing::warn!("a gap: no point in time can be restored until a new full copy is stored: {reason}");
                }
                Ok(SpanEnd::Gap(reason)) if gaps == GAPS_MAX => {
                    return Err(BackupError::Unavailable(format!("the backup cannot keep up: {reason}")));
                }
                Ok(SpanEnd::Gap(_)) => gaps += 1,
                Err(BackupError::Unavailable(trouble)) if follows => *manifest = self.outlast(trouble).await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Retries the takeover until the store is writable again.
    async fn outlast(&mut self, mut trouble: String) -> Result<Manifest, BackupError> {
        while !self.stop.is_cancelled() {
            tracing::error!("the backup is stalled, and is retrying: {trouble}");
            self.stop.run_until_cancelled(sleep(TROUBLE_PAUSE)).await;
            match self.take_over().await {
                Err(BackupError::Unavailable(again)) => trouble = again,
                taken => return taken,
            }
        }
        Err(BackupError::Unavailable(trouble))
    }

    /// Becomes the writer of the backup.
    async fn take_over(&mut self) -> Result<Manifest, BackupError> {
        if let Some(distance) = self.cluster.clock_distance().await.filter(|distance| *distance > CLOCK_DISTANCE_MAX) {
            return Err(BackupError::Unavailable(format!(
                "the local clock is {} s from the nodes' clocks",
                distance.as_secs()
            )));
        }
        let found = self.store.run(|store| store.claim().and_then(|()| Manifest::find(store))).await?;
        if !self.writers.is_empty() {
            check_writer(found.as_ref(), &self.writers)?;
        }
        let (catalog, entropy) = (self.cluster.catalog(), Entropy::system());
        let mut manifest = found.unwrap_or_else(|| Manifest {
            backup: entropy.next(),
            cluster: catalog.cluster,
            seed: catalog.seed,
            spread: catalog.spread,
            writers: Vec::new(),
            next_segment: 0,
            spans: Vec::new(),
            ends: None,
        });
        if manifest.cluster != catalog.cluster {
            return Err(BackupError::Refused(format!(
                "it has a backup of cluster {}, and this is cluster {}: use another destination",
                manifest.cluster, catalog.cluster
            )));
        }
        let ahead_ms =
            manifest.spans.last().map_or(0, |span| span.until_ms.saturating_sub(self.cluster.clock.wall().get()));
        if Duration::from_millis(ahead_ms) > CLOCK_DISTANCE_MAX {
            return Err(BackupError::Refused(format!(
                "its latest restore point is {} s in the future, so it was made while the clocks were wrong: use \
                 another destination",
                ahead_ms / 1000
            )));
        }
        // Use a new writer ID: an abandoned segment upload may still complete, so its name must never be reused.
        let writer = entropy.next() as u32;
        self.writers = manifest.writer().into_iter().chain([writer]).collect();
        manifest.writers.retain(|(first, _)| *first < manifest.next_segment);
        manifest.writers.push((manifest.next_segment, writer));
        let take = move |store: &Store| {
            let found = store.list()?;
            manifest.write(store)?;
            Ok((manifest, found))
        };
        let (manifest, found) = self.store.run(take).await?;
        self.found = found;
        Ok(manifest)
    }
}

/// The fencing check. An object store has no locks, so a process that finds another writer's manifest yields to that writer.
fn check_writer(found: Option<&Manifest>, own: &[u32]) -> Result<(), BackupError> {
    match found {
        Some(found) if found.writer().is_some_and(|writer| own.contains(&writer)) => Ok(()),
        Some(_) => Err(BackupError::Refused("another `pontoon backup` has taken this backup over".to_owned())),
        None => Err(BackupError::Refused("the backup was removed while it was written".to_owned())),
    }
}

/// Polls the nodes in turn for a newer catalog.
async fn follow_catalog(cluster: ReadCluster, heard: watch::Sender<Arc<Catalog>>) {
    loop {
        for node in cluster.nodes() {
            sleep(CATALOG_PAUSE).await;
            let answers = cluster.operator.ask_all_within(&[node], &ControlRequest::Catalog, PATIENCE).await;
            if let Some(Ok(ControlReply::Catalog(Some(catalog)))) = answers.into_iter().next()
                && catalog.revision > cluster.catalog().revision
            {
                heard.send_replace(catalog.into());
            }
        }
    }
}

async fn report_progress(cluster: ReadCluster, mut progress: watch::Receiver<Option<BackupProgress>>) {
    loop {
        drop(tokio::time::timeout(TELL_PAUSE, progress.changed()).await);
        let now = progress.borrow_and_update().clone();
        tell(&cluster, now).await;
    }
}

/// Reports progress to all nodes. A node that misses a report only retains more entries than necessary, until the next one.
async fn tell(cluster: &ReadCluster, progress: Option<BackupProgress>) {
    if let Some(progress) = progress {
        cluster.operator.ask_all_within(&cluster.nodes(), &ControlRequest::Backup(progress), PATIENCE).await;
    }
}
