//! The recorder behind `pontoon backup`: takes over the store, follows the catalog, and records one span after another.
//!
//! After any failure it restarts from the manifest, just as a killed process would, so there is only one recovery path.

mod clones;
mod expiry;
mod recording;
mod reporter;
mod scrubber;
mod shutdown;
mod tail;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::clones::CloneCheck;
use self::recording::{SpanEnd, SpanRecording};
use self::reporter::Reporter;
use self::scrubber::Scrubber;
use self::shutdown::Shutdown;
pub use self::shutdown::StopSignals;
use super::follow::CutPosition;
use super::link::ReadCluster;
use super::losses::Losses;
use super::manifest::{CONFLICTS_MAX, CONTENDED, Manifest, ManifestVersions, TimeSpan, WriterHeartbeat};
use super::{Archive, BackupError, objects};
use crate::cluster::client::operator::Operator;
use crate::net::{Entropy, lock};
use crate::planted::{self, Bug};
use crate::protocol::reports::backups::BackupState;
use crate::topology::gates::BACKUP_SETTINGS_FROM;
use crate::topology::{Catalog, ClusterId, ShardId, ShardsConfig};

/// The polling interval for the catalog.
const CATALOG_PAUSE: Duration = Duration::from_millis(500);
/// The delay before a continuous backup restarts after a failure.
const TROUBLE_PAUSE: Duration = Duration::from_secs(2);
/// The maximum clock skew. Backups are timestamped by the local clock, so a wrong one would remove what `--keep` should retain, and
/// misdate everything that follows.
const CLOCK_DISTANCE_MAX: Duration = Duration::from_secs(60);
/// How many times a one-off backup may fall behind and start over.
const GAPS_MAX: u32 = 3;

/// The retention period of a continuous backup that was never given one.
const KEEP_DEFAULT: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Copy, Debug)]
pub struct BackupOptions {
    /// Whether the backup continues after its first full copy.
    pub follows: bool,
    /// Whether it takes over even from another cluster with the same ID.
    pub forces: bool,
    /// The maximum interval between segments.
    pub every: Duration,
    /// The maximum interval between full copies.
    pub full_every: Duration,
    /// The maximum interval between two checks of all objects.
    pub check_every: Duration,
    /// The minimum retention period, if one was given.
    pub keep: Option<Duration>,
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
    /// The position of its end, which a standby can wait for.
    pub position: String,
}

/// The state that one process keeps across all its spans.
struct Recorder {
    archive: Archive,
    cluster: ReadCluster,
    options: BackupOptions,
    /// The writer IDs that the manifest may have unless another process took over. A takeover that reported failure may still have
    /// succeeded.
    writers: Vec<u32>,
    /// The objects that existed at takeover. Those left by a crash are removed once it is certain that no other process is writing.
    found: Vec<String>,
    reporter: Reporter,
    /// The stored manifest, for the scrubber.
    committed: watch::Sender<Arc<Manifest>>,
    /// What the scrubber has found.
    losses: watch::Sender<Losses>,
    shutdown: Arc<Mutex<Shutdown>>,
    /// The shards that a recovery reads in another way.
    skipped: Vec<ShardId>,
}

/// Starts or resumes a backup of this catalog's cluster, and runs until it is complete or stopped. The cluster knows it as `destination`.
///
/// # Errors
/// The backup cannot start, a one-off backup cannot continue, another process has taken over the store, or the backup
/// was stopped and may lack a write that was acknowledged before that.
pub async fn record(
    (archive, destination): (Archive, String),
    operator: Operator,
    (path, file, catalog): (&std::path::Path, ShardsConfig, Catalog),
    options: BackupOptions,
    stop: StopSignals,
) -> Result<Recorded, BackupError> {
    let cluster = ReadCluster { path: Some(path.into()), ..ReadCluster::new(operator, file, catalog) };
    record_except(Vec::new(), (archive, Some(destination)), cluster, options, stop).await
}

