//! A consistent cut across all shards: a mark in each log, placed so that no cross-shard operation straddles the cut.
//!
//! Every leader pauses: it starts no cross-shard transaction, freezes no slot, and reports when those in progress have finished. All other
//! requests continue. Once all leaders are paused, each logs a mark and resumes. This takes a few commits.
//!
//! A cut is valid if every leader stayed paused until all marks were logged, and was still the leader then. A second mark in the same term
//! proves this. It is needed because a deposed leader may not know yet that it was replaced.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::operator::{Operator, OperatorConnection, OperatorError, Target};
use super::{ASK_INTERVAL, CutError, Exporter};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::internal::export::{ExportAnswer, ExportContents, ExportDialect, ExportPlan, ExportRequest};
use crate::protocol::reports::verification::MarkId;
use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, SLOT_COUNT, ShardId, ShardName, Term};

/// The timeout for asking a node which shards it leads, or telling it which snapshots to retain.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// A consistent cut, and the leaders that retain their shards' snapshots at it.
#[derive(Debug)]
pub struct MarkCut {
    pub operator: Operator,
    pub plan: ExportPlan,
    pub shards: Vec<CutShard>,
    /// The shards without a leader that it leaves out.
    pub skipped: Vec<(ShardId, ShardName)>,
    id: MarkId,
    /// The nodes that have answered.
    nodes: Vec<Target>,
}

/// A shard, and the leader that retains its snapshot.
#[derive(Clone, Debug)]
pub struct CutShard {
    pub shard: ShardId,
    pub leader: Target,
    pub contents: ExportContents,
}

/// A connection to a shard's leader, and the results of the steps so far.
struct Leader {
    shard: ShardId,
    target: Target,
    connection: Option<OperatorConnection>,
    term: Option<Term>,
    contents: Option<ExportContents>,
}

/// A step that all leaders take concurrently.
#[derive(Clone, Copy)]
enum CutStep {
    Connect,
    StandStill,
    Mark(MarkId),
    GoOn,
    Begin(ExportPlan),
}

impl MarkCut {
    /// Makes one attempt at a cut.
    pub async fn make(
        exporter: &Exporter,
        dialect: ExportDialect,
        is_probe: bool,
        may_skip: bool,
    ) -> Result<Self, CutError> {
        let (catalog, nodes, mut leaders) = find_leaders(exporter).await?;
        let leaderless = catalog.data_shards().iter().filter(|shard| leaders.iter().all(|it| it.shard != shard.id));
        let skipped = Vec::from_iter(leaderless.map(|shard| (shard.id, shard.name.clone())));
        if let Some((_, name)) = skipped.first().filter(|_| !may_skip || leaders.is_empty()) {
            return Err(CutError::NoLeader(name.clone()));
        }
        let Exporter { modules, functions_only, databases, .. } = *exporter;
        let plan = ExportPlan { dialect, modules, spread: catalog.spread, functions_only, is_probe, databases };
        let (id, proof) = (MarkId(exporter.entropy.next()), MarkId(exporter.entropy.next()));
        let mut cut = Self { operator: exporter.operator.clone(), plan, shards: Vec::new(), skipped, id, nodes };
        cut.step(&mut leaders, CutStep::Connect).await?;
        let marked = async {
            cut.step(&mut leaders, CutStep::StandStill).await?;
            cut.step(&mut leaders, CutStep::Mark(id)).await
        };
        let marked = marked.await;
        // Resume even after a failure, because clients are waiting.
        let mut made = marked.and(cut.step(&mut leaders, CutStep::GoOn).await);
        if made.is_ok() {
            made = cut.step(&mut leaders, CutStep::Mark(proof)).await;
            cut.keep(proof, &[]).await;
        }
        if made.is_ok() {
            made = cut.step(&mut leaders, CutStep::Begin(plan)).await;
        }
        let shard = |it: Leader| Some(CutShard { shard: it.shard, leader: it.target, contents: it.contents? });
        cut.shards = leaders.into_iter().filter_map(shard).collect();
        let made = made.and_then(|()| cut.has_each_slot_once());
        cut.keep_from(if made.is_ok() { 0 } else { cut.shards.len() }).await;
        made.map(|()| cut)
    }

    pub async fn ask(
        &self,
        connection: &mut OperatorConnection,
        question: ExportRequest,
    ) -> Result<(ExportAnswer, Vec<u8>), OperatorError> {
        ask(connection, self.id, question).await
    }

    /// Tells the nodes to retain the snapshots of `shards[first..]`, and to release the others.
    pub async fn keep_from(&self, first: usize) {
        self.keep(self.id, &self.shards[first..]).await;
    }

    async fn keep(&self, id: MarkId, kept: &[CutShard]) {
        let mut told = JoinSet::new();
        for node in self.nodes.iter().cloned() {
            let shards = kept.iter().filter(|it| it.leader.node == node.node).map(|it| it.shard).collect();
            let (operator, request) =
                (self.operator.clone(), ControlRequest::Export { id, question: ExportRequest::Keep(shards) });
            told.spawn(async move { operator.ask_all_within(&[node], &request, NODE_TIMEOUT).await });
        }
        // A node that misses this releases its snapshots on a timeout, and reports that if they are read.
        told.join_all().await;
    }

