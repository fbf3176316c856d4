//! Serves queues with `ORPHAN yes` while their replica has no leader. The node hands out tasks that are due, stores the results, and
//! offers them to the owner of their slot until it has merged them.
//!
//! Invariants: a result is on disk before it is acknowledged. A replica hands out a task once per deadline and outage.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Requester;
use crate::keyspace::{OrphanCursor, OrphanQueue};
use crate::net::{lock, spawn_blocking, spawn_local};
use crate::node::shell::data_dir::OrphanResults;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::workers::{ConnectionId, Scope};
use crate::protocol::command::TakeRequest;
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::internal::frame::{FrameError, Kind, split_numbered};
use crate::protocol::internal::orphan::{OrphanRequest, OrphanResult};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::compact::{CollectMap, CompactSort};
use crate::topology::{Database, LogIndex, ShardId};

const OFFER_INTERVAL: Duration = Duration::from_millis(250);
/// The data limit for one result, and for all results of one offer.
const DATA_BYTES_MAX: usize = OrphanQueue::DATA_BYTES_MAX;
const OFFERED_MAX: usize = 512;

/// A node's state for leaderless queues.
#[derive(Clone, Debug)]
pub struct Orphans {
    /// Shared with the engines, which use it only for replicas without a leader.
    tasks: Arc<Mutex<Tasks>>,
}

#[derive(Debug)]
struct Tasks {
    results: OrphanResults,
    /// How far each queue has been handed out, with the applied index for which that holds.
    cursors: BTreeMap<(Database, Vec<u8>), (LogIndex, OrphanCursor)>,
}

/// A proxy's request.
struct Question {
    database: Database,
    resp3: bool,
    request: Vec<u8>,
    spans: Vec<Span>,
}

enum Outcome {
    /// An empty reply makes the request wait for a leader.
    Reply(Vec<u8>),
    /// A result that must be stored before it is acknowledged.
    Released(OrphanResult),
    NothingDue,
}

impl Orphans {
    pub fn new(results: OrphanResults) -> Self {
        Self { tasks: Arc::new(Mutex::new(Tasks { results, cursors: BTreeMap::new() })) }
    }

    /// Handles a proxy's request. Fails if the request is malformed.
    pub fn handle(
        &self,
        node: &Node,
        shared: &SharedNode,
        key: ConnectionId,
        payload: &[u8],
    ) -> Result<(), FrameError> {
        let ((id, question), mut spans) = (split_numbered(payload)?, Vec::new());
        let question = OrphanRequest::decoded(question)
            .filter(|it| parse_array(it.request, &mut spans).is_ok() && spans.len() > 1);
        let OrphanRequest { database, resp3, request } =
            question.ok_or(FrameError::Malformed("request to a leaderless replica"))?;
        let Some(from) = Requester::of(node, key, id) else { return Ok(()) };
        let (shared, question) =
            (Rc::clone(shared), Arc::new(Question { database, resp3, request: request.to_vec(), spans }));
        let tasks = Arc::clone(&self.tasks);
        spawn_local(async move {
            match answer(&shared, &tasks, &question).await {
                Some(Outcome::Reply(reply)) => from.send(Kind::Orphan, &reply),
                Some(Outcome::Released(result)) => drop(spawn_blocking(move || store(&tasks, result, from))),
                Some(Outcome::NothingDue) => from.send(Kind::Orphan, b"*0\r\n"),
                None => from.send(Kind::Orphan, &[]),
            }
        });
        Ok(())
    }

    /// Offers results for as long as the node runs.
    pub async fn offer(self, shared: SharedNode) {
        let tasks = self.tasks;
        loop {
            let idle_sleep = shared.borrow().idle_sleep();
            idle_sleep.pause(OFFER_INTERVAL).await;
            let offers = offers(&shared.borrow(), &lock(&tasks));
            for (shard, results) in offers {
                let (operator, mut targets, files) = {
                    let node = shared.borrow();
                    (node.operator(), node.targets(), lock(&tasks).results.files.clone())
                };
                let catalog = shared.borrow().supervisor().catalog().cloned();
                let record = catalog.as_ref().and_then(|catalog| catalog.shard(shard));
                targets.retain(|target| {
                    record.is_some_and(|it| it.all_replicas().any(|replica| replica.node == target.node))
                });
                let request = ControlRequest::OfferResults { shard, results: results.clone() };
                let Ok(ControlReply::Settled(settled)) = operator.ask_leader(&targets, &request).await else {
                    continue;
                };
                let done: Vec<_> =
                    results.into_iter().zip(settled).filter(|(_, is_settled)| *is_settled).map(|(it, _)| it).collect();
                done.iter().for_each(|result| lock(&tasks).results.forget(result));
                let removed = spawn_blocking(move || done.iter().try_for_each(|result| files.remove(result))).await;
                if let Ok(Err(error)) = removed {
                    tracing::warn!("cannot remove a merged task result from disk: {error}");
                }
            }
        }
    }
}

