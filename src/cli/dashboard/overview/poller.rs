//! Polls the cluster for the dashboard and for `top`. It polls only on demand, and all viewers share the result.
//!
//! It reloads the operator's `shards.toml` and secret, so it can run for months. It keeps the last known catalog while no node responds.

use std::sync::Arc;
use std::time::Duration;

use super::Overview;
use super::events::{self, ClusterEvent};
use super::timeline::Timeline;
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::diagnosis::onsets::Onsets;
use crate::cli::diagnosis::troubles::Trouble;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::{ClusterQuery, Gathered, Insights};
use crate::cli::status::groups::{self, GroupsStatus};
use crate::cli::status::report::StatusReport;
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::baseline::Baseline;
use crate::net::{Clock, Moment};
use crate::protocol::reports::vitals::{EVENTS_MAX, SAMPLE_MS, SAMPLES_MAX, TroubleKind};
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::{ConfigError, GroupsConfig, ShardsFile};

/// How long a snapshot is cached: slightly less than the viewers' one-second refresh interval.
const FRESH: Duration = Duration::from_millis(900);
/// With more shards than this, polling puts a noticeable load on the nodes, so it happens half as often.
const SHARDS_FEW: usize = 100;
/// The number of events requested from each node per poll.
const EVENTS_NEWEST: usize = 20;
/// A node ends a sampling interval within this time after it is due.
const SAMPLE_DELAY_MS: u64 = 1000;

/// Polls the cluster, and caches the latest snapshot.
pub struct ClusterPoller {
    files: ClusterFiles,
    clock: Clock,
    /// The contents of the configuration file and the secret file when they were last read.
    reads: [FileRead; 2],
    file: ShardsFile,
    /// Why the file on disk is not the one in `file`.
    refused: Option<String>,
    operator: Operator,
    onsets: Onsets,
    timeline: Arc<Timeline>,
    /// The number of the sampling interval in which the timeline was last completed.
    timeline_interval: u64,
    last: Option<(Moment, Arc<ClusterSnapshot>)>,
}

/// The result of one poll.
pub struct ClusterSnapshot {
    /// What is displayed.
    pub overview: Overview,
    /// The baseline for previewing an edit.
    pub cluster: SeenCluster,
}

/// The observed cluster.
pub enum SeenCluster {
    /// A Raft cluster, with a client for further requests.
    Nodes(Box<Gathered>, Operator),
    /// Groups of Redis servers.
    Redis(Box<GroupsConfig>),
}

impl ClusterPoller {
    /// Reads the files, without contacting the cluster yet.
    pub fn new(name: &str, files: ClusterFiles) -> anyhow::Result<Self> {
        let reads = [read_small(&files.config), read_small(&files.secret_path()?)];
        let (file, refused) =
            load_supported(&files, name).or_else(|error| match Baseline::of(&files.config).saved() {
                Some(saved) if error.is::<ConfigError>() => Ok((ShardsFile::Cluster(saved), Some(error.to_string()))),
                _ => Err(error),
            })?;
        let (operator, clock) = (operator_for(&files, name, &file)?, Clock::system());
        Ok(Self {
            files,
            clock,
            reads,
            file,
            refused,
            operator,
            onsets: Onsets::default(),
            timeline: Arc::default(),
            timeline_interval: 0,
            last: None,
        })
    }

    /// Returns the cached snapshot if it is fresh, and otherwise polls the cluster.
    pub async fn look(&mut self) -> Arc<ClusterSnapshot> {
        let began = self.clock.now();
        if let Some((at, last)) = &self.last {
            let is_large = matches!(last.cluster, SeenCluster::Nodes(..)) && last.overview.shards.len() > SHARDS_FEW;
            if began.since(*at) < if is_large { 2 * FRESH } else { FRESH } {
                return Arc::clone(last);
            }
        }
        self.follow_files();
        let snapshot = Arc::new(self.ask().await);
        // A hung node makes a poll outlast the cache lifetime. Callers that queued behind this poll should still reuse its result.
        self.last = Some((began.max(self.clock.now() - FRESH / 2), Arc::clone(&snapshot)));
        snapshot
    }

    /// All events that the nodes have kept, the newest first.
    pub async fn history(&self) -> Vec<ClusterEvent> {
        let ShardsFile::Cluster(config) = &self.file else { return Vec::new() };
        events::merged(&self.inquiry(EVENTS_MAX).gather(config).await.1)
    }