/// Like `record`, without some shards. A recording without a destination is temporary, and the cluster does not count it as a backup.
pub(super) async fn record_except(
    skipped: Vec<ShardId>,
    (archive, destination): (Archive, Option<String>),
    cluster: ReadCluster,
    options: BackupOptions,
    stop: StopSignals,
) -> Result<Recorded, BackupError> {
    let catalog = cluster.catalog();
    let empty = Manifest::new(0, catalog.cluster, catalog.seed, catalog.spread);
    let mut tasks = JoinSet::new();
    tasks.spawn(follow_catalog(cluster.clone()));
    let (reporter, committed) =
        (Reporter::new(cluster.clone(), destination, options), watch::Sender::new(empty.into()));
    let (writers, found, losses) = Default::default();
    let shutdown = Arc::<Mutex<Shutdown>>::default();
    let store = archive.store.clone();
    let mut recorder = Recorder {
        archive,
        cluster: cluster.clone(),
        options,
        writers,
        found,
        reporter,
        committed,
        losses,
        shutdown: Arc::clone(&shutdown),
        skipped,
    };
    let mut gives_up = std::pin::pin!(async {
        if options.follows {
            return shutdown::supervise(&shutdown, &stop, &cluster, &store).await;
        }
        stop.finish.cancelled().await;
        BackupError::Refused("stopped before its full copy was complete".to_owned())
    });
    let mut manifest = tokio::select! {
        started = recorder.start(&mut tasks) => started?,
        error = &mut gives_up => return Err(error),
    };
    let recorded = tokio::select! {
        recorded = recorder.record_spans(&mut manifest) => recorded,
        error = gives_up => Err(error),
    };
    tasks.shutdown().await;
    if let Err(error) = &recorded {
        recorder.reporter.stall(BackupState::Stopped, &error.to_string());
    }
    recorder.reporter.finish(recorded.is_ok()).await;
    recorded?;
    let newest = manifest.spans.last().and_then(|span| span.copies.last());
    let position = CutPosition::end_of(&manifest).expect("a clean stop marks the end").to_string();
    Ok(Recorded {
        position,
        cluster: manifest.cluster,
        bytes: newest.map_or(0, |copy| copy.bytes()),
        spans: manifest.times(),
    })
}

impl Recorder {
    /// The retention period. A one-off backup removes restore points only if it was given one.
    fn keep(&self, manifest: &Manifest) -> Option<Duration> {
        let stored = manifest.keep_ms.map_or(KEEP_DEFAULT, Duration::from_millis);
        self.options.keep.or(self.options.follows.then_some(stored))
    }

    /// Records the cluster's settings and this process's own.
    fn describe(&self, manifest: &mut Manifest, catalog: &Catalog) {
        manifest.describe(catalog);
        if let Some(keep) = self.options.keep.filter(|_| catalog.level >= BACKUP_SETTINGS_FROM) {
            manifest.keep_ms = Some(keep.as_millis() as u64);
        }
    }

    fn heartbeat(&self, read_ms: u64, last_upload: Duration) -> WriterHeartbeat {
        // This manifest, the next segment and its manifest are all uploaded first, and that segment may be twice as large.
        let interval = self.options.every.saturating_add(4 * last_upload);
        let interval_ms = interval.as_millis() as u64;
        let due_ms = self.cluster.clock.wall().get().saturating_add(interval_ms);
        WriterHeartbeat { read_ms, due_ms, interval_ms, lock: self.archive.store().lock_id() }
    }

    /// Takes over the store, and starts the background tasks.
    async fn start(&mut self, tasks: &mut JoinSet<()>) -> Result<Manifest, BackupError> {
        let mut manifest = self.take_over(None).await?;
        tasks.spawn(self.check_objects(&mut manifest).await?.run());
        self.reporter.stored(&manifest, None);
        self.reporter.start(tasks).await;
        Ok(manifest)
    }

    /// Looks for missing objects before any restore point is reported. Returns the scrubber, which continues from there.
    async fn check_objects(&self, manifest: &mut Manifest) -> Result<Scrubber, BackupError> {
        self.losses.send_replace(manifest.lost.clone());
        let (clock, committed) = (self.cluster.clock.clone(), self.committed.subscribe());
        let mut scrubber = Scrubber::new(self.archive.clone(), self.options, clock, committed, self.losses.clone());
        scrubber.list().await?;
        if *self.losses.borrow() != manifest.lost {
            manifest.lost = self.losses.borrow().clone();
            let marked = manifest.clone();
            self.archive.run(move |archive| marked.replace(archive)).await?;
        }
        Ok(scrubber)
    }

