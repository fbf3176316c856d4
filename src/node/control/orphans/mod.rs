//! Serves queues with `ORPHAN yes` while their replica has no leader. The node hands out tasks that are due, stores the results, and
//! offers them to the owner of their slot until it has merged them.
//!
//! Invariants: a result is on disk before it is acknowledged. A replica hands out a task once per deadline and outage.

mod results;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

pub use results::OrphanResults;
use tokio::task::{spawn_blocking, spawn_local};

use crate::keyspace::{OrphanCursor, OrphanQueue};
use crate::node::answers::Ticket;
use crate::node::server::{Node, SharedNode};
use crate::protocol::command::TakeRequest;
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::internal::frame::{FrameError, Kind, put_numbered, split_numbered};
use crate::protocol::internal::orphan::{OrphanRequest, OrphanResult};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::{Database, LogIndex, ShardId};

const OFFER_INTERVAL: Duration = Duration::from_millis(250);
/// The data limit for one result, and for all results of one offer.
const DATA_BYTES_MAX: usize = OrphanQueue::DATA_BYTES_MAX;
const OFFERED_MAX: usize = 512;

/// A node's state for leaderless queues.
#[derive(Debug)]
pub struct Orphans {
    pub results: OrphanResults,
    /// How far each queue has been handed out, with the applied index for which that holds.
    cursors: BTreeMap<(Database, Vec<u8>), (LogIndex, OrphanCursor)>,
    /// Results waiting to be written, each with the ticket for its reply.
    unwritten: Vec<(OrphanResult, Ticket)>,
}