/// Writes a result to disk, and then acknowledges it.
fn store(tasks: &Mutex<Tasks>, result: OrphanResult, from: Requester) {
    let files = lock(tasks).results.files.clone();
    match files.write(&result) {
        Ok(()) => {
            lock(tasks).results.keep(result);
            from.send(Kind::Orphan, b":1\r\n");
        }
        Err(error) => {
            tracing::warn!("cannot save a task result: {error}");
            from.send(Kind::Orphan, &[]);
        }
    }
}

impl Question {
    fn args(&self) -> Args<'_> {
        Args::new(&self.request, &self.spans)
    }
}

impl Tasks {
    fn take(
        &mut self,
        queue: OrphanQueue<'_>,
        key: (Database, &[u8]),
        (applied, date_ms): (LogIndex, u64),
        count: usize,
    ) -> Vec<OrphanResult> {
        let cursor = self.cursors.entry((key.0, key.1.into())).or_default();
        if cursor.0 != applied {
            *cursor = (applied, OrphanCursor::default());
        }
        let mut tasks = queue.next_due(&mut cursor.1, date_ms, count);
        tasks.extend(self.results.take_due(key, queue.horizon_ms(date_ms), count.saturating_sub(tasks.len())));
        tasks.retain(|task| queue.get(&task.id).is_some_and(|copy| self.results.latest(copy) == *task));
        tasks
    }
}

/// `None` if the request must wait for a leader.
async fn answer(shared: &SharedNode, tasks: &Arc<Mutex<Tasks>>, question: &Arc<Question>) -> Option<Outcome> {
    let args = question.args();
    if !args.is(0, "task.take") {
        return ask_engines(shared, tasks, question, args.get(1)).await;
    }
    let (take, mut has_all) = (TakeRequest::parse(args).ok()?, true);
    for key in take.queues(args) {
        match ask_engines(shared, tasks, question, key).await {
            Some(Outcome::NothingDue) => {}
            None => has_all = false,
            taken => return taken,
        }
    }
    // A non-blocking take does not wait for a leader either.
    (has_all && !take.waits).then_some(Outcome::NothingDue)
}

/// Asks the engines with leaderless replicas in turn, until one has the queue `key`. The catalog may not know the slot's latest owner.
async fn ask_engines(
    shared: &SharedNode,
    tasks: &Arc<Mutex<Tasks>>,
    question: &Arc<Question>,
    key: &[u8],
) -> Option<Outcome> {
    let mut shards: Vec<ShardId> = {
        let node = shared.borrow();
        let views = node.supervisor().views().all().iter().filter(|view| !view.is_stalled());
        let leaderless =
            views.filter_map(|view| view.report.summary.replicas.iter().find(|it| it.status.leader.is_none()));
        leaderless.map(|replica| replica.status.shard).collect()
    };
    if let Some(catalog) = shared.borrow().supervisor().catalog() {
        let (node, owner) = (shared.borrow(), catalog.range_of(question.database.slot(key)).owner);
        shards.compact_sort_by_key(|shard| node.engines().index_of(*shard) != node.engines().index_of(owner));
    }
    for shard in shards {
        let (question, key, tasks) = (Arc::clone(question), key.to_vec(), Arc::clone(tasks));
        let outcome = shared.borrow().call(shard, move |scope| answer_in(scope, &question, &key, &tasks));
        if let Some(outcome) = outcome.await? {
            return Some(outcome);
        }
    }
    None
}