    async fn record_spans(&mut self, manifest: &mut Manifest) -> Result<(), BackupError> {
        let (follows, mut gaps) = (self.options.follows, 0);
        loop {
            let found = std::mem::take(&mut self.found);
            match SpanRecording::new(self, manifest, found).run().await {
                Ok(SpanEnd::Done) => return Ok(()),
                Ok(SpanEnd::Gap(reason)) if follows => {
                    tracing::warn!("a gap: no point in time can be restored until a new full copy is stored: {reason}");
                    self.reporter.gap(&reason);
                }
                Ok(SpanEnd::Gap(reason)) if gaps == GAPS_MAX => {
                    return Err(BackupError::Unavailable(format!("the backup cannot keep up: {reason}")));
                }
                Ok(SpanEnd::Gap(_)) => gaps += 1,
                Err(BackupError::Unavailable(trouble)) if follows => {
                    *manifest = self.outlast(trouble, manifest).await?
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Retries the takeover until the store is writable again.
    async fn outlast(&mut self, mut trouble: String, last: &Manifest) -> Result<Manifest, BackupError> {
        loop {
            tracing::error!("the backup is stalled, and is retrying: {trouble}");
            self.reporter.stall(BackupState::Failing, &trouble);
            lock(&self.shutdown).set_failure(Some(trouble));
            sleep(TROUBLE_PAUSE).await;
            match self.take_over(Some(last)).await {
                Err(BackupError::Unavailable(again)) => trouble = again,
                taken => return taken,
            }
        }
    }

    /// Reads the manifest, or makes one. `last` is the one that this process wrote last.
    async fn find_manifest(&self, last: Option<&Manifest>) -> Result<Manifest, BackupError> {
        let found = self.archive.run(|archive| archive.store().claim().and_then(|()| Manifest::find(archive))).await;
        let catalog = self.cluster.catalog();
        let new = Manifest::new(Entropy::system().next(), catalog.cluster, catalog.seed, catalog.spread);
        match (found, last) {
            (Ok(None) | Err(BackupError::Damaged { .. }), Some(last)) => Ok(last.clone()),
            (Err(damage @ BackupError::Damaged { .. }), None) => {
                let mut names = self.archive.run(|archive| archive.store().list()).await?;
                names.retain(|name| objects::is_data(name));
                // Without other objects, this may be somebody else's file of that name.
                if names.is_empty() {
                    return Err(damage);
                }
                self.archive.run(move |archive| archive.check_key(names)).await?;
                tracing::error!("both manifests are lost, and with them all restore points; starting over: {damage}");
                self.reporter.gap("its manifest was lost");
                let keep = self.options.keep.unwrap_or(KEEP_DEFAULT);
                let until_ms = self.cluster.clock.wall().get().saturating_add(keep.as_millis() as u64);
                Ok(Manifest { orphans_until_ms: Some(until_ms), ..new })
            }
            (Err(other), _) => Err(other),
            (Ok(None), None) => Ok(new),
            (Ok(Some(found)), None) => {
                // Otherwise a process that is killed during every attempt would look like a new one forever.
                if found.spans.is_empty() {
                    self.reporter.gap("it was restarted before its first full copy was complete");
                }
                Ok(found)
            }
            (Ok(Some(found)), Some(_)) => found.check_writer(&self.writers).map(|()| found),
        }
    }

    /// Becomes the writer of the backup.
    async fn take_over(&mut self, last: Option<&Manifest>) -> Result<Manifest, BackupError> {
        if let Some(distance) = self.cluster.clock_distance().await.filter(|distance| *distance > CLOCK_DISTANCE_MAX) {
            return Err(BackupError::Unavailable(format!(
                "the local clock is {} s from the nodes' clocks",
                distance.as_secs()
            )));
        }
        let mut refusal = None;
        if let (None, Some(destination)) = (last, self.reporter.destination()) {
            refusal = CloneCheck::new(&self.archive, &self.cluster, self.options).admit(destination).await?;
        }
        for _ in 0..CONFLICTS_MAX {
            if let Some(manifest) = self.try_taking_over(last).await? {
                if let Some(backup) = refusal {
                    clones::lift_refusal(&self.cluster, backup).await?;
                }
                return Ok(manifest);
            }
        }
        Err(BackupError::Unavailable(CONTENDED.to_owned()))
    }

    /// Returns `None` if the manifest has changed since it was read.
    async fn try_taking_over(&mut self, last: Option<&Manifest>) -> Result<Option<Manifest>, BackupError> {
        let versions = self.archive.run(ManifestVersions::read).await?;
        let (mut manifest, catalog) = (self.find_manifest(last).await?, self.cluster.catalog());
        if manifest.cluster != catalog.cluster {
            return Err(BackupError::Refused(format!(
                "it has a backup of cluster {}, and this is cluster {}: use another destination",
                manifest.cluster, catalog.cluster
            )));
        }
        let has_default = self.options.follows && self.options.keep.is_none() && manifest.keep_ms.is_none();
        if has_default && last.is_none() && manifest.has_kept_more_than(KEEP_DEFAULT.as_millis() as u64) {
            return Err(BackupError::Refused(
                "it has restore points that the default retention of 7 days would delete: choose one with --keep"
                    .to_owned(),
            ));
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
        let writer = Entropy::system().next() as u32;
        self.writers = manifest.writer().into_iter().chain([writer]).collect();
        manifest.writers.retain(|(first, _)| *first < manifest.next_segment);
        manifest.writers.push((manifest.next_segment, writer));
        self.describe(&mut manifest, &catalog);
        manifest.heartbeat = Some(self.heartbeat(0, Duration::ZERO));
        manifest.has_ended &= planted::is(Bug::EndMarkKept);
        // A listing may take longer than the other process needs for its next manifest, so retries keep the first.
        if self.found.is_empty() {
            self.found = self.archive.run(|archive| archive.store().list()).await?;
        }
        let take = move |archive: &Archive| Ok(manifest.write_over(archive, &versions)?.then_some(manifest));
        let Some(manifest) = self.archive.run(take).await? else { return Ok(None) };
        self.committed.send_replace(Arc::new(manifest.clone()));
        Ok(Some(manifest))
    }
}

/// Polls the nodes in turn for a newer catalog.
async fn follow_catalog(cluster: ReadCluster) {
    loop {
        for node in cluster.nodes() {
            sleep(CATALOG_PAUSE).await;
            cluster.refresh(&[node]).await;
        }
        cluster.look_for_revert().await;
    }
}
