//! Automatic leader balancing across hosts and their nodes. The catalog's leader polls all nodes for what they lead, and requests
//! leadership transfers. `scheduler::balancer` decides when and how fast, and `topology::balance` decides where to.
//!
//! There is one balancer, or briefly two around an election. Each request names the leader's term as a fencing token, so the second
//! of two has no effect. A leader checks for itself whether it may transfer (`engine::leaders`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::cluster::client::operator::{Operator, OperatorConnection, OperatorError, Target};
use crate::cluster::scheduler::balancer::{CatalogHandover, LeaderTransfer, Spreader};
use crate::cluster::scheduler::leaders::Leaders;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::shell::telemetry::metrics::NodeMetrics;
use crate::protocol::internal::control::{ControlReply, ControlRequest, LeadersReport};
use crate::topology::{Catalog, NodeName, ShardId};

/// The polling interval.
const LOOK: Duration = Duration::from_millis(500);
/// The polling interval while transfers are in progress.
const LOOK_BUSY: Duration = Duration::from_millis(100);
/// The timeout for a node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// A secured connection takes several round trips, each of which a suspect may delay.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs forever, and balances leaders whenever this node leads the catalog.
pub async fn spread(shared: SharedNode, metrics: Arc<NodeMetrics>) {
    let (mut spreader, mut lines) = (Spreader::default(), Lines::default());
    let mut handover = CatalogHandover::default();
    loop {
        let idle_sleep = shared.borrow().idle_sleep();
        idle_sleep.pause(if spreader.is_busy() { LOOK_BUSY } else { LOOK }).await;
        let Some(catalog) = conducts(&shared.borrow()) else {
            // The next balancer waits for stability itself.
            (spreader, lines) = (Spreader::default(), Lines::default());
            metrics.balance.store(None);
            continue;
        };
        let (operator, targets) = (shared.borrow().operator(), shared.borrow().targets());
        let reports = lines.ask_all(&operator, &targets).await;
        let now = shared.borrow().now();
        // It may no longer lead the catalog, or the settings may have changed.
        if conducts(&shared.borrow()).is_none_or(|newer| newer.balance != catalog.balance) {
            continue;
        }
        let leaders = Leaders::of(&catalog, &reports);
        let mut actions = Vec::from_iter(catalog_transfer(&mut handover, &shared.borrow(), &leaders));
        if actions.is_empty() || CatalogHandover::drains_too(shared.borrow().name(), &leaders) {
            actions.extend(spreader.look(&catalog, &leaders, now));
        }
        // They are sent together, because a suspect may take long over each.
        let mut requests = JoinSet::new();
        for action in actions {
            let shard = catalog.label_of(action.shard);
            tracing::info!(shard, from = %action.from, to = %action.to, "requesting a leadership transfer: {}", action.reason);
            let target = targets.iter().find(|target| target.node == action.from).cloned();
            let line = target.as_ref().and_then(|target| lines.take(target));
            let operator = operator.clone();
            requests.spawn(async move { (give(&operator, target, line, &action).await, action) });
        }
        for (result, action) in requests.join_all().await {
            match result {
                Ok(line) => _ = lines.0.insert(action.from, line),
                Err(reason) => {
                    let shard = catalog.label_of(action.shard);
                    tracing::info!(shard, from = %action.from, to = %action.to, "leadership transfer failed: {reason}");
                    spreader.refused(action.shard, shared.borrow().now());
                }
            }
        }
        metrics.balance.store(Some(Arc::new(spreader.stats())));
    }
}

/// The catalog, if this node leads its group, automatic balancing is on, and there is more than one node.
fn conducts(node: &Node) -> Option<Arc<Catalog>> {
    let leads = node.supervisor().catalog_replica().is_some_and(|replica| replica.group().leads_surely());
    let catalog =
        node.supervisor().catalog().filter(|catalog| leads && catalog.balance.auto && catalog.nodes.len() > 1)?;
    Some(Arc::clone(catalog))
}

/// The transfer of the catalog's leadership, if this node is a suspect.
fn catalog_transfer(handover: &mut CatalogHandover, node: &Node, leaders: &Leaders) -> Option<LeaderTransfer> {
    let own = node.supervisor().catalog_replica()?;
    let record = node.supervisor().catalog()?.catalog_shard();
    let is_needed = own.group().is_needed_for_majority();
    let may_leave = leaders.suspects.cause_of(node.name()).is_none_or(|cause| cause.is_worth_a_transfer(is_needed));
    let able = record.replicas.iter().filter(|replica| may_leave && own.successors().any(|id| id == replica.id));
    let to = handover.look(node.name(), &Vec::from_iter(able.map(|replica| &replica.node)), leaders, node.now())?;
    Some(LeaderTransfer {
        shard: ShardId::CATALOG,
        from: node.name().clone(),
        term: own.group().term(),
        to: to.clone(),
        replica: record.replica_on(to)?.id,
        reason: format!("node {} {}", node.name(), leaders.suspects.get(node.name())?.evidence),
        is_urgent: true,
    })
}

/// Cached connections to the nodes, kept until they fail or their node is removed.
#[derive(Default)]
struct Lines(BTreeMap<NodeName, (Target, OperatorConnection)>);

impl Lines {
    async fn ask_all(&mut self, operator: &Operator, targets: &[Target]) -> BTreeMap<NodeName, LeadersReport> {
        let mut tasks = JoinSet::new();
        for target in targets {
            let (operator, target, line) = (operator.clone(), target.clone(), self.take(target));
            tasks.spawn(async move { (ask(&operator, &target, line, &ControlRequest::Leaders).await, target) });
        }
        // What is left leads to removed nodes.
        self.0.clear();
        let mut reports = BTreeMap::new();
        while let Some(joined) = tasks.join_next().await {
            if let Ok((Ok((ControlReply::Leaders(report), line)), target)) = joined {
                reports.insert(target.node.clone(), report);
                self.0.insert(target.node.clone(), (target, line));
            }
        }
        reports
    }

    fn take(&mut self, target: &Target) -> Option<OperatorConnection> {
        self.0.remove(&target.node).filter(|(known, _)| known == target).map(|(_, line)| line)
    }
}

/// Requests a transfer. Returns the connection for reuse.
async fn give(
    operator: &Operator,
    target: Option<Target>,
    line: Option<OperatorConnection>,
    action: &LeaderTransfer,
) -> Result<(Target, OperatorConnection), String> {
    let LeaderTransfer { shard, replica, term, is_urgent, .. } = *action;
    let target = target.ok_or("there is no such node")?;
    let request = ControlRequest::GiveLeadership { shard, to: replica, term, reason: action.reason.clone(), is_urgent };
    match ask(operator, &target, line, &request).await {
        Ok((ControlReply::Done, line)) => Ok((target, line)),
        Ok((other, _)) => Err(format!("a response to a different request: {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

async fn ask(
    operator: &Operator,
    target: &Target,
    line: Option<OperatorConnection>,
    request: &ControlRequest,
) -> Result<(ControlReply, OperatorConnection), OperatorError> {
    let mut line = match line {
        Some(line) => line,
        None => target.within(CONNECT_TIMEOUT, operator.connect(target)).await?,
    };
    let reply = target.within(RESPONSE_TIMEOUT, line.ask(request)).await?;
    Ok((reply, line))
}
