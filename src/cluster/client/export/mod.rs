//! Online export of a cluster's data as one RDB file, for `pontoon export` and `SYNC`.
//!
//! All shards are snapshotted at one consistent cut. Their leaders are then read in turn, and their output is appended to the file
//! unchanged.
//!
//! Invariant: the file contains each slot once, and each cross-shard transaction entirely or not at all.
//!
//! There is deliberately no failover: if a node fails while it is being read, the export fails with an error.

mod cut;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use self::cut::{CutShard, MarkCut};
use super::operator::{Operator, OperatorError, Target};
use crate::keyspace::rdb::RdbFrame;
use crate::net::{Clock, Entropy, Moment};
use crate::protocol::internal::export::{
    ExportAnswer, ExportCounts, ExportDialect, ExportPlan, ExportRequest, LoadedModules,
};
use crate::protocol::prose::os_reason;
use crate::topology::{DatabaseMap, ShardName, Slot};

/// The polling interval while a node's answer is pending.
const ASK_INTERVAL: Duration = Duration::from_millis(1);
/// The delay between attempts at a cut. Cross-shard transactions can run during it.
const TRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often nodes are told to retain their snapshots, which otherwise expire after a minute.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);
/// No shard is skipped before it has had this long to elect a leader.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// Why an attempt at a consistent cut has failed.
#[derive(Debug, thiserror::Error)]
pub enum CutError {
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("shard {0} has no leader")]
    NoLeader(ShardName),
    /// A node did not answer, or refused a step.
    #[error("{0}")]
    Node(OperatorError),
    /// A slot is between two shards.
    #[error("{owners} shards serve slot {slot}")]
    SlotOwners { slot: usize, owners: u32 },
}

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// No consistent cut was reached before the timeout.
    #[error("the cluster cannot be exported now: {0}")]
    NoCut(CutError),
    /// A node failed while it was read.
    #[error("the export was interrupted: {0}")]
    Node(OperatorError),
    #[error("{0}")]
    Output(String),
}

impl ExportError {
    pub fn lacks_leader(&self) -> bool {
        matches!(self, Self::NoCut(CutError::NoLeader(_)))
    }
}

/// What an export without some shards lacks.
#[derive(Debug, serde::Serialize)]
pub struct MissingData {
    pub shards: Vec<ShardName>,
    /// The first and last slot of each range.
    pub slots: Vec<(Slot, Slot)>,
}

impl From<OperatorError> for ExportError {
    fn from(error: OperatorError) -> Self {
        Self::Node(error)
    }
}

impl From<std::io::Error> for ExportError {
    fn from(error: std::io::Error) -> Self {
        Self::Output(os_reason(&error))
    }
}

#[derive(Clone, Debug)]
pub struct Exporter {
    pub operator: Operator,
    /// The known node addresses.
    pub targets: Vec<Target>,
    /// The kind of server that will load the file. `None` asks for the oldest format that loses nothing.
    pub dialect: Option<ExportDialect>,
    pub modules: LoadedModules,
    /// Whether to export only the function libraries.
    pub functions_only: bool,
    /// If set, only these databases are exported.
    pub databases: Option<DatabaseMap>,
    /// Whether to leave out the shards that have no leader.
    pub skips_lost: bool,
    /// The clock for deadlines and the file's timestamp.
    pub clock: Clock,
    /// The source of random mark IDs.
    pub entropy: Entropy,
}

/// A snapshot of a cluster at one cut. Nodes retain it until [`Self::end`], or for a minute after it was last read.
#[derive(Debug)]
pub struct FrozenCluster {
    cut: MarkCut,
    clock: Clock,
    head: Vec<u8>,
    kept_at: Moment,
}

impl Exporter {
    /// Snapshots all shards. Waits up to `wait_max` for elections and slot migrations to finish.
    pub async fn freeze(&self, wait_max: Duration) -> Result<FrozenCluster, ExportError> {
        let dialect = match self.dialect {
            Some(dialect) => dialect,
            None => self.oldest_lossless_dialect(wait_max).await?,
        };
        self.freeze_as(dialect, false, wait_max).await
    }

    /// The header must name the format before any key is read, and a node may spill a snapshot in one format only. So the probes use cuts
    /// of their own. What is added in between is counted as left out.
    async fn oldest_lossless_dialect(&self, wait_max: Duration) -> Result<ExportDialect, ExportError> {
        let plain = self.probe(ExportDialect::Plain, wait_max).await?;
        let needs_later = plain.without_field_expiries > 0
            || plain.libraries_left_out > 0
                && self.probe(ExportDialect::Redis74, wait_max).await?.libraries_left_out < plain.libraries_left_out;
        Ok(if needs_later { ExportDialect::Redis74 } else { ExportDialect::Plain })
    }