    /// The last hour. Asks the nodes that answered the last poll for what is missing, once per sampling interval.
    pub async fn timeline(&mut self) -> Arc<Timeline> {
        let now_ms = self.clock.wall().get();
        let interval = now_ms.saturating_sub(SAMPLE_DELAY_MS) / SAMPLE_MS;
        if interval != self.timeline_interval
            && let ShardsFile::Cluster(config) = &self.file
            && let Some(SeenCluster::Nodes(gathered, _)) = self.last.as_ref().map(|(_, last)| &last.cluster)
        {
            let missing = gathered.reports().map(|report| self.timeline.samples_missing(&report.node, now_ms)).max();
            let samples = missing.map_or(0, |missing| SAMPLES_MAX.min(missing + 1));
            let insights = if samples == 0 {
                Insights::new()
            } else {
                ClusterQuery { samples, ..self.inquiry(EVENTS_MAX) }.gather(config).await.1
            };
            Arc::make_mut(&mut self.timeline).merge(&insights, now_ms);
            self.timeline_interval = interval;
        }
        Arc::clone(&self.timeline)
    }

    fn inquiry(&self, events: usize) -> ClusterQuery<'_> {
        let known = self.last.as_ref().and_then(|(_, last)| match &last.cluster {
            SeenCluster::Nodes(gathered, _) => gathered.catalog.as_ref(),
            SeenCluster::Redis(_) => None,
        });
        ClusterQuery { operator: &self.operator, known, events: Some(events), samples: 0 }
    }

    async fn ask(&mut self) -> ClusterSnapshot {
        match &self.file {
            ShardsFile::Cluster(config) => {
                let (gathered, insights) = self.inquiry(EVENTS_NEWEST).gather(config).await;
                let status = StatusReport::of(&gathered).beside(&gathered, config);
                let facts = ClusterFacts::of(&gathered, &insights, &status, self.clock.wall().get());
                let mut troubles = facts.troubles();
                // If cluster processes watch the same file, they have already reported it.
                if troubles.iter().all(|trouble| trouble.kind != TroubleKind::FileRefused) {
                    troubles.extend(self.refused.as_deref().map(Trouble::of_own_file));
                }
                let overview = Overview::of(facts, troubles, &mut self.onsets);
                ClusterSnapshot { overview, cluster: SeenCluster::Nodes(Box::new(gathered), self.operator.clone()) }
            }
            ShardsFile::Groups(config) => {
                let status = GroupsStatus { refused: self.refused.clone(), ..groups::look(config).await };
                let overview = Overview::of_redis(config, &status, &mut self.onsets, self.clock.wall().get());
                ClusterSnapshot { overview, cluster: SeenCluster::Redis(Box::new(config.clone())) }
            }
        }
    }

    /// Reloads the files if they have changed. If one is invalid, its previous content stays in use.
    fn follow_files(&mut self) {
        let reads = [
            read_small(&self.files.config),
            self.files.secret_path().map_or(FileRead::Missing, |path| read_small(&path)),
        ];
        // A pipe can be read only once.
        if reads == self.reads || matches!(self.reads[0], FileRead::Unreadable(_)) && self.refused.is_none() {
            return;
        }
        self.reads = reads;
        match load_supported(&self.files, &self.operator.name) {
            Ok(loaded) => (self.file, self.refused) = loaded,
            Err(error) => self.refused = Some(error.to_string()),
        }
        match operator_for(&self.files, &self.operator.name, &self.file) {
            Ok(operator) => self.operator = operator,
            Err(error) => self.refused = Some(format!("{error:#}")),
        }
    }
}

/// A client that enforces the access policy of the file in use, which a broken file on disk must not weaken.
fn operator_for(files: &ClusterFiles, name: &str, file: &ShardsFile) -> anyhow::Result<Operator> {
    let operator = files.operator(name)?;
    if !operator.keyring.load().keys.is_empty() {
        operator.keyring.update(|credentials| credentials.access = file.access());
    }
    Ok(operator)
}

/// The file in use, and why the operator's is refused.
fn load_supported(files: &ClusterFiles, command: &str) -> anyhow::Result<(ShardsFile, Option<String>)> {
    let (file, refused) = AcceptedFile::beside(&files.config).load(&files.config)?;
    anyhow::ensure!(
        file.tarantool().is_none(),
        "`pontoon {command}` does not show Tarantool shards: use `pontoon status`"
    );
    Ok((file, refused))
}
