//! Finalizes an upgrade: irreversibly raises the cluster's feature level once every process supports the new one.
//!
//! The catalog does not record that, so its leader first polls all nodes, and through them the connected proxies. If any process is
//! silent or too old, it is reported and nothing is proposed, because it could no longer take part.
//!
//! The leader also raises the catalog of an old release to [`Level::OLDEST`] by itself, which ends the pause of eviction.
//!
//! Either can race with an edit: the file determines which nodes to check, and the feature level determines which nodes
//! an edit may add. So each of the two commands records the value that it was checked against. If that has changed at
//! apply, the result is `Unready`, and the leader checks again.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::{autopilot, registration};
use crate::cluster::client::operator::{OperatorError, Target};
use crate::cluster::security::lockouts;
use crate::cluster::upgrade::{hindrances, outgrown_limits, outgrown_shares};
use crate::net::spawn_local;
use crate::node::answers::Ticket;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::protocol::internal::control::{ControlReply, ControlRequest, NodeReport};
use crate::protocol::internal::frame::RefusalReason;
use crate::topology::history::LAST_PRICED;
use crate::topology::{Catalog, CatalogCommand, CatalogOutcome, Level, NodeName};

/// How long a node may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a node checks whether it leads the catalog of an old release, and how often it then polls the nodes.
const LEADS_POLL: Duration = Duration::from_millis(100);
const NODES_POLL: Duration = Duration::from_millis(400);

/// Runs until the catalog is at a feature level that is served.
pub async fn raise_old_catalog(shared: SharedNode) {
    // A cache that has once fitted into its limit has been filled by its clients since, and expects eviction.
    let mut fitted: BTreeSet<NodeName> = BTreeSet::new();
    while shared.borrow().supervisor().catalog().is_none_or(|catalog| catalog.level < Level::OLDEST) {
        tokio::time::sleep(LEADS_POLL).await;
        let Some((_, catalog)) = autopilot::leads(&shared.borrow(), |catalog| catalog.level < Level::OLDEST) else {
            continue;
        };
        // Nodes of an earlier release are kept out of every group, so only eviction needs a check.
        let mut level = LAST_PRICED;
        if catalog.level >= LAST_PRICED {
            let reports = poll_nodes(&shared, &catalog, ControlRequest::BriefStatus).await;
            let answered = reports.iter().filter_map(|(_, report)| report.as_ref().ok());
            let fits = |report: &&NodeReport| outgrown_limits(&catalog, std::iter::once(*report)).is_empty();
            fitted.extend(answered.filter(fits).map(|report| report.node.clone()));
            if !reports.iter().all(|(node, report)| report.is_ok() && fitted.contains(node)) {
                tokio::time::sleep(NODES_POLL).await;
                continue;
            }
            level = Level::OLDEST;
        }
        let raise = CatalogCommand::Raise { level, version: catalog.version };
        registration::propose_all(&mut shared.borrow_mut(), &[], &[raise]);
    }
}

/// The report of each node of the catalog, or why it has none.
async fn poll_nodes(
    shared: &SharedNode,
    catalog: &Catalog,
    request: ControlRequest,
) -> Vec<(NodeName, Result<NodeReport, String>)> {
    let operator = shared.borrow().operator();
    let targets = Target::of_catalog(catalog, &shared.borrow().file());
    let answers = operator.ask_all_within(&targets, &request, RESPONSE_TIMEOUT).await;
    targets.into_iter().map(|target| target.node).zip(answers.into_iter().map(report)).collect()
}

/// An operator's request to finalize an upgrade. Only one is handled at a time.
#[derive(Default)]
pub struct Upgrade {
    is_checking: Rc<Cell<bool>>,
}

impl Upgrade {
    /// Handles a request to raise the feature level.
    pub fn handle(&self, node: &mut Node, shared: &SharedNode, ticket: Ticket, level: Level, allows_eviction: bool) {
        let (reason, leader) = match node.supervisor().catalog_replica() {
            None => (RefusalReason::NoReplica, registration::first_member(node)),
            Some(replica) if !replica.group().leads_surely() => (RefusalReason::NotLeader, replica.group().leader()),
            Some(_) if self.is_checking.get() => (RefusalReason::Busy, None),
            Some(_) => return self.check(node, shared, ticket, level, allows_eviction),
        };
        super::refuse(node, ticket, reason, leader);
    }

    fn check(&self, node: &Node, shared: &SharedNode, ticket: Ticket, level: Level, allows_eviction: bool) {
        let Some(catalog) = node.supervisor().catalog().cloned() else { return };
        self.is_checking.set(true);
        let (shared, is_checking) = (Rc::clone(shared), Rc::clone(&self.is_checking));
        spawn_local(async move {
            let polled = poll_nodes(&shared, &catalog, ControlRequest::Status).await;
            let reports = || polled.iter().filter_map(|(_, report)| report.as_ref().ok());
            let mut found =
                hindrances(level, polled.iter().map(|(node, it)| (node, it.as_ref().map_err(String::as_str))));
            if found.is_empty() {
                found = lockouts(&catalog, level, reports());
            }
            let is_accepted = allows_eviction && catalog.memory.config.policy.evicts();
            if found.is_empty() && !is_accepted {
                found = outgrown_limits(&catalog, reports());
                found.extend(outgrown_shares(&catalog, level, reports()));
            }
            is_checking.set(false);
            let node = &mut *shared.borrow_mut();
            decide(node, ticket, (level, catalog.version), &found);
            node.wake();
        });
    }
}

pub(super) fn report(answer: Result<ControlReply, OperatorError>) -> Result<NodeReport, String> {
    match answer {
        Ok(ControlReply::Status(report)) => Ok(*report),
        Ok(_) => Err("it answers another question".to_owned()),
        Err(error) => Err(error.reason().to_owned()),
    }
}

/// `version` is that of the file whose nodes were polled. The catalog refuses the command if another was accepted in the meantime.
fn decide(node: &mut Node, ticket: Ticket, (level, version): (Level, u64), found: &[String]) {
    if found.is_empty() {
        return registration::propose(node, ticket, &CatalogCommand::Raise { level, version });
    }
    let version = node.supervisor().catalog().map_or(0, |catalog| catalog.version);
    let reply = ControlReply::Decided(CatalogOutcome::Unready { version, reason: found.join("; ") });
    super::answer(node, ticket, &reply);
}
