//! Queries all nodes of a cluster concurrently for their status reports, for the operator commands.
//!
//! Proxies are never queried. Each reports itself, and any problem with its file, to every node.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::plan::SlotUsages;
use crate::cluster::client::census::{Census, Confirmation, UNCONFIRMED};
use crate::cluster::client::operator::{Operator, OperatorConnection, OperatorError, Target, awaiting_election};
use crate::cluster::reload::proposal::{REPLACED_NODES, checksum};
use crate::cluster::scheduler::suspects::Suspects;
use crate::cluster::security::TlsSurvey;
use crate::net::{Clock, concurrently};
use crate::protocol::internal::control::{ControlReply, ControlRequest, NodeReport, ReplicaReport};
use crate::protocol::internal::frame::Role;
use crate::protocol::reports::measures::MeasuresReport;
use crate::protocol::reports::vitals::VitalsReport;
use crate::topology::compact::CompactSort;
use crate::topology::{
    Catalog, CatalogOutcome, ClusterId, Level, NodeName, Release, Revision, ShardId, ShardRecord, ShardsConfig,
};

/// A node that takes longer to accept a connection, or to report its status, counts as down.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The report of one node, or why there is none.
#[derive(Clone, Debug)]
pub struct NodeAnswer {
    pub target: Target,
    pub report: Result<NodeReport, String>,
}

/// How a file that `pontoon dev` has written begins.
pub const DEV_FILE_MARK: &str = "# Written by `pontoon dev`";
/// The cure if the nodes have no cluster.
pub const CREATE_CLUSTER: &str = "`pontoon init` creates an empty one, and `pontoon restore` creates it from a backup";
/// Precedes the `pontoon apply` command for an edit that no process has read.
pub const UNWATCHED: &str = "no node or proxy has read this edit. If none watches this copy, submit it with";
/// The cure if no node of a dev cluster answers.
pub const START_DEV: &str = "start `pontoon dev` again, in the same directory and with the same --data";

/// The problem of a node at whose address nothing listens.
const REFUSED: &str = "connection refused";

/// The reports of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Gathered {
    /// The newest catalog that any of them has.
    pub catalog: Option<Catalog>,
    /// One answer for each node in that catalog or, without a catalog, in the file.
    pub answers: Vec<NodeAnswer>,
    pub doubt: Option<ClusterDoubt>,
    /// Whether `pontoon dev` has written the file, and its nodes are still on this machine.
    pub is_of_dev: bool,
}

/// Why the file's nodes have not settled [which cluster it means](crate::cluster::client::census).
#[derive(Clone, Debug)]
pub enum ClusterDoubt {
    /// No cluster was chosen, as this text explains.
    Tie(String),
    /// No more than half of the nodes of this file have named the chosen cluster.
    Minority(Box<ShardsConfig>),
}

impl Gathered {
    pub fn is_silent(&self) -> bool {
        self.answers.iter().all(|answer| answer.report.is_err())
    }

    pub fn is_stopped_dev(&self) -> bool {
        let is_closed = |answer: &NodeAnswer| answer.report.as_ref().is_err_and(|error| error.ends_with(REFUSED));
        self.is_of_dev && self.answers.iter().all(is_closed)
    }

    pub fn targets(&self) -> Vec<Target> {
        self.answers.iter().map(|answer| answer.target.clone()).collect()
    }

    /// The addresses of one node.
    pub fn target(&self, node: &NodeName) -> Option<&Target> {
        self.answers.iter().map(|answer| &answer.target).find(|target| target.node == *node)
    }

    /// The node of a shard's reported leader.
    pub fn leader_target(&self, shard: ShardId) -> Option<&Target> {
        self.target(self.leader(shard)?.0)
    }

    pub fn reports(&self) -> impl Iterator<Item = &NodeReport> {
        self.answers.iter().flat_map(|answer| &answer.report)
    }

    pub fn suspects(&self) -> Suspects {
        Suspects::of(self.reports().map(|report| (&report.node, &report.leaders)))
    }

    /// The report of one node, if it answered.
    pub fn report(&self, node: &NodeName) -> Option<&NodeReport> {
        self.answers.iter().find(|answer| answer.target.node == *node)?.report.as_ref().ok()
    }

    pub fn check_no_tie(&self) -> anyhow::Result<()> {
        match &self.doubt {
            Some(ClusterDoubt::Tie(text)) => bail!("{text}"),
            _ => Ok(()),
        }
    }

