//! What a recovery in place needs from the shards that keep serving.
//!
//! A replica's read age proves that its summary is current. A `Mark` would prove that too, but makes nodes retain
//! snapshots. Decisions are sent in chunks, because a write set can exceed one message.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use super::{Decision, Recovery, check_moves, stopped};
use crate::cluster::client::feasibility::is_lost;
use crate::cluster::client::operator::Target;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, SENT_BYTES_MAX, ShardSummary};
use crate::protocol::internal::control::NodeReport;
use crate::protocol::internal::frame::Role;
use crate::protocol::wire::Wire;
use crate::tools::backup::BackupError;
use crate::tools::backup::link::{BackupLink, RETRY, UNEXPECTED};
use crate::topology::{Catalog, ShardId};

/// How many shards are asked at a time.
const ASKED_MAX: usize = 16;

pub type Summaries = BTreeMap<ShardId, ShardSummary>;

/// The shards to replace. Fails if a shard without a leader may still have a majority somewhere (L4), unless an entry has stopped it.
pub fn lost_shards(catalog: &Catalog, reports: &[NodeReport]) -> Result<Vec<ShardId>, BackupError> {
    let replicas = || reports.iter().flat_map(|report| &report.replicas);
    let mut lost = Vec::new();
    for shard in catalog.shards.iter().filter(|it| !replicas().any(|r| r.shard == it.id && r.role == Role::Leader)) {
        if shard.id == ShardId::CATALOG {
            let reason = "the catalog has no leader: start its nodes. If their disks are gone, `pontoon recover DIR` \
                copies the data for a new cluster";
            return Err(BackupError::Refused(reason.to_owned()));
        } else if !is_lost(shard, reports) && stopped::is_stopped(shard.id, reports) {
            stopped::check(shard, reports)?;
        } else if !is_lost(shard, reports) && !planted::is(Bug::LeaderlessCalledLost) {
            return Err(BackupError::Refused(format!(
                "shard {} has no leader, but may not be lost: start all its nodes, and give --disk-lost to those whose \
                 disks are gone (a node that was removed from shards.toml must be put back first)",
                shard.name
            )));
        }
        lost.push(shard.id);
    }
    Ok(lost)
}

impl Recovery {
    /// Asks all healthy shards for a current summary, and checks their moves.
    pub async fn summaries(&self) -> Result<Summaries, BackupError> {
        let (catalog, began) = (&self.cluster.catalog(), self.cluster.clock.now());
        let healthy = catalog.data_shards().iter().map(|shard| shard.id).filter(|shard| !self.lost.contains(shard));
        let summarize = async |shard| {
            let summary = self.with_leader(shard, async |link| self.summary(link, shard, began).await).await?;
            check_moves(catalog, &self.lost, shard, &summary).map(|()| (shard, summary))
        };
        stream::iter(healthy).map(summarize).buffer_unordered(ASKED_MAX).try_collect().await
    }

    /// Checks that the healthy shards have decided nothing more about the lost ones, and has them apply the survivors' decisions.
    pub async fn settle(&self, before: &Summaries, decisions: &[Decision]) -> Result<(), BackupError> {
        if !self.summaries().await?.values().map(|it| &it.decisions).eq(before.values().map(|it| &it.decisions)) {
            let reason = "a transaction with a lost shard has committed meanwhile: run the command again";
            return Err(BackupError::Unavailable(reason.to_owned()));
        }
        for shard in before.keys().copied().filter(|shard| decisions.iter().any(|it| it.participant == *shard)) {
            let began = self.cluster.clock.now();
            let deliver = async |link: &mut BackupLink| {
                let locks = self.summary(link, shard, began).await?.locks;
                let is_open =
                    |it: &&Decision| it.participant == shard && locks.iter().any(|lock| lock.number == it.lock);
                let mut outcome = Ok(());
                for decision in decisions.iter().filter(is_open) {
                    send_decision(link, decision).await?;
                    outcome = Err("it has not applied a committed transaction".to_owned());
                }
                outcome
            };
            self.with_leader(shard, deliver).await?;
        }
        Ok(())
    }

    /// Reads a summary that reflects everything acknowledged before `since`.
    async fn summary(&self, link: &mut BackupLink, shard: ShardId, since: Moment) -> Result<ShardSummary, String> {
        let lost = Vec::from_iter(self.lost.iter().flat_map(|shard| shard.encoded()));
        let age_max = self.cluster.clock.now().since(since);
        let answer = link.ask(BackupRequest::Summary { shard, lost: &lost }).await?;
        if !matches!(answer, BackupAnswer::Summarized { age: Some(age) } if age <= age_max) {
            return Err("no majority has confirmed its leader".to_owned());
        }
        let mut json = Vec::new();
        loop {
            match link.ask(BackupRequest::Next).await? {
                BackupAnswer::Piece { bytes: [] } => return serde_json::from_slice(&json).map_err(|it| it.to_string()),
                BackupAnswer::Piece { bytes } => json.extend_from_slice(bytes),
                _ => return Err(UNEXPECTED.to_owned()),
            }
        }
    }

    /// Repeats `work` on the replicas of a shard, the leader first, until it succeeds.
    async fn with_leader<T>(
        &self,
        shard: ShardId,
        work: impl AsyncFn(&mut BackupLink) -> Result<T, String>,
    ) -> Result<T, BackupError> {
        let (clock, mut trouble) = (&self.cluster.clock, String::new());
        let deadline = clock.now() + self.patience.max(Duration::from_secs(1));
        let attempt = async |target: &Target| work(&mut BackupLink::open(&self.cluster.operator, target).await?).await;
        while clock.now() < deadline {
            let targets = self.cluster.replicas(shard).await.map_err(|reason| trouble = reason).unwrap_or_default();
            for target in targets.iter().rev() {
                match attempt(target).await {
                    Ok(result) => return Ok(result),
                    Err(reason) => trouble = reason,
                }
            }
            sleep(RETRY).await;
        }
        Err(BackupError::Unavailable(format!("{}: {trouble}", self.cluster.name(shard))))
    }
}

async fn send_decision(link: &mut BackupLink, decision: &Decision) -> Result<(), String> {
    let Decision { participant: shard, coordinator, lock, ref work } = *decision;
    for work in work.chunks(SENT_BYTES_MAX).chain([&[][..]]) {
        link.ask(BackupRequest::Finish { shard, coordinator, lock, is_last: work.is_empty(), work }).await?;
    }
    Ok(())
}
