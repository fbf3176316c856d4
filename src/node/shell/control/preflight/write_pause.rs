//! The catalog's leader pauses all writes, to establish that the databases which an edit hides are empty and stay so.
//!
//! Invariant: a pause ends with the edit, or soon after no check needs it, also if another node has begun it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::{RESPONSE_TIMEOUT, led_catalog, registration};
use crate::cluster::client::feasibility::reports_in;
use crate::net::Moment;
use crate::node::shell::runtime::SharedNode;
use crate::protocol::internal::control::{ControlRequest, Hindrance};
use crate::protocol::reports::drain::{Drain, Progress};
use crate::topology::config::CATALOG_NAME;
use crate::topology::{CatalogCommand, DatabaseSet, Revision, ShardName};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After a pause in vain, the next one waits this many times as long as it took, so that an edit which keeps failing costs clients little.
const RETRY_FACTOR: u32 = 100;
const ABANDONED_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct WritePause {
    is_needed: Cell<bool>,
    /// Why the last pause was in vain, and when the next may begin.
    last_failure: RefCell<Option<(Moment, Hindrance)>>,
}

impl WritePause {
    /// Returns the revision at which these databases are empty. The caller must propose its edit before it awaits anything.
    pub async fn drain(&self, shared: &SharedNode, databases: DatabaseSet) -> Result<Revision, Hindrance> {
        let began = shared.borrow().now();
        if let Some((_, hindrance)) = self.last_failure.borrow().as_ref().filter(|(until, _)| began < *until) {
            return Err(hindrance.clone());
        }
        if self.is_needed.replace(true) {
            return Err(hindrance(CATALOG_NAME, "another edit of `spread` is being checked".to_owned()));
        }
        propose(shared, Some(databases));
        let mut awaited = CATALOG_NAME.to_owned();
        let drained = tokio::time::timeout(RESPONSE_TIMEOUT, poll(shared, databases, &mut awaited)).await;
        self.is_needed.set(false);
        let reason = "`spread` changes, and no leader has reported in time that all its replicas have paused writes";
        drained.unwrap_or_else(|_| Err(hindrance(&awaited, reason.to_owned()))).inspect_err(|hindrance| {
            propose(shared, None);
            let took = shared.borrow().now().since(began);
            self.last_failure.replace(Some((began + took * RETRY_FACTOR, hindrance.clone())));
        })
    }

    /// Ends the pauses that no check needs, for as long as the node runs.
    pub async fn end_abandoned(self: Rc<Self>, shared: SharedNode) {
        loop {
            let is_paused = led_catalog(&shared.borrow()).is_some_and(|catalog| catalog.respreading.is_some());
            if is_paused && !self.is_needed.get() {
                propose(&shared, None);
            }
            let idle_sleep = shared.borrow().idle_sleep();
            idle_sleep.pause(ABANDONED_CHECK_INTERVAL).await;
        }
    }
}

/// Polls all nodes until the shards have drained. `awaited` names a shard that has not.
async fn poll(shared: &SharedNode, databases: DatabaseSet, awaited: &mut String) -> Result<Revision, Hindrance> {
    let mut drain = Drain::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let catalog = shared.borrow().supervisor().catalog().cloned();
        let Some(catalog) = catalog.filter(|catalog| catalog.respreading == Some(databases)) else { continue };
        let operator = shared.borrow().operator();
        let mut targets = shared.borrow().targets();
        targets.retain(|target| catalog.data_shards().iter().any(|it| it.any_replica_on(&target.node).is_some()));
        let nodes = reports_in(operator.ask_all_within(&targets, &ControlRequest::BriefStatus, RESPONSE_TIMEOUT).await);
        let reports = Vec::from_iter(nodes.iter().flat_map(|node| &node.replicas).filter_map(|it| it.activity.drain));
        match drain.advance(&catalog, &reports) {
            Progress::Awaits(shard) => *awaited = catalog.label_of(shard),
            Progress::Empty => return Ok(drain.revision()),
            Progress::HasKeys(shard) => {
                let reason = format!("`spread` changes database {databases}, which is in use: stop its clients first");
                return Err(hindrance(&catalog.label_of(shard), reason));
            }
        }
    }
}

fn propose(shared: &SharedNode, databases: Option<DatabaseSet>) {
    let node = &mut *shared.borrow_mut();
    registration::propose_all(node, &[], &[CatalogCommand::PauseWrites { databases }]);
    node.wake();
}

fn hindrance(shard: &str, reason: String) -> Hindrance {
    Hindrance { shard: ShardName::new(shard), node: None, reason }
}
