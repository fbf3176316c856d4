//! The catalog's leader makes links on loopback need the secret, once a user has a password and every connected process has the secret.
//!
//! A node that is down does not delay this, because the passwords would protect nothing meanwhile.

use std::time::Duration;

use super::upgrade::report;
use crate::cluster::security::{TlsSurvey, provide_secret};
use crate::node::shell::runtime::{Node, SharedNode};
use crate::protocol::internal::control::ControlRequest;
use crate::topology::config::AccessConfig;
use crate::topology::{CatalogCommand, Revision};

const LOOK: Duration = Duration::from_millis(250);
/// After this many attempts, an operator probably has to copy the secret, so all nodes are polled less often.
const QUICK_ATTEMPTS: u32 = 40;
const LOOK_SLOW: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs for as long as the node does.
pub async fn guard(shared: SharedNode) {
    let mut settled = None;
    let mut attempts = 0;
    loop {
        if !is_due(&shared.borrow(), &mut settled) {
            attempts = 0;
            let idle_sleep = shared.borrow().idle_sleep();
            idle_sleep.pause(LOOK).await;
            continue;
        }
        attempts += 1;
        if let Err(reason) = attempt(&shared).await
            && attempts == QUICK_ATTEMPTS
            && !shared.borrow().keyring().load().is_open
        {
            tracing::warn!("links on a node's own machine still bypass the passwords: {reason}");
        }
        tokio::time::sleep(if attempts < QUICK_ATTEMPTS { LOOK } else { LOOK_SLOW }).await;
    }
}

/// `settled` identifies the last file and feature level that needed nothing, so that the file is not parsed again.
fn is_due(node: &Node, settled: &mut Option<(u64, Revision)>) -> bool {
    let leads = node.supervisor().catalog_replica().is_some_and(|replica| replica.group().leads_surely());
    let Some(catalog) = node.supervisor().catalog() else { return false };
    let current = Some((catalog.version, catalog.raised));
    if leads && *settled != current && !catalog.awaits_secret() {
        *settled = current;
    }
    leads && *settled != current
}

async fn attempt(shared: &SharedNode) -> Result<(), String> {
    let operator = shared.borrow().operator();
    let targets = shared.borrow().targets();
    let accepted = shared.borrow().supervisor().catalog().and_then(|catalog| catalog.accepted());
    if let Some(accepted) = accepted
        && operator.keyring.load().keys.is_empty()
        && let Some(file) = provide_secret(&operator, &accepted).await?
    {
        tracing::info!("created {}, because a user has a password", file.path.display());
    }
    if operator.keyring.load().keys.is_empty() {
        return Err("this node has no secret: put shards.secret beside its shards.toml".to_owned());
    }
    let answers = operator.ask_all_within(&targets, &ControlRequest::Status, RESPONSE_TIMEOUT).await;
    let reports = Vec::from_iter(answers.into_iter().map(report));
    if reports.iter().all(Result::is_err) {
        return Err("no node has answered".to_owned());
    }
    let reports = targets.iter().zip(&reports).map(|(target, it)| (&target.node, it.as_ref().map_err(String::as_str)));
    if let Some(reason) = TlsSurvey::of(AccessConfig::default(), reports).lacks_secret() {
        return Err(reason);
    }
    let request = ControlRequest::Report { commands: vec![CatalogCommand::GuardLoopback] };
    operator.ask_leader(&targets, &request).await.map(drop).map_err(|error| error.to_string())
}