    /// Fails if the cluster runs a release from which there is no rolling upgrade to this one.
    pub fn check_releases(&self) -> anyhow::Result<()> {
        let old_level = self.catalog.as_ref().map(|catalog| catalog.level).filter(|level| *level < Level::OLDEST);
        for NodeAnswer { target, report } in &self.answers {
            let refusal = match report {
                Ok(report) => old_level.and_then(|level| report.release.check(level).err()),
                Err(reason) => (self.catalog.is_none() && Release::is_too_old(reason)).then(|| reason.clone()),
            };
            if let Some(reason) = refusal {
                bail!("node `{}` at {}: {reason}", target.node, target.addr);
            }
        }
        Ok(())
    }

    /// Fails unless the catalog is confirmed to be that of the file's cluster. Call this before changing it.
    pub async fn confirm(&self, operator: &Operator) -> Result<(), OperatorError> {
        if let (Some(ClusterDoubt::Minority(file)), Some(catalog)) = (&self.doubt, &self.catalog)
            && !Confirmation::default().check(operator, file, catalog).await
        {
            return Err(OperatorError::NoLeader(UNCONFIRMED.to_owned()));
        }
        Ok(())
    }

    /// Has the catalog's leader commit a request. If the catalog rejects it, the error starts with `rejected`.
    pub async fn commit(&self, operator: &Operator, request: &ControlRequest, rejected: &str) -> anyhow::Result<()> {
        awaiting_election(|| self.confirm(operator)).await?;
        let targets = self.targets();
        match awaiting_election(|| operator.ask_leader(&targets, request)).await? {
            ControlReply::Decided(CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. }) => Ok(()),
            ControlReply::Decided(CatalogOutcome::Refused { reason, .. } | CatalogOutcome::Unready { reason, .. }) => {
                bail!("{rejected}: {reason}")
            }
            other => bail!("unexpected response: {other:?}"),
        }
    }

    /// The reports of a shard's replicas, with their nodes.
    pub fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (&NodeName, &ReplicaReport)> {
        let reports =
            self.answers.iter().filter_map(|answer| Some((&answer.target.node, answer.report.as_ref().ok()?)));
        let all = reports.flat_map(|(node, report)| report.replicas.iter().map(move |replica| (node, replica)));
        all.filter(move |(_, replica)| replica.shard == shard)
    }

    /// The reported leader of a shard, with its node. If several replicas claim to lead, the highest term wins.
    pub fn leader(&self, shard: ShardId) -> Option<(&NodeName, &ReplicaReport)> {
        self.replicas(shard).filter(|(_, replica)| replica.role == Role::Leader).max_by_key(|(_, replica)| replica.term)
    }

    /// Whether this node might lead the shard: it has a replica, and no other node is known to lead.
    pub fn may_lead(&self, shard: &ShardRecord, node: &NodeName) -> bool {
        let leads_elsewhere = self.leader(shard.id).is_some_and(|(leader, _)| leader != node);
        shard.all_replicas().any(|replica| replica.node == *node) && !leads_elsewhere
    }

    /// Queries the leaders of these shards for per-slot usage. Shards whose leader does not respond are omitted.
    pub async fn usage(&self, operator: &Operator, shards: impl Iterator<Item = ShardId>) -> SlotUsages {
        let mut usage = SlotUsages::new();
        for shard in shards {
            let (Some(target), false) = (self.leader_target(shard), usage.contains_key(&shard)) else { continue };
            if let Ok(ControlReply::SlotUsage(slots)) = operator.ask(target, &ControlRequest::SlotUsage { shard }).await
            {
                usage.insert(shard, slots);
            }
        }
        usage
    }

    /// Summarizes the reported secrets, certificates and links.
    pub fn tls_survey(&self) -> TlsSurvey {
        let access = self.catalog.as_ref().map(|catalog| catalog.access);
        let answers =
            self.answers.iter().map(|answer| (&answer.target.node, answer.report.as_ref().map_err(String::as_str)));
        let survey = TlsSurvey::of(access.unwrap_or_default(), answers);
        match &self.catalog {
            Some(catalog) => survey.under(catalog),
            None => survey.without_policies(),
        }
    }

    /// Whether a node or a proxy has read a file with this text, and so submits it.
    pub fn has_read(&self, file: &ShardsConfig) -> bool {
        let wanted = Some(checksum(file));
        self.reports()
            .any(|node| node.file_checksum == wanted || node.proxies.iter().any(|it| it.file_checksum == wanted))
    }

    /// The error of the first node that did not respond.
    pub fn first_problem(&self) -> Option<&str> {
        self.answers.iter().find_map(|answer| answer.report.as_ref().err()).map(String::as_str)
    }
}