/// Answers for the queue `key`, if a leaderless replica of this engine has it.
fn answer_in(
    Scope { engine, now, wall, .. }: Scope<'_>,
    question: &Question,
    key: &[u8],
    tasks: &Mutex<Tasks>,
) -> Option<Outcome> {
    let (database, args, mut reply) = (question.database, question.args(), Vec::new());
    let (replica, queue) = engine
        .replicas()
        .filter(|replica| replica.is_long_without_leader(now))
        .find_map(|replica| Some((replica, replica.keyspace()?.orphan_queue(database, key)?)))?;
    if args.is(0, "task.take") {
        let (shard, count) = (replica.shard(), TakeRequest::parse(args).ok()?.count);
        let taken = lock(tasks).take(queue, (database, key), (replica.applied(), wall.get()), count);
        if taken.is_empty() {
            return Some(Outcome::NothingDue);
        }
        queue.write_taken(&taken, &mut ReplyWriter::new(&mut reply, question.resp3));
        engine.replica_mut(shard)?.counts_mut().orphan_tasks += taken.len() as u64;
    } else if args.is(0, "task.get") {
        write_data(queue, args, &lock(tasks).results, &mut ReplyWriter::new(&mut reply, question.resp3));
    } else if let Some(result) = released(queue, args, &lock(tasks).results) {
        return Some(Outcome::Released(result));
    }
    Some(Outcome::Reply(reply))
}

/// Answers `TASK.GET`, unless the reply is so large that it must wait for a leader.
fn write_data(queue: OrphanQueue<'_>, args: Args<'_>, results: &OrphanResults, reply: &mut ReplyWriter<'_>) {
    let (mut found, mut bytes) = (Vec::new(), 0);
    for id in args.from(2) {
        let data = queue.get(id).map(|task| results.latest(task).data);
        bytes += data.as_ref().map_or(0, Vec::len);
        if bytes > OrphanQueue::ANSWER_BYTES_MAX {
            return;
        }
        found.push(data);
    }
    reply.array(found.len());
    for data in found {
        match data {
            Some(data) => reply.bulk(&data),
            None => reply.null(),
        }
    }
}

/// Only a `RELEASE` with a later deadline can be merged. Others wait for a leader.
fn released(queue: OrphanQueue<'_>, args: Args<'_>, results: &OrphanResults) -> Option<OrphanResult> {
    let number = |at: usize| u64::try_from(parse_i64(args.from(at).next()?)?).ok();
    let option = |word| (4..args.len() - 1).step_by(2).find(|at| args.is(*at, word)).map(|at| at + 1);
    let (token, deadline_ms, data) = (number(3)?, number(option("deadline")?)?, option("data").map(|at| args.get(at)));
    let is_plain = args.is(0, "task.release") && args.len() == if data.is_some() { 8 } else { 6 };
    let before = results.latest(queue.get(args.get(2)).filter(|_| is_plain && queue.counts(args.get(2), token))?);
    let is_new = deadline_ms > before.deadline_ms || deadline_ms == before.deadline_ms && results.has(&before);
    let result = OrphanResult { deadline_ms, data: data.map_or_else(|| before.data.clone(), Vec::from), ..before };
    (is_new && results.has_room() && result.data.len() <= DATA_BYTES_MAX).then_some(result)
}

/// The next batch of results to offer to each shard.
fn offers(node: &Node, tasks: &Tasks) -> BTreeMap<ShardId, Vec<OrphanResult>> {
    let mut offers: BTreeMap<ShardId, (usize, Vec<OrphanResult>)> = BTreeMap::new();
    for (result, catalog) in tasks.results.all().filter_map(|it| Some((it, node.supervisor().catalog()?))) {
        let (bytes, offer) = offers.entry(catalog.range_of(result.database.slot(&result.key)).owner).or_default();
        if *bytes < DATA_BYTES_MAX && offer.len() < OFFERED_MAX {
            *bytes += result.key.len() + result.data.len();
            offer.push(result.clone());
        }
    }
    offers.into_iter().map(|(shard, (_, results))| (shard, results)).collect_map()
}

/// On a shard's leader: logs the offered results that would change something. Reports for each whether it is settled.
pub fn handle_offer(
    Scope { engine, now, wall, .. }: Scope<'_>,
    shard: ShardId,
    results: &[OrphanResult],
) -> ControlReply {
    let settled = engine.replica_mut(shard).and_then(|replica| replica.merge_results(results, now, wall));
    settled.map_or(ControlReply::NotLeader { leader: None }, ControlReply::Settled)
}
