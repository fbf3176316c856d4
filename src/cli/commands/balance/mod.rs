//! `pontoon balance`: spreads leaders evenly over hosts, with the fewest transfers (`topology::balance`).
//!
//! After each leadership transfer, the command polls the nodes and plans again, which takes concurrent changes into account. The remainder
//! of an optimal plan is also optimal, so replanning adds no transfers.

mod redis_cluster;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;

use crate::cli::args::BalanceArgs;
use crate::cli::status::balance::{BalanceView, TransferOutcome, TransferView};
use crate::cli::status::gather::catalog_of;
use crate::cli::{print, print_json};
use crate::cluster::client::operator::{Operator, Target};
use crate::cluster::scheduler::leaders::Leaders;
use crate::net::{Clock, Moment};
use crate::protocol::internal::control::{ControlReply, ControlRequest, LeadersReport};
use crate::topology::balance::{Placement, Situation, Transfer, Weigh};
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, NodeName};

/// The polling interval while waiting for a transfer to take effect.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before polling again: a newly elected leader does not yet know which followers could take over.
const NEWS_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for a node's response.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// After this many consecutive refusals, the failure is considered permanent.
const REFUSALS_MAX: u32 = 5;

pub async fn run(args: &BalanceArgs) -> anyhow::Result<()> {
    if let Some(seed) = &args.redis_cluster {
        return redis_cluster::run(args, seed).await;
    }
    let (operator, _, gathered) = args.files.gather("balance").await?;
    let catalog = catalog_of(&gathered)?.clone();
    let weigh = args.weigh.unwrap_or(catalog.balance.weigh);
    let (targets, timeout) = (gathered.targets(), Duration::from_millis(args.timeout_ms));
    let hands = Transfers { operator, catalog, targets, weigh, timeout, clock: Clock::system() };
    let (leaders, placement) = hands.poll_settled().await;
    let mut view = BalanceView::of(&leaders.situation, &placement, weigh);
    if !args.output.json {
        print(&view.text())?;
    }
    let failed = if args.dry_run {
        None
    } else if placement.transfers.is_empty() {
        unknown_leader(&leaders.situation)
    } else {
        view.transfers.clear();
        hands.carry_out((leaders, placement), &mut view.transfers, args.output.json).await?
    };
    conclude(args, &view, failed, "leaders")
}

/// A silent node leads nothing in a plan, so a plan without transfers shows balance only if all leaders are known.
fn unknown_leader(situation: &Situation) -> Option<String> {
    let shard = situation.shards.iter().find(|shard| shard.leader.is_none())?;
    Some(format!("shard {} has no leader that answers", shard.name))
}

/// Prints the result. `what` names the things that were balanced, and `stopped` is the reason for an early stop.
fn conclude(args: &BalanceArgs, view: &BalanceView, stopped: Option<String>, what: &str) -> anyhow::Result<()> {
    if args.output.json {
        print_json(view)?;
    }
    match stopped {
        Some(reason) => bail!("stopped: {reason}"),
        None if args.dry_run || args.output.json || view.transfers.is_empty() => Ok(()),
        None => print(&format!("{} done: {what} are balanced", view.transfers.len())),
    }
}

/// Polls the nodes for their leaders, and executes leadership transfers.
struct Transfers {
    operator: Operator,
    catalog: Catalog,
    targets: Vec<Target>,
    weigh: Weigh,
    timeout: Duration,
    clock: Clock,
}

impl Transfers {
    async fn look(&self) -> (Leaders, Placement) {
        let answers = self.operator.ask_all_within(&self.targets, &ControlRequest::Leaders, NODE_TIMEOUT).await;
        let reports = self.targets.iter().zip(answers).filter_map(|(target, answer)| match answer {
            Ok(ControlReply::Leaders(report)) => Some((target.node.clone(), report)),
            _ => None,
        });
        let reports: BTreeMap<NodeName, LeadersReport> = reports.collect_map();
        let leaders = Leaders::of(&self.catalog, &reports);
        let placement = Placement::of(&leaders.situation, self.weigh);
        (leaders, placement)
    }

    /// Like `look`, but polls again while the plan is empty and a newly elected leader's information is incomplete.
    async fn poll_settled(&self) -> (Leaders, Placement) {
        let began = self.clock.now();
        loop {
            let (leaders, placement) = self.look().await;
            if !placement.transfers.is_empty() || !leaders.has_new() || self.is_over(began) {
                return (leaders, placement);
            }
            tokio::time::sleep(NEWS_INTERVAL).await;
        }
    }

    fn is_over(&self, began: Moment) -> bool {
        self.clock.now().since(began) >= self.timeout
    }

    /// Executes the transfers one at a time. Returns the reason if it stopped early.
    async fn carry_out(
        &self,
        (mut leaders, mut placement): (Leaders, Placement),
        done: &mut Vec<TransferView>,
        is_quiet: bool,
    ) -> anyhow::Result<Option<String>> {
        let mut refusals = 0;
        while let Some(transfer) = placement.transfers.first() {
            let began = self.clock.now();
            let mut shown = TransferView::planned(&leaders.situation, *transfer);
            let failed = match self.ask(&leaders, *transfer, &placement).await {
                Ok(()) => self.wait(transfer.shard, transfer.to).await.err(),
                Err(refused) if refusals < REFUSALS_MAX => {
                    // The cluster has changed since the last poll, so poll and plan again.
                    tracing::debug!("{}: {refused}", shown.text());
                    refusals += 1;
                    tokio::time::sleep(NEWS_INTERVAL).await;
                    (leaders, placement) = self.poll_settled().await;
                    continue;
                }
                Err(refused) => Some(refused),
            };
            refusals = 0;
            shown.took_ms = Some(self.clock.now().since(began).as_millis() as u64);
            shown.outcome = failed.clone().map_or(TransferOutcome::Done, TransferOutcome::Failed);
            if !is_quiet {
                print(&shown.text())?;
            }
            done.push(shown.clone());
            if let Some(reason) = failed {
                return Ok(Some(format!("shard {}: {reason}", shown.shard)));
            }
            (leaders, placement) = self.poll_settled().await;
        }
        let unsettled = leaders.has_new().then(|| "a new leader has not reported its followers in time".to_owned());
        Ok(unknown_leader(&leaders.situation).or(unsettled))
    }

    async fn ask(&self, leaders: &Leaders, transfer: Transfer, placement: &Placement) -> Result<(), String> {
        let (from, shard) = (&leaders.nodes[transfer.from], leaders.shards[transfer.shard]);
        let (to, leader) =
            leaders.place(&self.catalog, transfer.shard, transfer.to).ok_or("the node has no replica of it")?;
        let target = self.targets.iter().find(|target| target.node == *from).ok_or("its leader's node is not known")?;
        let reason = placement.reason(&leaders.situation, transfer);
        let request = ControlRequest::GiveLeadership { shard, to, term: leader.term, reason, is_urgent: false };
        match self.operator.ask(target, &request).await {
            Ok(ControlReply::Done) => Ok(()),
            Ok(other) => Err(format!("unexpected response: {other:?}")),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Waits until the candidate leads.
    async fn wait(&self, shard: usize, to: usize) -> Result<(), String> {
        let began = self.clock.now();
        loop {
            let (leaders, _) = self.look().await;
            if leaders.situation.shards[shard].leader == Some(to) {
                return Ok(());
            }
            if self.is_over(began) {
                return Err(format!(
                    "node {} does not lead it after {} ms",
                    leaders.nodes[to],
                    self.timeout.as_millis()
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