/// A node's history and load, which its status report does not include.
#[derive(Clone, Debug, Default)]
pub struct Insight {
    /// When the node responded, in Unix milliseconds on the local clock.
    pub at_ms: u64,
    /// The round-trip time, which bounds the error of `at_ms`.
    pub took_ms: u64,
    /// The node's history.
    pub vitals: VitalsReport,
    /// The node's load.
    pub measures: MeasuresReport,
}

impl Insight {
    /// How far the node's clock is ahead of the local one.
    pub const fn clock_ahead_ms(&self) -> i64 {
        self.vitals.date_ms.wrapping_sub(self.at_ms) as i64
    }
}

/// The insights by node.
pub type Insights = BTreeMap<NodeName, Insight>;

/// The parameters of one poll of the cluster.
#[derive(Clone, Copy)]
pub struct ClusterQuery<'a> {
    pub operator: &'a Operator,
    /// The catalog from an earlier poll. It is fetched again only if it has changed, and is kept while no node responds.
    pub known: Option<&'a Catalog>,
    /// The number of events to request from each node, or `None` if no [`Insight`] is wanted.
    pub events: Option<usize>,
    /// The number of samples to request with them.
    pub samples: usize,
}

pub async fn gather(operator: &Operator, config: &ShardsConfig) -> Gathered {
    ClusterQuery { operator, known: None, events: None, samples: 0 }.gather(config).await.0
}

impl ClusterQuery<'_> {
    /// Asks the nodes of the file, then those that only the catalog knows, or knows at another address.
    pub async fn gather(self, config: &ShardsConfig) -> (Gathered, Insights) {
        let mut insights = Insights::new();
        let mut asked = self.ask(Target::of_config(config)).await;
        let named = asked.iter().filter_map(|it| Some((it.answer.target.node.clone(), it.cluster()?)));
        let census = Census::of(asked.len(), named.collect());
        // An earlier choice stands unless another cluster is named more often, as it is if the cluster has been recreated.
        let earlier = self.known.filter(|known| census.choice().is_none_or(|chosen| chosen == known.cluster));
        let chosen = earlier.map(|known| known.cluster).or(census.choice());
        asked.iter_mut().for_each(|it| it.reject_other_than(chosen));
        // If all nodes have older catalogs, the cluster was reverted.
        let is_older =
            |it: &AskedNode, known: &Catalog| it.revision().is_some_and(|revision| revision < known.revision);
        let earlier = earlier.filter(|known| !asked.iter().all(|it| is_older(it, known)));
        let catalog = fetch_newer(earlier, &mut asked).await.or_else(|| earlier.cloned());
        let reports = self.finish(asked, &mut insights).await;
        // A real cluster's file may have begun as a copy.
        let is_local = config.nodes.iter().all(|node| node.addr.to_string().starts_with("127.0.0.1:"));
        let is_of_dev = config.text.starts_with(DEV_FILE_MARK) && is_local;
        let Some(known) = catalog else {
            return (
                Gathered { catalog: None, answers: reports, doubt: census.tie().map(ClusterDoubt::Tie), is_of_dev },
                insights,
            );
        };
        let (mut answers, mut unasked) = (Vec::new(), Vec::new());
        for target in Target::of_catalog(&known, config) {
            match reports.iter().find(|answer| answer.target.node == target.node && settles(answer, &target, &known)) {
                Some(answer) => answers.push(NodeAnswer { target, report: answer.report.clone() }),
                None => unasked.push(target),
            }
        }
        insights.retain(|node, _| answers.iter().any(|answer| answer.target.node == *node));
        let mut later = self.ask(unasked).await;
        let catalog = fetch_newer(Some(&known), &mut later).await.or(Some(known));
        answers.extend(self.finish(later, &mut insights).await);
        answers.compact_sort_by(|a, b| a.target.node.cmp(&b.target.node));
        let doubt = census.majority().is_none().then(|| ClusterDoubt::Minority(Box::new(config.clone())));
        (Gathered { catalog, answers, doubt, is_of_dev }, insights)
    }

    async fn ask(self, targets: Vec<Target>) -> Vec<AskedNode> {
        concurrently(targets.into_iter().map(|target| AskedNode::ask(self.operator.clone(), target)).collect()).await
    }

    /// Fetches insights last, so that nodes can report whether they have meanwhile heard from the nodes that did not respond here.
    async fn finish(self, asked: Vec<AskedNode>, insights: &mut Insights) -> Vec<NodeAnswer> {
        let mut answers = Vec::new();
        let mut tasks = JoinSet::new();
        for AskedNode { answer, connection } in asked {
            if let Some((mut connection, events)) = connection.zip(self.events) {
                let samples = self.samples;
                let insight = async move { timeout(NODE_TIMEOUT, ask_insight(&mut connection, events, samples)).await };
                let node = answer.target.node.clone();
                tasks.spawn(async move { Some((node, insight.await.ok()??)) });
            }
            answers.push(answer);
        }
        insights.extend(tasks.join_all().await.into_iter().flatten());
        answers
    }
}