    async fn probe(&self, dialect: ExportDialect, wait_max: Duration) -> Result<ExportCounts, ExportError> {
        let mut frozen = self.freeze_as(dialect, true, wait_max).await?;
        let counts = frozen.write(false, async |_| Ok(())).await;
        frozen.end().await;
        counts
    }

    async fn freeze_as(
        &self,
        dialect: ExportDialect,
        is_probe: bool,
        wait_max: Duration,
    ) -> Result<FrozenCluster, ExportError> {
        let deadline = self.clock.now() + wait_max;
        let skips_from = self.clock.now() + ELECTION_MAX.min(wait_max.saturating_sub(2 * TRY_INTERVAL));
        let cut = loop {
            match MarkCut::make(self, dialect, is_probe, self.skips_lost && self.clock.now() >= skips_from).await {
                Ok(cut) => break cut,
                Err(reason) if self.clock.now() + TRY_INTERVAL >= deadline => return Err(ExportError::NoCut(reason)),
                Err(reason) => tracing::debug!("no cut yet: {reason}"),
            }
            sleep(TRY_INTERVAL).await;
        };
        let needs_redis_7 = cut.shards.iter().any(|shard| shard.contents.needs_redis_7);
        let head = RdbFrame::head(dialect, needs_redis_7, self.clock.wall().get() / 1000);
        Ok(FrozenCluster { cut, clock: self.clock.clone(), head, kept_at: self.clock.now() })
    }
}

impl FrozenCluster {
    pub fn missing(&self) -> Option<MissingData> {
        let present = BTreeSet::from_iter(self.cut.shards.iter().flat_map(|shard| &shard.contents.slots));
        let absent = Vec::from_iter(Slot::all().filter(|slot| !present.contains(slot)));
        let slots =
            absent.chunk_by(|a, b| a.index() + 1 == b.index()).map(|run| (run[0], run[run.len() - 1])).collect();
        let shards = Vec::from_iter(self.cut.skipped.iter().map(|(_, name)| name.clone()));
        (!shards.is_empty()).then_some(MissingData { shards, slots })
    }

    /// Names the servers that can load it.
    pub fn loaded_by(&self) -> String {
        let contents = || self.cut.shards.iter().map(|shard| &shard.contents);
        let ExportPlan { dialect, modules, functions_only, .. } = self.cut.plan;
        let servers = match dialect {
            ExportDialect::Plain if contents().any(|it| it.needs_redis_7) => "Redis 7.0 and later, and Valkey",
            ExportDialect::Plain => "Redis 4.0 and later, and Valkey",
            ExportDialect::Redis74 => "Redis 7.4 and later",
            ExportDialect::Valkey9 => "Valkey 9 and later",
        };
        let has_json = modules.json && !functions_only && contents().any(|it| it.module_types.json);
        let has_bloom = modules.bloom && !functions_only && contents().any(|it| it.module_types.bloom);
        match (has_json, has_bloom) {
            (false, false) => servers.to_owned(),
            (true, false) => format!("{servers}, with a JSON module"),
            (_, true) => "Redis 8 and Redis Stack".to_owned(),
        }
    }

    /// Streams the file to `output` in chunks. Set `again` if it will be written once more, so that nodes retain what was already read.
    pub async fn write(
        &mut self,
        again: bool,
        mut output: impl AsyncFnMut(Vec<u8>) -> std::io::Result<()>,
    ) -> Result<ExportCounts, ExportError> {
        let (mut frame, mut counts) = (RdbFrame::default(), ExportCounts::default());
        frame.note(&self.head);
        output(self.head.clone()).await?;
        for at in 0..self.cut.shards.len() {
            let CutShard { shard, leader, .. } = self.cut.shards[at].clone();
            let mut connection = self.cut.operator.connect(&leader).await?;
            let plan: ExportPlan = self.cut.plan;
            self.cut.ask(&mut connection, ExportRequest::Begin(shard, plan)).await?;
            loop {
                match self.cut.ask(&mut connection, ExportRequest::Next(shard)).await? {
                    (ExportAnswer::Piece, piece) => {
                        frame.note(&piece);
                        output(piece).await?;
                    }
                    (ExportAnswer::End(its), _) => break counts += its,
                    _ => sleep(ASK_INTERVAL).await,
                }
                if self.clock.now().since(self.kept_at) >= KEEP_INTERVAL {
                    self.kept_at = self.clock.now();
                    self.cut.keep_from(if again { 0 } else { at }).await;
                }
            }
        }
        output(frame.tail()).await?;
        Ok(counts)
    }

    /// Tells the nodes to release their snapshots. A node that misses this releases them on a timeout.
    pub async fn end(self) {
        self.cut.keep_from(self.cut.shards.len()).await;
    }
}
