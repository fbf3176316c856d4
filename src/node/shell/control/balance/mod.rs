//! Automatic leader balancing across hosts and their nodes. The catalog's leader polls all nodes for what they lead, and requests
//! leadership transfers. `spreader` decides when and how fast, and `topology::balance` decides where to.
//!
//! There is one balancer, or briefly two around an election. Each request names the leader's term as a fencing token, so the second
//! of two has no effect. A leader checks for itself whether it may transfer (`engine::leaders`).

pub mod spreader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::admin_client::operator::{Operator, OperatorConnection, OperatorError, Target};
use crate::cluster_view::leaders::Leaders;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::shell::telemetry::metrics::NodeMetrics;
use crate::protocol::internal::control::{ControlReply, ControlRequest, LeadersReport};
use crate::topology::{Catalog, NodeName};
use spreader::{LeaderTransfer, Spreader};

/// The polling interval.
const LOOK: Duration = Duration::from_millis(500);
/// The polling interval while transfers are in progress.
const LOOK_BUSY: Duration = Duration::from_millis(100);
/// The timeout for a node's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs forever, and balances leaders whenever this node leads the catalog.
pub async fn spread(shared: SharedNode, metrics: Arc<NodeMetrics>) {
    let (mut spreader, mut lines) = (Spreader::default(), Lines::default());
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
        for action in spreader.look(&catalog, &leaders, now) {
            let name = catalog.label_of(action.shard);
            let (shard, from, to) = (name.as_str(), &action.from, &action.to);
            tracing::info!(shard, %from, %to, "requesting a leadership transfer: {}", action.reason);
            if let Err(reason) = lines.give(&operator, &targets, &action).await {
                tracing::info!(shard, %from, %to, "leadership transfer failed: {reason}");
                let now = shared.borrow().now();
                spreader.refused(action.shard, now);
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

/// Cached connections to the nodes, kept until they fail.
#[derive(Default)]
struct Lines(BTreeMap<NodeName, (Target, OperatorConnection)>);

impl Lines {
    async fn ask_all(&mut self, operator: &Operator, targets: &[Target]) -> BTreeMap<NodeName, LeadersReport> {
        let mut tasks = JoinSet::new();
        for target in targets {
            let (operator, target, line) = (operator.clone(), target.clone(), self.take(target));
            tasks.spawn(async move { (ask(&operator, &target, line, &ControlRequest::Leaders).await, target) });
        }
        let mut reports = BTreeMap::new();
        while let Some(joined) = tasks.join_next().await {
            if let Ok((Ok((ControlReply::Leaders(report), line)), target)) = joined {
                reports.insert(target.node.clone(), report);
                self.0.insert(target.node.clone(), (target, line));
            }
        }
        reports
    }

    async fn give(&mut self, operator: &Operator, targets: &[Target], action: &LeaderTransfer) -> Result<(), String> {
        let LeaderTransfer { shard, replica, term, .. } = *action;
        let target = targets.iter().find(|target| target.node == action.from).ok_or("there is no such node")?;
        let request = ControlRequest::GiveLeadership { shard, to: replica, term, reason: action.reason.clone() };
        let line = self.take(target);
        match ask(operator, target, line, &request).await {
            Ok((ControlReply::Done, line)) => {
                self.0.insert(target.node.clone(), (target.clone(), line));
                Ok(())
            }
            Ok((other, _)) => Err(format!("a response to a different request: {other:?}")),
            Err(error) => Err(error.to_string()),
        }
    }

    fn take(&mut self, target: &Target) -> Option<OperatorConnection> {
        self.0.remove(&target.node).filter(|(known, _)| known == target).map(|(_, line)| line)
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
        None => target.within(RESPONSE_TIMEOUT, operator.connect(target)).await?,
    };
    let reply = target.within(RESPONSE_TIMEOUT, line.ask(request)).await?;
    Ok((reply, line))
}
