//! Runs the planner of automatic placement on the catalog's leader: it polls all nodes, and proposes the decisions.
//!
//! Around an election there may briefly be two planners. The catalog refuses a decision whose premise no longer holds.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::client::feasibility::reports_in;
use crate::cluster::scheduler::autopilot::{Facts, History, Round};
use crate::net::{Moment, spawn_blocking};
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::shell::telemetry::metrics::{AutopilotStats, NodeMetrics};
use crate::protocol::internal::control::ControlRequest;
use crate::topology::{Catalog, CatalogCommand, Term};

/// How often it checks whether a round is due.
const LOOK: Duration = Duration::from_millis(250);
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while replicas are moving. The end of a move also starts a round at once.
const ROUND_INTERVAL_BUSY: Duration = Duration::from_secs(1);
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs forever. The planner's clock runs `speed` times as fast as real time.
pub async fn run(shared: SharedNode, metrics: Arc<NodeMetrics>, speed: u32) {
    loop {
        let idle_sleep = shared.borrow().idle_sleep();
        idle_sleep.pause(LOOK).await;
        let term = leads(&shared.borrow(), has_placement).map(|(term, _)| term);
        if let Some(term) = term {
            plan_during(&shared, &metrics, term, speed).await;
            metrics.autopilot.store(None);
        }
    }
}

const fn has_placement(catalog: &Catalog) -> bool {
    catalog.autopilot.placement.is_some()
}

/// The term and the catalog, if this node leads a catalog that needs a planner.
pub(super) fn leads(node: &Node, needs_planner: fn(&Catalog) -> bool) -> Option<(Term, Arc<Catalog>)> {
    let group =
        node.supervisor().catalog_replica().map(|replica| replica.group()).filter(|group| group.leads_surely())?;
    let catalog = node.supervisor().catalog().filter(|catalog| needs_planner(catalog))?;
    Some((group.term(), Arc::clone(catalog)))
}

async fn plan_during(shared: &SharedNode, metrics: &NodeMetrics, term: Term, speed: u32) {
    let (clock, idle_sleep) = (shared.borrow().clock().clone(), shared.borrow().idle_sleep());
    let current = || leads(&shared.borrow(), has_placement).filter(|(now, _)| *now == term).map(|(_, catalog)| catalog);
    let (began, mut history) = (clock.now(), History::default());
    let (mut due, mut planned): (Moment, Option<Arc<Catalog>>) = (began, None);
    while let Some(catalog) = current() {
        if clock.now() < due && planned.as_ref().is_some_and(|planned| planned.is_same_but_for_slots(&catalog)) {
            idle_sleep.pause(LOOK).await;
            continue;
        }
        // The catalog is older than the reports, so a change that it has as complete is complete in them too.
        let (operator, targets) = (shared.borrow().operator(), shared.borrow().targets());
        let reports =
            reports_in(operator.ask_all_within(&targets, &ControlRequest::BriefStatus, RESPONSE_TIMEOUT).await);
        let (now, now_ms, seen) =
            (Moment::at(clock.now().since(began) * speed), clock.wall().get(), Arc::clone(&catalog));
        let planning = spawn_blocking(move || {
            let mut facts = Facts::of(&seen, &reports);
            history.observe(&seen, &mut facts, now);
            (history, Round::of(&seen, &facts, now_ms))
        });
        let (kept, Round { commands, report }) = match planning.await {
            Ok(result) => result,
            Err(error) => return tracing::error!("the planner of replicas starts over: {error}"),
        };
        let is_busy = report.queued > 0 || !report.running.is_empty();
        due = clock.now() + if is_busy { ROUND_INTERVAL_BUSY } else { ROUND_INTERVAL } / speed;
        let paused_ms = catalog.autopilot.pauses_at(now_ms).map(|pause| now_ms.saturating_sub(pause.since_ms)).max();
        let stats =
            AutopilotStats { round: report, decided: catalog.autopilot.decided, paused_ms: paused_ms.unwrap_or(0) };
        metrics.autopilot.store(Some(Arc::new(stats)));
        (history, planned) = (kept, Some(catalog));
        if !commands.is_empty() && current().is_some() {
            propose(shared, commands).await;
        }
        idle_sleep.pause(LOOK).await;
    }
}

/// Proposes decisions to this node's own replica of the catalog.
pub(super) async fn propose(shared: &SharedNode, commands: Vec<CatalogCommand>) {
    let (operator, name) = (shared.borrow().operator(), shared.borrow().name().clone());
    let own = Vec::from_iter(shared.borrow().target(&name));
    if let Err(error) = operator.ask_leader(&own, &ControlRequest::Report { commands }).await {
        tracing::warn!("cannot propose the autopilot's decisions: {error}");
    }
}