impl Orphans {
    pub const fn new(results: OrphanResults) -> Self {
        Self { results, cursors: BTreeMap::new(), unwritten: Vec::new() }
    }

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

/// Handles a proxy's request. Fails if the request is malformed.
pub fn take_question(node: &mut Node, connection: usize, payload: &[u8]) -> Result<(), FrameError> {
    let ((id, question), mut spans, mut reply) = (split_numbered(payload)?, Vec::new(), Vec::new());
    let question =
        OrphanRequest::decoded(question).filter(|it| parse_array(it.request, &mut spans).is_ok() && spans.len() > 1);
    let OrphanRequest { database, resp3, request } =
        question.ok_or(FrameError::Malformed("request to a leaderless replica"))?;
    let ticket = node.connections.ticket(connection, id, 0, 0, ShardId::CATALOG);
    let mut handed = None;
    match answer(node, database, Args::new(request, &spans), &mut ReplyWriter::new(&mut reply, resp3), &mut handed) {
        Some(result) => node.data.orphans.unwritten.push((result, ticket)),
        None => send(node, ticket, &reply),
    }
    if let Some((replica, count)) = handed.and_then(|(shard, count)| Some((node.engine.replica_mut(shard)?, count))) {
        replica.counts_mut().orphan_tasks += count;
    }
    Ok(())
}

/// Writes the reply, if there is one yet, and records in `handed` which replica handed out how many tasks. Returns a result that must be
/// stored before it is acknowledged.
fn answer(
    node: &mut Node,
    database: Database,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    handed: &mut Option<(ShardId, u64)>,
) -> Option<OrphanResult> {
    let (now, date_ms, orphans) = (node.clock.now(), node.clock.wall().get(), &mut node.data.orphans);
    let find = |key| {
        let mut orphaned = node.engine.replicas().filter(|replica| replica.is_long_without_leader(now));
        orphaned.find_map(|replica| Some((replica, replica.keyspace()?.orphan_queue(database, key)?)))
    };
    if args.is(0, "task.take") {
        let take = TakeRequest::parse(args).ok()?;
        for (key, (replica, queue)) in take.queues(args).filter_map(|key| Some((key, find(key)?))) {
            let (shard, tasks) =
                (replica.shard(), orphans.take(queue, (database, key), (replica.applied(), date_ms), take.count));
            if !tasks.is_empty() {
                queue.write_taken(&tasks, reply);
                *handed = Some((shard, tasks.len() as u64));
                return None;
            }
        }
        // A non-blocking take does not wait for a leader either.
        if !take.waits && take.queues(args).all(|key| find(key).is_some()) {
            reply.array(0);
        }
        return None;
    }
    let (_, queue) = find(args.get(1))?;
    if args.is(0, "task.get") {
        let (mut found, mut room) = (Vec::new(), OrphanQueue::ANSWER_BYTES_MAX);
        for id in args.from(2) {
            let data = queue.get(id).map(|task| orphans.results.latest(task).data);
            // A larger reply must wait for a leader.
            room = room.checked_sub(data.as_ref().map_or(0, Vec::len))?;
            found.push(data);
        }
        reply.array(found.len());
        for data in found {
            match data {
                Some(data) => reply.bulk(&data),
                None => reply.null(),
            }
        }
        return None;
    }
    released(queue, args, &orphans.results)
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

fn send(node: &mut Node, ticket: Ticket, reply: &[u8]) {
    let is_same = node.connections.ticket(ticket.connection as usize, ticket.id, 0, 0, ticket.shard) == ticket;
    if let Some(connection) = node.connections.get_dirty(ticket.connection as usize).filter(|_| is_same) {
        put_numbered(&mut connection.outlet.out, Kind::Orphan, ticket.id, reply);
    }
}

/// Writes pending results to disk, and then acknowledges them.
#[inline]
pub fn write(node: &mut Node, shared: &SharedNode) {
    while let Some((result, ticket)) = node.data.orphans.unwritten.pop() {
        let (shared, files) = (Rc::clone(shared), node.data.orphans.results.files.clone());
        spawn_local(async move {
            let written = spawn_blocking(move || files.write(&result).map(|()| result)).await;
            let node = &mut *shared.borrow_mut();
            match written.expect("writing does not panic") {
                Ok(result) => {
                    node.data.orphans.results.keep(result);
                    send(node, ticket, b":1\r\n");
                }
                Err(error) => {
                    tracing::warn!("cannot save a task result: {error}");
                    send(node, ticket, &[]);
                }
            }
            node.wake.notify_one();
        });
    }
}

/// Offers results for as long as the node runs.
pub async fn offer(shared: SharedNode) {
    loop {
        let idle_sleep = shared.borrow().idle_sleep.clone();
        idle_sleep.pause(OFFER_INTERVAL).await;
        let offers = offers(&shared.borrow());
        for (shard, results) in offers {
            let (operator, mut targets, files) = {
                let node = shared.borrow();
                (node.operator(), node.targets(), node.data.orphans.results.files.clone())
            };
            let catalog = shared.borrow().engine.catalog().cloned();
            let record = catalog.as_ref().and_then(|catalog| catalog.shard(shard));
            targets
                .retain(|target| record.is_some_and(|it| it.all_replicas().any(|replica| replica.node == target.node)));
            let request = ControlRequest::OfferResults { shard, results: results.clone() };
            let Ok(ControlReply::Settled(settled)) = operator.ask_leader(&targets, &request).await else { continue };
            let done: Vec<_> =
                results.into_iter().zip(settled).filter(|(_, is_settled)| *is_settled).map(|(it, _)| it).collect();
            done.iter().for_each(|result| shared.borrow_mut().data.orphans.results.forget(result));
            let removed = spawn_blocking(move || done.iter().try_for_each(|result| files.remove(result))).await;
            if let Ok(Err(error)) = removed {
                tracing::warn!("cannot remove a merged task result from disk: {error}");
            }
        }
    }
}

/// The next batch of results to offer to each shard.
fn offers(node: &Node) -> BTreeMap<ShardId, Vec<OrphanResult>> {
    let mut offers: BTreeMap<ShardId, (usize, Vec<OrphanResult>)> = BTreeMap::new();
    for (result, catalog) in node.data.orphans.results.all().filter_map(|it| Some((it, node.engine.catalog()?))) {
        let (bytes, offer) = offers.entry(catalog.range_of(result.database.slot(&result.key)).owner).or_default();
        if *bytes < DATA_BYTES_MAX && offer.len() < OFFERED_MAX {
            *bytes += result.key.len() + result.data.len();
            offer.push(result.clone());
        }
    }
    offers.into_iter().map(|(shard, (_, results))| (shard, results)).collect()
}

/// On a shard's leader: logs the offered results that would change something. Reports for each whether it is settled.
pub fn take_offer(node: &mut Node, shard: ShardId, results: &[OrphanResult]) -> ControlReply {
    let (now, wall) = (node.clock.now(), node.clock.wall());
    let settled = node.engine.replica_mut(shard).and_then(|replica| replica.merge_results(results, now, wall));
    settled.map_or(ControlReply::NotLeader { leader: None }, ControlReply::Settled)
}
