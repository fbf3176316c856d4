//! The backup's access to a shard's replicas: the order in which to try them, and a request-response connection.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::cluster::client::census::{Confirmation, UNCONFIRMED};
use crate::cluster::client::feasibility::reports_in;
use crate::cluster::client::operator::{Operator, OperatorConnection, STORE_TIMEOUT, Target};
use crate::cluster::reload::config_file;
use crate::cluster::reload::proposal::outdated;
use crate::net::{Clock, Moment};
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{BackupAnswer, BackupRequest, EntryId, LogPositions};
use crate::protocol::internal::control::{ControlReply, ControlRequest, NodeReport};
use crate::protocol::internal::frame::{Kind, Role};
use crate::protocol::reports::backups::BackupReport;
use crate::protocol::wire::Wire;
use crate::topology::catalog::backups::BackupChange;
use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, CatalogOutcome, NodeName, ShardId, ShardsConfig};

/// The timeout for a node's status report.
pub const PATIENCE: Duration = Duration::from_secs(1);
/// The delay before retrying a shard's replicas.
pub const RETRY: Duration = Duration::from_millis(200);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
pub const UNEXPECTED: &str = "a response to a different request";

/// The view of the cluster that a backup's tasks share.
#[derive(Clone)]
pub struct ReadCluster {
    pub operator: Operator,
    pub file: Arc<ShardsConfig>,
    /// Where a backup would read that file at its next start.
    pub path: Option<Arc<Path>>,
    /// The newest known catalog.
    pub catalog: watch::Sender<Arc<Catalog>>,
    pub clock: Clock,
    pub confirmation: Confirmation,
}

