//! Sends the [reports](crate::node::reports) of this node's leaders to the catalog.

use std::time::Duration;

use crate::node::reports::due;
use crate::node::server::SharedNode;
use crate::protocol::internal::control::ControlRequest;
use crate::topology::CatalogCommand;

/// The minimum interval between two reports of a shard.
const PERIOD: Duration = Duration::from_millis(250);

/// Maximum commands per report. The rest goes into the next one.
pub const COMMANDS_MAX: usize = 256;

pub async fn report(shared: SharedNode) {
    loop {
        let idle_sleep = shared.borrow().idle_sleep.clone();
        idle_sleep.pause(PERIOD).await;
        let (operator, targets, commands) = {
            let node = shared.borrow();
            let Some(catalog) = node.engine.catalog().cloned() else { continue };
            let due = node.engine.replicas().flat_map(|replica| due(replica, &catalog));
            let commands: Vec<CatalogCommand> = due.take(COMMANDS_MAX).collect();
            (node.operator(), node.targets(), commands)
        };
        if commands.is_empty() {
            continue;
        }
        let request = ControlRequest::Report { commands };
        if let Err(error) = operator.ask_leader(&targets, &request).await {
            tracing::debug!("cannot submit a report to the catalog: {error}");
        }
    }
}
