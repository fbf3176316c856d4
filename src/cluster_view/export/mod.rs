//! A cluster's data as one RDB file, for `pontoon export` and `SYNC`. The cluster serves meanwhile.
//!
//! All shards are frozen at one cut. Then their leaders are read one after the other, and what they send goes into the file as it is.
//!
//! Invariant: a file has each slot once, and every transaction over shards whole or not at all.
//!
//! Deliberately absent: going on elsewhere when a node fails while it is read. The export fails then, and says so.

mod cut;

use std::time::Duration;

use tokio::time::sleep;

use self::cut::{CutShard, MarkCut};
use super::operator::{Operator, OperatorError, Target};
use crate::keyspace::rdb::RdbFrame;
use crate::net::{Clock, Entropy, Moment};
use crate::protocol::internal::export::{ExportAnswer, ExportCounts, ExportDialect, ExportPlan, ExportRequest};

/// Between two questions for the same piece.
const ASK_INTERVAL: Duration = Duration::from_millis(1);
/// Between two tries to make a cut. Transactions over shards go on meanwhile.
const TRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often nodes are told to keep their states. They wait for a minute.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Why there is no file.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The shards could not be frozen together in time.
    #[error("the cluster cannot be exported now: {0}")]
    NoCut(String),
    /// A node failed while it was read.
    #[error("the export broke off: {0}")]
    Node(OperatorError),
    /// The bytes were not taken.
    #[error("{0}")]
    Output(String),
}

impl From<OperatorError> for ExportError {
    fn from(error: OperatorError) -> Self {
        Self::Node(error)
    }
}

impl From<std::io::Error> for ExportError {
    fn from(error: std::io::Error) -> Self {
        Self::Output(super::os_reason(&error))
    }
}

/// Who exports, and what.
#[derive(Clone, Debug)]
pub struct Exporter {
    /// Asks the nodes.
    pub operator: Operator,
    /// Where they are, as far as is known.
    pub targets: Vec<Target>,
    /// Who is to load the file.
    pub dialect: ExportDialect,
    /// Whether it has nothing but libraries of functions.
    pub functions_only: bool,
    /// Tells the time.
    pub clock: Clock,
    /// Draws the ids of marks.
    pub entropy: Entropy,
}

/// A cluster as it was at one cut. Nodes keep it until [`Self::end`], or for a minute after it was last read.
#[derive(Debug)]
pub struct FrozenCluster {
    cut: MarkCut,
    clock: Clock,
    head: Vec<u8>,
    kept_at: Moment,
}

impl Exporter {
    /// Freezes all shards. Elections and moves are waited for, so long at most.
    ///
    /// # Errors
    /// [`ExportError::NoCut`].
    pub async fn freeze(&self, patience: Duration) -> Result<FrozenCluster, ExportError> {
        let deadline = self.clock.now() + patience;
        let cut = loop {
            match MarkCut::make(self).await {
                Ok(cut) => break cut,
                Err(reason) if self.clock.now() + TRY_INTERVAL >= deadline => return Err(ExportError::NoCut(reason)),
                Err(reason) => tracing::debug!("no cut yet: {reason}"),
            }
            sleep(TRY_INTERVAL).await;
        };
        let needs_redis_7 = cut.shards.iter().any(|shard| shard.contents.needs_redis_7);
        let head = RdbFrame::head(self.dialect, needs_redis_7, self.clock.wall().get() / 1000);
        Ok(FrozenCluster { cut, clock: self.clock.clone(), head, kept_at: self.clock.now() })
    }
}

impl FrozenCluster {
    /// Whether servers before Redis 7.0 cannot load it.
    pub fn needs_redis_7(&self) -> bool {
        self.cut.shards.iter().any(|shard| shard.contents.needs_redis_7)
    }

    /// Hands the file to `output`, piece by piece. `again`: it will be asked for once more, so nodes keep what was read.
    ///
    /// # Errors
    /// [`ExportError::Node`] or [`ExportError::Output`].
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

    /// Lets the nodes go on without what they kept. One that does not hear it lets go by itself.
    pub async fn end(self) {
        self.cut.keep_from(self.cut.shards.len()).await;
    }
}