impl ReadCluster {
    pub fn new(operator: Operator, file: ShardsConfig, catalog: Catalog) -> Self {
        let operator = Operator { cluster: Some(catalog.cluster), ..operator };
        Self {
            operator,
            file: Arc::new(file),
            path: None,
            catalog: watch::Sender::new(Arc::new(catalog)),
            clock: Clock::system(),
            confirmation: Confirmation::default(),
        }
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.borrow())
    }

    /// Adopts the newest catalog that these nodes have, with its access policy.
    pub async fn refresh(&self, nodes: &[Target]) {
        if let Some(catalog) = self.newest_catalog(nodes).await.filter(|it| it.revision > self.catalog().revision) {
            self.adopt(catalog);
        }
    }

    /// Adopts the newest catalog that any node has, even if its revision is lower, because the cluster may have been reverted.
    pub async fn reload(&self) {
        let nodes = Target::of_both(&self.catalog(), &self.file);
        if let Some(catalog) = self.newest_catalog(&nodes).await.filter(|_| !planted::is(Bug::BackupKeepsCatalog)) {
            self.adopt(catalog);
        }
    }

    /// Reloads the catalog if its group has a leader, and yet no node has the known revision. The logs alone do not show a revert to
    /// before all current shards or nodes existed.
    pub async fn look_for_revert(&self) {
        let known = self.catalog();
        let nodes = Target::of_both(&known, &self.file);
        let reports = reports_in(self.operator.ask_all_within(&nodes, &ControlRequest::BriefStatus, PATIENCE).await);
        if reports.iter().any(leads_catalog) && reports.iter().all(|report| report.revision < known.revision) {
            self.reload().await;
        }
    }

    /// The last reports that backups have sent to the nodes. Returns `None` without the catalog's leader, because the nodes that answer
    /// may then be cut off.
    pub async fn backup_reports(&self) -> Option<Vec<BackupReport>> {
        let reports =
            reports_in(self.operator.ask_all_within(&self.nodes(), &ControlRequest::BriefStatus, PATIENCE).await);
        let has_leader = reports.iter().any(leads_catalog);
        has_leader.then(|| reports.into_iter().flat_map(|report| report.backups).collect())
    }

    pub async fn change_backups(&self, change: BackupChange) -> Result<(), String> {
        let catalog = self.catalog();
        if timeout(CHANGE_TIMEOUT, self.confirmation.check(&self.operator, &self.file, &catalog)).await != Ok(true) {
            return Err(UNCONFIRMED.to_owned());
        }
        let request = ControlRequest::ChangeBackups { change };
        let reply = timeout(CHANGE_TIMEOUT, self.operator.ask_leader(&self.nodes(), &request)).await;
        match reply.map_err(|_| "the catalog does not answer")?.map_err(|error| error.to_string())? {
            ControlReply::Decided(CatalogOutcome::Refused { reason, .. }) | ControlReply::Error(reason) => Err(reason),
            _ => Ok(()),
        }
    }

    async fn newest_catalog(&self, nodes: &[Target]) -> Option<Box<Catalog>> {
        let answers = self.operator.ask_all_within(nodes, &ControlRequest::Catalog, PATIENCE).await;
        let catalog_in = |answer| if let Ok(ControlReply::Catalog(catalog)) = answer { catalog } else { None };
        answers.into_iter().filter_map(catalog_in).max_by_key(|catalog| catalog.revision)
    }

    fn adopt(&self, catalog: Box<Catalog>) {
        self.operator.keyring.follow(&catalog);
        self.catalog.send_replace(catalog.into());
    }

    pub fn nodes(&self) -> Vec<Target> {
        Target::of_catalog(&self.catalog(), &self.file)
    }

    /// Why the process could not start again with its file, if it could not.
    pub fn file_trouble(&self) -> Option<String> {
        let catalog = self.catalog();
        let at_start = outdated(&catalog, &self.file)?;
        config_file::load(self.path.as_ref()?).map_or(Some(at_start), |file| outdated(&catalog, &file))
    }

    /// Whether the shard existed and has been removed.
    pub fn has_removed(&self, shard: ShardId) -> bool {
        let catalog = self.catalog();
        shard < catalog.next_shard && catalog.shard(shard).is_none()
    }

    /// A shard's name, for messages.
    pub fn name(&self, shard: ShardId) -> String {
        self.catalog().shard(shard).map_or_else(|| format!("shard {shard}"), |it| format!("shard `{}`", it.name))
    }

    /// The local clock's distance from the median of the nodes' clocks, if any node responds.
    pub async fn clock_distance(&self) -> Option<Duration> {
        let answers = self.operator.ask_all_within(&self.nodes(), &ControlRequest::BriefStatus, PATIENCE).await;
        let mut dates: Vec<u64> = reports_in(answers).iter().filter_map(|report| report.clock.date_ms).collect();
        dates.sort_unstable();
        dates.get(dates.len() / 2).map(|median| Duration::from_millis(median.abs_diff(self.clock.wall().get())))
    }

    /// The commit index of each shard whose leader responds.
    pub async fn committed(&self) -> LogPositions {
        let answers = self.operator.ask_all_within(&self.nodes(), &ControlRequest::BriefStatus, PATIENCE).await;
        let reports = reports_in(answers);
        let mut positions = LogPositions::new();
        for leader in reports.iter().flat_map(|report| &report.replicas).filter(|it| it.role == Role::Leader) {
            let position = positions.entry(leader.shard).or_default();
            *position = leader.committed.max(*position);
        }
        positions
    }

    /// Whether a replica has all that its shard had committed after `known_since`, and yet lacks the entry `last`, which was committed
    /// before that. A replica that merely lags, or a deposed leader, cannot prove such freshness.
    pub async fn ends_before(
        &self,
        target: &Target,
        (backup, shard): (u64, ShardId),
        last: EntryId,
        known_since: Moment,
    ) -> bool {
        let asked = self.clock.now();
        let probe = async {
            let mut link = BackupLink::open(&self.operator, target).await.ok()?;
            match link.ask(BackupRequest::Log { backup, shard, after: None, skip: 0 }).await {
                // The two machines' clocks may run at different rates.
                Ok(BackupAnswer::Entries { last: end, age: Some(age), .. }) if age < asked.since(known_since) / 2 => {
                    Some(end)
                }
                _ => None,
            }
        };
        let end = timeout(PATIENCE, probe).await.ok().flatten();
        end.is_some_and(|end| end.index < last.index) && !planted::is(Bug::BackupAwaitsLostEntries)
    }

    /// The responding nodes with a readable replica of the shard. Followers come first, to keep load off the leader.
    /// Fails if there is none.
    pub async fn replicas(&self, shard: ShardId) -> Result<Vec<Target>, String> {
        let catalog = self.catalog();
        let records = catalog.shard(shard).into_iter().flat_map(|record| record.all_replicas());
        let targets: Vec<_> = records.filter_map(|it| Target::of_node(&catalog, &self.file, &it.node)).collect();
        let answers = self.operator.ask_all_within(&targets, &ControlRequest::BriefStatus, PATIENCE).await;
        let (mut found, mut trouble) = (Vec::new(), "no node has a replica that can be read".to_owned());
        for (target, answer) in targets.into_iter().zip(answers) {
            match answer {
                Ok(ControlReply::Status(report)) => {
                    let replica = report.replicas.iter().find(|replica| replica.shard == shard && replica.readable);
                    found.extend(replica.map(|it| ((it.leader.is_none(), it.role != Role::Follower), target)));
                }
                Ok(_) => {}
                Err(error) => trouble = error.to_string(),
            }
        }
        found.compact_sort_by_key(|(rank, _)| *rank);
        if found.is_empty() { Err(trouble) } else { Ok(found.into_iter().map(|(_, target)| target).collect()) }
    }
}

fn leads_catalog(report: &NodeReport) -> bool {
    report.replicas.iter().any(|replica| replica.shard == ShardId::CATALOG && replica.role == Role::Leader)
}

/// A connection to one node.
pub struct BackupLink {
    node: NodeName,
    connection: OperatorConnection,
    answer: Vec<u8>,
}

impl BackupLink {
    pub async fn open(operator: &Operator, target: &Target) -> Result<Self, String> {
        let connection = operator.connect(target).await.map_err(|error| error.to_string())?;
        Ok(Self { node: target.node.clone(), connection, answer: Vec::new() })
    }

    /// Allows for the node's store in each response.
    pub const fn wait_for_store(&mut self) {
        self.connection.set_timeout(STORE_TIMEOUT);
    }

    /// Sends a request and returns the response. A refusal becomes an error.
    pub async fn ask(&mut self, question: BackupRequest<'_>) -> Result<BackupAnswer<'_>, String> {
        let answer = self.connection.exchange(Kind::Backup, &question.encoded()).await;
        self.answer = answer.map_err(|error| error.to_string())?;
        match BackupAnswer::decoded(&self.answer) {
            Some(BackupAnswer::Refused { reason }) => {
                Err(format!("node `{}`: {}", self.node, String::from_utf8_lossy(reason)))
            }
            Some(answer) => Ok(answer),
            None => Err(format!("node `{}`: its response cannot be parsed", self.node)),
        }
    }
}
