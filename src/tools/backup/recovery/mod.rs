//! Recovery from the loss of a quorum (docs/internals/recovery.md). A lost Raft group is never revived: what survives is copied into a
//! backup (`rescue`), or into new shards of the same cluster (`in_place`).
//!
//! `survivors` reads the replicas that are left, and `salvage` chooses among the copies. `stopped` has what is special about a shard
//! that a poison entry has stopped, although it has its disks.

mod in_place;
mod rescue;
mod salvage;
mod stopped;
mod survivors;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::in_place::{Summaries, lost_shards};
pub use self::rescue::Rescue;
pub use self::salvage::{Decision, Salvage, Salvaged, ShardSalvage, check_moves};
pub use self::stopped::is_stopped;
pub use self::survivors::Survivors;
use super::link::ReadCluster;
use super::recorder::record_except;
use super::replay::Replay;
use super::{Archive, BackupError, BackupOptions, BackupStore, Manifest, Skips, StopSignals};
use crate::cluster::client::operator::Operator;
use crate::storage::Disk;
use crate::tools::workspace::Workspace;
use crate::topology::{Catalog, ShardId, ShardsConfig};

/// A recovery's access to the cluster.
pub struct Recovery {
    cluster: ReadCluster,
    /// The shards without a leader.
    lost: Vec<ShardId>,
    /// How long a healthy shard may be unreachable.
    patience: Duration,
}

impl Recovery {
    pub fn new(
        operator: Operator,
        (file, catalog): (ShardsConfig, Catalog),
        lost: Vec<ShardId>,
        patience: Duration,
    ) -> Self {
        Self { cluster: ReadCluster::new(operator, file, catalog), lost, patience }
    }

    /// Copies the shards that have leaders, at one consistent cut.
    pub async fn copy_healthy(&self, workspace: &mut Workspace, skips: &mut Skips) -> Result<Salvage, BackupError> {
        if self.lost.len() == self.cluster.catalog().data_shards().len() {
            return Ok(Salvage::default());
        }
        let (scratch, day) = (scratch(workspace, "healthy")?, Duration::from_hours(24));
        let options = BackupOptions {
            follows: false,
            forces: false,
            every: Duration::from_secs(10),
            full_every: day,
            check_every: day,
            keep: None,
            bytes_per_second: u64::MAX,
            patience: self.patience,
        };
        let (lost, cluster) = (self.lost.clone(), self.cluster.clone());
        record_except(lost, (scratch.clone(), None), cluster, options, StopSignals::default()).await?;
        let manifest = Manifest::read(&scratch)?;
        let span = manifest.spans.last().expect("a complete recording has a span");
        let (shards, decisions) = Replay::new(&scratch, workspace, skips).into_shards(&manifest, span)?;
        for name in manifest.objects() {
            scratch.store().remove(&name)?;
        }
        Ok(Salvage::of_healthy(shards, decisions, span.until_ms))
    }

    /// Copies the best survivor of each lost shard. `report` is told what is being read.
    pub async fn copy_survivors(
        &self,
        salvage: &mut Salvage,
        workspace: &mut Workspace,
        skips: &mut Skips,
        report: impl Fn(&str),
    ) -> Result<BTreeMap<ShardId, Survivors>, BackupError> {
        let (scratch, mut all) = (scratch(workspace, "survivors")?, BTreeMap::new());
        for shard in self.lost.iter().copied() {
            let survivors = Survivors::find(&self.cluster, shard).await;
            if let Some(node) = survivors.best() {
                report(&format!("reading {} from {node}", self.cluster.name(shard)));
            }
            survivors.check_skips(skips)?;
            survivors.copy(&self.cluster, &scratch, salvage, workspace, skips).await?;
            all.insert(shard, survivors);
        }
        Ok(all)
    }
}

/// An archive that is removed together with the workspace. If the process is killed first, nobody has its key.
fn scratch(workspace: &Workspace, name: &str) -> Result<Archive, BackupError> {
    let store = BackupStore::directory(Disk::system(), &workspace.directory().open()?.join(name));
    let archive = Archive::new(store, Some(super::BackupKey::random()));
    archive.store().claim()?;
    Ok(archive)
}
