//! Asks every node of a cluster at once for its report, for `status`, `where` and `init`.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::outlook::SlotUsages;
use crate::cluster_view::operator::{Operator, OperatorError, Target};
use crate::protocol::control::{ControlReply, ControlRequest, NodeReport, ReplicaReport};
use crate::protocol::frame::Role;
use crate::topology::{Catalog, NodeName, ShardId, ShardRecord, ShardsConfig};

/// A node that has not told everything by then counts as not alive.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The report of one node, or why there is none.
#[derive(Clone, Debug)]
pub struct NodeAnswer {
    /// The node.
    pub target: Target,
    /// Its report.
    pub report: Result<NodeReport, String>,
}

/// The reports of all nodes.
#[derive(Clone, Debug)]
pub struct Gathered {
    /// The newest catalog that any of them has.
    pub catalog: Option<Catalog>,
    /// One answer of each node of that catalog; of the file, where there is none.
    pub answers: Vec<NodeAnswer>,
}

impl Gathered {
    /// Whether no node answered.
    pub fn is_silent(&self) -> bool {
        self.answers.iter().all(|answer| answer.report.is_err())
    }

    /// The nodes, where they are to be found.
    pub fn targets(&self) -> Vec<Target> {
        self.answers.iter().map(|answer| answer.target.clone()).collect()
    }

    /// What was told of the replicas of a shard, with their nodes.
    pub fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (&NodeName, &ReplicaReport)> {
        let reports =
            self.answers.iter().filter_map(|answer| Some((&answer.target.node, answer.report.as_ref().ok()?)));
        let all = reports.flat_map(|(node, report)| report.replicas.iter().map(move |replica| (node, replica)));
        all.filter(move |(_, replica)| replica.shard == shard)
    }

    /// The leader of a shard, by the reports, with its node. If several say that they lead, the one with the highest term.
    pub fn leader(&self, shard: ShardId) -> Option<(&NodeName, &ReplicaReport)> {
        self.replicas(shard).filter(|(_, replica)| replica.role == Role::Leader).max_by_key(|(_, replica)| replica.term)
    }

    /// Whether the shard's replica on this node may lead it: there is one, and no other node is known to lead.
    pub fn may_lead(&self, shard: &ShardRecord, node: &NodeName) -> bool {
        let leads_elsewhere = self.leader(shard.id).is_some_and(|(leader, _)| leader != node);
        shard.all_replicas().any(|replica| replica.node == *node) && !leads_elsewhere
    }

    /// Asks the leaders of these shards what each of their slots holds. Who does not answer is left out.
    pub async fn usage(&self, operator: &Operator, shards: impl Iterator<Item = ShardId>) -> SlotUsages {
        let mut usage = SlotUsages::new();
        for shard in shards {
            let leader = self.leader(shard).map(|(node, _)| node);
            let target = self.answers.iter().map(|answer| &answer.target).find(|target| Some(&target.node) == leader);
            let (Some(target), false) = (target, usage.contains_key(&shard)) else { continue };
            if let Ok(ControlReply::SlotUsage(slots)) = operator.ask(target, &ControlRequest::SlotUsage { shard }).await
            {
                usage.insert(shard, slots);
            }
        }
        usage
    }

    /// The reason of the first node that did not answer.
    pub fn first_problem(&self) -> Option<&str> {
        self.answers.iter().find_map(|answer| answer.report.as_ref().err()).map(String::as_str)
    }
}

/// Asks the nodes of the file, then those that only the catalog knows, or knows at another address.
pub async fn gather(operator: &Operator, config: &ShardsConfig) -> Gathered {
    let (reports, catalog) = ask(operator, Target::of_config(config)).await;
    let Some(known) = catalog else { return Gathered { catalog, answers: reports } };
    let (mut answers, mut unasked) = (Vec::new(), Vec::new());
    for target in Target::of_catalog(&known, config) {
        match reports.iter().find(|answer| answer.target.node == target.node && settles(answer, &target, &known)) {
            Some(answer) => answers.push(NodeAnswer { target, report: answer.report.clone() }),
            None => unasked.push(target),
        }
    }
    let (later, newer) = ask(operator, unasked).await;
    answers.extend(later);
    answers.sort_by(|a, b| a.target.node.cmp(&b.target.node));
    Gathered { catalog: newest(Some(known), newer), answers }
}

/// Whether what came of asking at the file's address says how the node is. Elsewhere than the cluster has it, only the node itself does.
fn settles(answer: &NodeAnswer, target: &Target, catalog: &Catalog) -> bool {
    let is_it = |report: &NodeReport| {
        report.cluster == Some(catalog.cluster)
            && (target.incarnation.is_none() || report.incarnation == target.incarnation)
    };
    target.elsewhere.is_none() || answer.report.as_ref().is_ok_and(is_it)
}

async fn ask(operator: &Operator, targets: Vec<Target>) -> (Vec<NodeAnswer>, Option<Catalog>) {
    let mut tasks = JoinSet::new();
    for (i, target) in targets.iter().enumerate() {
        let (operator, target) = (operator.clone(), target.clone());
        tasks.spawn(async move { (i, timeout(NODE_TIMEOUT, ask_node(&operator, &target)).await) });
    }
    let silent = |target| NodeAnswer { target, report: Err("no answer within 1 s".to_owned()) };
    let mut answers: Vec<NodeAnswer> = targets.into_iter().map(silent).collect();
    let mut catalog = None;
    while let Some(joined) = tasks.join_next().await {
        match joined {
            Ok((i, Ok(Ok((report, its_catalog))))) => {
                answers[i].report = Ok(report);
                catalog = newest(catalog, its_catalog);
            }
            Ok((i, Ok(Err(error)))) => answers[i].report = Err(error.reason().to_owned()),
            Ok((_, Err(_))) | Err(_) => {}
        }
    }
    (answers, catalog)
}

async fn ask_node(operator: &Operator, target: &Target) -> Result<(NodeReport, Option<Catalog>), OperatorError> {
    let mut connection = operator.connect(target).await?;
    let ControlReply::Status(report) = connection.ask(&ControlRequest::Status).await? else {
        return Err(target.refused("an answer to another question"));
    };
    let ControlReply::Catalog(catalog) = connection.ask(&ControlRequest::Catalog).await? else {
        return Err(target.refused("an answer to another question"));
    };
    Ok((*report, catalog.map(|catalog| *catalog)))
}

fn newest(one: Option<Catalog>, other: Option<Catalog>) -> Option<Catalog> {
    match (one, other) {
        (Some(one), Some(other)) => Some(if other.revision > one.revision { other } else { one }),
        (one, other) => one.or(other),
    }
}
