//! Measures slots once a minute on the catalog's leader, and proposes what the planner of slots decides. Also answers that request.
//!
//! It runs without `[placement]` too, so that `status` can show uneven shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::autopilot::{RESPONSE_TIMEOUT, leads, propose};
use crate::cluster::client::feasibility::reports_in;
use crate::cluster::scheduler::autopilot::{Facts, SlotHistory, SlotRound};
use crate::net::{Moment, spawn_blocking};
use crate::node::shell::runtime::SharedNode;
use crate::node::shell::telemetry::metrics::NodeMetrics;
use crate::node::shell::telemetry::survey::Survey;
use crate::node::workers::Scope;
use crate::protocol::internal::control::{ControlReply, ControlRequest, NodeReport};
use crate::protocol::reports::slots::SlotLoadReport;
use crate::topology::compact::CollectMap;
use crate::topology::{NodeName, ShardId, Term};

/// How often it checks whether it leads, and whether a round is due.
const LOOK: Duration = Duration::from_millis(500);
const FIRST_ROUND_AFTER: Duration = Duration::from_secs(10);
const ROUND_INTERVAL: Duration = Duration::from_secs(60);

/// Runs forever. The planner's clock runs `speed` times as fast as real time.
pub async fn run(shared: SharedNode, metrics: Arc<NodeMetrics>, speed: u32, work_floor: u32) {
    loop {
        let idle_sleep = shared.borrow().idle_sleep();
        idle_sleep.pause(LOOK).await;
        let term = leads(&shared.borrow(), |_| true).map(|(term, _)| term);
        if let Some(term) = term {
            plan_during(&shared, &metrics, term, speed, SlotHistory::new(speed, work_floor)).await;
            metrics.slots.store(None);
        }
    }
}

async fn plan_during(shared: &SharedNode, metrics: &NodeMetrics, term: Term, speed: u32, mut history: SlotHistory) {
    let (clock, idle_sleep) = (shared.borrow().clock().clone(), shared.borrow().idle_sleep());
    let current = || leads(&shared.borrow(), |_| true).filter(|(now, _)| *now == term).map(|(_, catalog)| catalog);
    let began = clock.now();
    let mut due = began + FIRST_ROUND_AFTER / speed;
    while let Some(catalog) = current() {
        if clock.now() < due {
            idle_sleep.pause(LOOK.min(due.since(clock.now()))).await;
            continue;
        }
        due = clock.now() + ROUND_INTERVAL / speed;
        let now = Moment::at(clock.now().since(began) * speed);
        let (loads, reports) = poll(shared).await;
        let now_ms = clock.wall().get();
        let planning = spawn_blocking(move || {
            history.observe(&catalog, loads, &cpu_limited(&reports), now, now_ms);
            let round = SlotRound::of(&catalog, &Facts::as_planned(&catalog, &reports), &mut history, now_ms);
            (history, round)
        });
        let (kept, SlotRound { command, report }) = match planning.await {
            Ok(result) => result,
            Err(error) => return tracing::error!("the planner of slots starts over: {error}"),
        };
        history = kept;
        metrics.slots.store(Some(Arc::new(report)));
        if let Some(command) = command.filter(|_| current().is_some()) {
            propose(shared, vec![command]).await;
        }
    }
}

async fn poll(shared: &SharedNode) -> (BTreeMap<NodeName, SlotLoadReport>, Vec<NodeReport>) {
    let (operator, targets) = (shared.borrow().operator(), shared.borrow().targets());
    let request = ControlRequest::BriefStatus;
    let (loads, reports) = tokio::join!(
        operator.ask_all_within(&targets, &ControlRequest::SlotLoad, RESPONSE_TIMEOUT),
        operator.ask_all_within(&targets, &request, RESPONSE_TIMEOUT),
    );
    let loads = targets.iter().zip(loads).filter_map(|(target, reply)| match reply {
        Ok(ControlReply::SlotLoad(load)) => Some((target.node.clone(), load)),
        _ => None,
    });
    (loads.collect_map(), reports_in(reports))
}

/// The shards that another shard could relieve, because their nodes have idle threads.
fn cpu_limited(reports: &[NodeReport]) -> BTreeSet<ShardId> {
    let limits = reports.iter().filter_map(|report| report.cpu.as_ref()).flat_map(|cpu| &cpu.limits);
    limits.filter(|limit| !limit.lacks_threads).filter_map(|limit| limit.shards.first().copied()).collect()
}

/// This node's measurements.
pub async fn report(shared: &SharedNode, uptime: Duration) -> SlotLoadReport {
    let work = shared.borrow().supervisor().resources().slot_work.clone();
    let mut report = SlotLoadReport {
        up_ms: uptime.as_millis() as u64,
        work: work.totals(),
        busy_keys: work.busy_keys(),
        ..SlotLoadReport::default()
    };
    for part in Survey::of(shared, sizes).await.answers {
        report.led.extend(part.led);
        report.bytes.extend(part.bytes);
        report.large_keys.extend(part.large_keys);
    }
    report
}

fn sizes(Scope { engine, .. }: Scope<'_>) -> SlotLoadReport {
    let mut report = SlotLoadReport::default();
    for replica in engine.replicas().filter(|replica| replica.group().leads()) {
        let Some(keyspace) = replica.keyspace() else { continue };
        let sizes = Vec::from_iter(keyspace.slot_sizes().map(|(slot, it)| (slot, it.bytes)).filter(|it| it.1 > 0));
        let total: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
        if let Some((slot, _)) = sizes.iter().find(|(_, bytes)| 2 * bytes > total) {
            report.large_keys.extend(keyspace.sample_by_size(*slot));
        }
        report.led.push(replica.shard());
        report.bytes.extend(sizes);
    }
    report
}
