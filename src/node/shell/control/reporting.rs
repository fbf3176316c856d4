//! Sends the [reports](crate::node::reports) of this node's leaders to the catalog.

use std::time::Duration;

use crate::node::reports::due;
use crate::node::shell::runtime::SharedNode;
use crate::node::shell::telemetry::survey::Survey;
use crate::node::supervisor::Supervisor;
use crate::node::workers::Scope;
use crate::protocol::internal::control::ControlRequest;
use crate::topology::CatalogCommand;

/// The minimum interval between two reports of a shard.
const PERIOD: Duration = Duration::from_millis(250);

/// Maximum commands per report. The rest goes into the next one.
pub const COMMANDS_MAX: usize = 256;

pub async fn report(shared: SharedNode) {
    loop {
        let idle_sleep = shared.borrow().idle_sleep();
        idle_sleep.pause(PERIOD).await;
        if !may_be_due(shared.borrow().supervisor()) {
            continue;
        }
        let survey = Survey::of(&shared, of_engine).await;
        let commands: Vec<CatalogCommand> = survey.answers.into_iter().flatten().take(COMMANDS_MAX).collect();
        if commands.is_empty() {
            continue;
        }
        let (operator, targets) = (shared.borrow().operator(), shared.borrow().targets());
        let request = ControlRequest::Report { commands };
        if let Err(error) = operator.ask_leader(&targets, &request).await {
            tracing::debug!("cannot submit a report to the catalog: {error}");
        }
    }
}

/// Whether it is worth asking the engines.
fn may_be_due(supervisor: &Supervisor) -> bool {
    let mut summaries = supervisor.views().all().iter().map(|view| &view.report.summary);
    summaries.any(|summary| summary.has_reports || summary.slots_move)
        || supervisor.catalog().is_some_and(|catalog| catalog.shards.iter().any(|shard| !shard.leaving.is_empty()))
}

fn of_engine(Scope { engine, .. }: Scope<'_>) -> Vec<CatalogCommand> {
    let Some(catalog) = engine.catalog() else { return Vec::new() };
    engine.replicas().flat_map(|replica| due(replica, catalog)).take(COMMANDS_MAX).collect()
}