/// A node's answer, with the connection if that is a report.
struct AskedNode {
    answer: NodeAnswer,
    connection: Option<OperatorConnection>,
}

impl AskedNode {
    async fn ask(operator: Operator, target: Target) -> Self {
        let (connection, report) = match ask_node(&operator, &target).await {
            Ok((connection, report)) => (Some(connection), Ok(report)),
            Err(error) => (None, Err(error.reason().to_owned())),
        };
        Self { answer: NodeAnswer { target, report }, connection }
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.answer.report.as_ref().ok()?.cluster
    }

    /// The revision of its catalog, if it belongs to a cluster.
    fn revision(&self) -> Option<Revision> {
        self.cluster()?;
        Some(self.answer.report.as_ref().ok()?.revision)
    }

    fn reject(&mut self, reason: String) {
        self.answer.report = Err(reason);
        self.connection = None;
    }

    fn reject_other_than(&mut self, chosen: Option<ClusterId>) {
        if let Some(other) = self.cluster().filter(|cluster| Some(*cluster) != chosen) {
            self.reject(format!("the node at this address belongs to another cluster, {other}"));
        }
    }
}

/// Fetches the catalog from one node with the highest revision, if that is above the known one.
async fn fetch_newer(known: Option<&Catalog>, asked: &mut [AskedNode]) -> Option<Catalog> {
    let mut sources = Vec::from_iter(asked.iter_mut().filter(|it| it.revision() > known.map(|known| known.revision)));
    sources.sort_by_key(|it| std::cmp::Reverse(it.revision()));
    for source in sources {
        match source.connection.as_mut()?.ask(&ControlRequest::Catalog).await {
            Ok(ControlReply::Catalog(Some(catalog))) => return Some(*catalog),
            Ok(_) => {}
            Err(error) => source.reject(error.reason().to_owned()),
        }
    }
    None
}

/// Whether the result from the file's address is conclusive. If the catalog has another address, only a report from that very node is.
fn settles(answer: &NodeAnswer, target: &Target, catalog: &Catalog) -> bool {
    let is_it = |report: &NodeReport| {
        report.cluster == Some(catalog.cluster)
            && (target.incarnation.is_none() || report.incarnation == target.incarnation)
    };
    target.elsewhere.is_none() || answer.report.as_ref().is_ok_and(is_it)
}

async fn ask_node(operator: &Operator, target: &Target) -> Result<(OperatorConnection, NodeReport), OperatorError> {
    let mut connection = target.within(NODE_TIMEOUT, operator.connect(target)).await?;
    let ControlReply::Status(report) = target.within(NODE_TIMEOUT, connection.ask(&ControlRequest::Status)).await?
    else {
        return Err(target.refused("unexpected response"));
    };
    Ok((connection, *report))
}

async fn ask_insight(connection: &mut OperatorConnection, events: usize, samples: usize) -> Option<Insight> {
    let clock = Clock::system();
    let before_ms = clock.wall().get();
    let Ok(ControlReply::Vitals(vitals)) = connection.ask(&ControlRequest::Vitals { events, samples }).await else {
        return None;
    };
    let took_ms = clock.wall().get().saturating_sub(before_ms);
    let Ok(ControlReply::Measures(measures)) = connection.ask(&ControlRequest::Measures).await else { return None };
    Some(Insight { at_ms: before_ms + took_ms / 2, took_ms, vitals, measures })
}

/// The newest catalog. Fails if no node responded, or the cluster has not been created.
pub fn catalog_of(gathered: &Gathered) -> anyhow::Result<&Catalog> {
    gathered.check_no_tie()?;
    gathered.check_releases()?;
    match (&gathered.catalog, gathered.first_problem()) {
        (Some(catalog), _) => Ok(catalog),
        (None, _) if gathered.is_stopped_dev() => bail!("no node answered: {START_DEV}"),
        (None, Some(problem)) if gathered.is_silent() => bail!("no node answered: {problem}. {REPLACED_NODES}"),
        (None, _) => bail!("there is no cluster yet: {CREATE_CLUSTER}"),
    }
}