    /// Runs one step on all leaders, and waits until each has answered or failed.
    async fn step(&self, leaders: &mut Vec<Leader>, step: CutStep) -> Result<(), CutError> {
        let (mut steps, operator, id) = (JoinSet::new(), Arc::new(self.operator.clone()), self.id);
        for mut leader in leaders.drain(..) {
            let (operator, skipped) = (Arc::clone(&operator), Vec::from_iter(self.skipped.iter().map(|it| it.0)));
            steps.spawn(async move { (leader.take(step, &operator, id, skipped).await, leader) });
        }
        let (outcomes, back): (Vec<_>, Vec<_>) = steps.join_all().await.into_iter().unzip();
        *leaders = back;
        leaders.compact_sort_by_key(|leader| leader.shard);
        outcomes.into_iter().collect::<Result<(), OperatorError>>().map_err(CutError::Node)
    }

    fn has_each_slot_once(&self) -> Result<(), CutError> {
        let mut owners = vec![0_u32; SLOT_COUNT];
        self.shards.iter().flat_map(|shard| &shard.contents.slots).for_each(|slot| owners[slot.index()] += 1);
        match owners.iter().position(|owners| *owners > 1 || *owners == 0 && self.skipped.is_empty()) {
            Some(slot) => Err(CutError::SlotOwners { slot, owners: owners[slot] }),
            None => Ok(()),
        }
    }
}

impl Leader {
    async fn take(
        &mut self,
        step: CutStep,
        operator: &Operator,
        id: MarkId,
        skipped: Vec<ShardId>,
    ) -> Result<(), OperatorError> {
        let shard = self.shard;
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => self.connection.insert(operator.connect(&self.target).await?),
        };
        let question = match step {
            CutStep::Connect => return Ok(()),
            CutStep::Mark(id) => {
                return match connection.ask(&ControlRequest::Mark { shard, id }).await? {
                    ControlReply::Marked(place) if Some(place.term) == self.term => Ok(()),
                    _ => Err(self.target.refused("it no longer leads the shard")),
                };
            }
            CutStep::StandStill if skipped.is_empty() => ExportRequest::StandStill(shard),
            CutStep::StandStill => ExportRequest::StandStillWithout(shard, skipped),
            CutStep::GoOn => ExportRequest::GoOn(shard),
            CutStep::Begin(plan) => ExportRequest::Begin(shard, plan),
        };
        loop {
            match ask(connection, id, question.clone()).await?.0 {
                ExportAnswer::Pending => sleep(ASK_INTERVAL).await,
                ExportAnswer::Still(term) if *self.term.get_or_insert(term) == term => return Ok(()),
                ExportAnswer::Contents(contents) => {
                    self.contents = Some(contents);
                    return Ok(());
                }
                _ => return Err(self.target.refused("it no longer leads the shard")),
            }
        }
    }
}

async fn ask(
    connection: &mut OperatorConnection,
    id: MarkId,
    question: ExportRequest,
) -> Result<(ExportAnswer, Vec<u8>), OperatorError> {
    match connection.ask_for_bytes(&ControlRequest::Export { id, question }).await? {
        (ControlReply::Export(answer), bytes) => Ok((answer, bytes)),
        _ => Err(connection.target().refused("a response to a different request")),
    }
}

/// The newest catalog, the nodes that answer, and the leaders.
async fn find_leaders(exporter: &Exporter) -> Result<(Catalog, Vec<Target>, Vec<Leader>), CutError> {
    let Exporter { operator, targets, .. } = exporter;
    let answers = operator.ask_all_within(targets, &ControlRequest::Catalog, NODE_TIMEOUT).await;
    let (answers, failures): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
    let problem = failures.into_iter().find_map(Result::err);
    let catalogs = answers.into_iter().filter_map(|answer| match answer {
        Ok(ControlReply::Catalog(catalog)) => catalog,
        _ => None,
    });
    let catalog = catalogs.max_by_key(|catalog| catalog.revision);
    let catalog = catalog.ok_or_else(|| problem.map_or(CutError::NoCluster, CutError::Node))?;
    let known = |node| targets.iter().find(|target| target.node == node).cloned();
    let all = catalog
        .nodes
        .iter()
        .map(|(node, record)| known(node.clone()).unwrap_or_else(|| Target::at(node.clone(), record.addr.clone())));
    let all: Vec<Target> = all.collect();
    let answers = operator.ask_all_within(&all, &ControlRequest::Leaders, NODE_TIMEOUT).await;
    let reports = all.into_iter().zip(answers).filter_map(|(target, answer)| match answer {
        Ok(ControlReply::Leaders(report)) => Some((target, report.leading)),
        _ => None,
    });
    let reports: Vec<_> = reports.collect();
    let mut leaders = Vec::new();
    for record in catalog.data_shards() {
        let claims = reports.iter().flat_map(|(target, leading)| leading.iter().map(move |it| (target, it)));
        let leader = claims.filter(|(_, it)| it.shard == record.id).max_by_key(|(_, it)| it.term);
        let Some((target, _)) = leader else { continue };
        leaders.push(Leader { shard: record.id, target: target.clone(), connection: None, term: None, contents: None });
    }
    Ok((*catalog, reports.into_iter().map(|(target, _)| target).collect(), leaders))
}
