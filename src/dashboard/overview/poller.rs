//! Who asks the cluster for the page and for `top`: only when somebody looks, and once for all who do.
//!
//! It follows the operator's file and secret, so it may run for months. What it knew of the cluster stays while no node answers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::events::{self, ClusterEvent};
use super::onsets::Onsets;
use super::troubles::Trouble;
use super::{ClusterFacts, Overview};
use crate::cluster_view::accepted::AcceptedFile;
use crate::cluster_view::config_file::{Sight, look};
use crate::cluster_view::operator::Operator;
use crate::net::{Clock, Moment};
use crate::protocol::reports::vitals::{EVENTS_MAX, TroubleKind};
use crate::status::gather::{Gathered, Inquiry};
use crate::status::redis::{self, RedisStatus};
use crate::status::report::StatusReport;
use crate::status::secret::SecretFlag;
use crate::topology::{RedisConfig, ShardsFile};

/// What was seen is shown for so long: a little less than those wait who look each second.
const FRESH: Duration = Duration::from_millis(900);
/// Above so many shards that costs the nodes something, and they are asked half as often.
const SHARDS_FEW: usize = 100;
/// Each node tells so many events at a look.
const EVENTS_NEWEST: usize = 20;

/// See the module.
pub struct ClusterPoller {
    config: PathBuf,
    secret: SecretFlag,
    clock: Clock,
    /// What the two files held when they were last read.
    sights: [Sight; 2],
    file: ShardsFile,
    /// Why the file on disk is another one than `file`.
    refused: Option<String>,
    operator: Operator,
    onsets: Onsets,
    last: Option<(Moment, Arc<ClusterSnapshot>)>,
}

/// One look.
pub struct ClusterSnapshot {
    /// What is shown of it.
    pub overview: Overview,
    /// What an edit is compared with.
    pub ground: SeenCluster,
}

/// The cluster as it was seen.
pub enum SeenCluster {
    /// One of nodes, and who may ask them more.
    Nodes(Box<Gathered>, Operator),
    /// Groups of Redis servers.
    Redis(Box<RedisConfig>),
}

impl ClusterPoller {
    /// Reads the files; asks nobody yet.
    ///
    /// # Errors
    /// The file or the secret cannot be used.
    pub fn new(name: &str, config: PathBuf, secret: SecretFlag) -> anyhow::Result<Self> {
        let sights = [look(&config), look(&secret.path(&config)?)];
        let (file, refused) = AcceptedFile::beside(&config).load(&config)?;
        let (operator, clock) = (secret.operator(name, &config)?, Clock::system());
        Ok(Self { config, secret, clock, sights, file, refused, operator, onsets: Onsets::default(), last: None })
    }

    /// The cluster now, or a moment ago.
    pub async fn look(&mut self) -> Arc<ClusterSnapshot> {
        let began = self.clock.now();
        if let Some((at, last)) = &self.last {
            let is_large = matches!(last.ground, SeenCluster::Nodes(..)) && last.overview.shards.len() > SHARDS_FEW;
            if began.since(*at) < if is_large { 2 * FRESH } else { FRESH } {
                return Arc::clone(last);
            }
        }
        self.follow_files();
        let snapshot = Arc::new(self.ask().await);
        // A node that hangs makes a look last longer than it is fresh. Those who have waited for it take it all the same.
        self.last = Some((began.max(self.clock.now() - FRESH / 2), Arc::clone(&snapshot)));
        snapshot
    }

    /// All events that the nodes have kept, the newest first.
    pub async fn history(&self) -> Vec<ClusterEvent> {
        let ShardsFile::Cluster(config) = &self.file else { return Vec::new() };
        events::merged(&self.inquiry(EVENTS_MAX).gather(config).await.1)
    }

    fn inquiry(&self, events: usize) -> Inquiry<'_> {
        let known = self.last.as_ref().and_then(|(_, last)| match &last.ground {
            SeenCluster::Nodes(gathered, _) => gathered.catalog.as_ref(),
            SeenCluster::Redis(_) => None,
        });
        Inquiry { operator: &self.operator, known, events: Some(events) }
    }

    async fn ask(&mut self) -> ClusterSnapshot {
        match &self.file {
            ShardsFile::Cluster(config) => {
                let (gathered, insights) = self.inquiry(EVENTS_NEWEST).gather(config).await;
                let status = StatusReport::of(&gathered).beside(&gathered, config);
                let facts = ClusterFacts::of(&gathered, &insights, &status, self.clock.wall().get());
                let mut troubles = facts.troubles();
                // Where processes watch the same file, they have said it.
                if troubles.iter().all(|trouble| trouble.kind != TroubleKind::FileRefused) {
                    troubles.extend(self.refused.as_deref().map(Trouble::of_own_file));
                }
                let overview = Overview::of(facts, troubles, &mut self.onsets);
                ClusterSnapshot { overview, ground: SeenCluster::Nodes(Box::new(gathered), self.operator.clone()) }
            }
            ShardsFile::Redis(config) => {
                let status = RedisStatus { refused: self.refused.clone(), ..redis::look(config).await };
                let overview = Overview::of_redis(config, &status, &mut self.onsets, self.clock.wall().get());
                ClusterSnapshot { overview, ground: SeenCluster::Redis(Box::new(config.clone())) }
            }
        }
    }

    /// Takes the files anew if they have changed. One that cannot be used leaves what was read of it before.
    fn follow_files(&mut self) {
        let sights = [look(&self.config), self.secret.path(&self.config).map_or(Sight::Missing, |path| look(&path))];
        // A pipe can be read only once.
        if sights == self.sights || matches!(self.sights[0], Sight::Unreadable(_)) && self.refused.is_none() {
            return;
        }
        self.sights = sights;
        match AcceptedFile::beside(&self.config).load(&self.config) {
            Ok(loaded) => (self.file, self.refused) = loaded,
            Err(error) => self.refused = Some(error.to_string()),
        }
        match self.secret.operator(&self.operator.name, &self.config) {
            Ok(operator) => {
                // A file that is broken does not lower what is demanded of the nodes.
                if !operator.keyring.load().keys.is_empty() {
                    operator.keyring.update(|credentials| credentials.access = self.file.access());
                }
                self.operator = operator;
            }
            Err(error) => self.refused = Some(format!("{error:#}")),
        }
    }
}
