//! Finalizes an upgrade: irreversibly raises the cluster's feature level once every process supports the new one.
//!
//! The catalog does not record that, so its leader first polls all nodes, and through them the connected proxies. If any process is
//! silent or too old, it is reported and nothing is proposed, because it could no longer take part.
//!
//! This can race with an edit: the file determines which nodes to check, and the feature level determines which nodes
//! an edit may add. So each of the two commands records the value that it was checked against. If that has changed at
//! apply, the result is `Unready`, and the leader checks again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::registration;
use crate::cluster::client::operator::{OperatorError, Target};
use crate::cluster::security::lockouts;
use crate::cluster::upgrade::{hindrances, outgrown_limits};
use crate::net::spawn_local;
use crate::node::answers::Ticket;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::protocol::internal::control::{ControlReply, ControlRequest, NodeReport};
use crate::protocol::internal::frame::RefusalReason;
use crate::topology::{CatalogCommand, CatalogOutcome, Level};

/// How long a node may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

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
        let (operator, nodes) = (node.operator(), Target::of_catalog(&catalog, &node.file()));
        let (shared, is_checking) = (Rc::clone(shared), Rc::clone(&self.is_checking));
        spawn_local(async move {
            let answers = operator.ask_all_within(&nodes, &ControlRequest::Status, RESPONSE_TIMEOUT).await;
            let reports: Vec<_> = answers.into_iter().map(report).collect();
            let told =
                nodes.iter().map(|target| &target.node).zip(reports.iter().map(|told| told.as_ref().map_err(|e| &**e)));
            let mut found = hindrances(level, told);
            if found.is_empty() {
                found = lockouts(&catalog, level, reports.iter().flatten());
            }
            let config = catalog.memory.config;
            let is_accepted = allows_eviction && config.policy.evicts();
            if found.is_empty() && level > catalog.level && !is_accepted {
                found = outgrown_limits(level, config, reports.iter().flatten());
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
