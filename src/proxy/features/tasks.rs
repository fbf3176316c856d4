//! `TASK.TAKE ... ATTACHED yes`: the tasks whose leases end when their worker's connection closes (docs/internals/tasks.md).
//!
//! Shards know nothing of this. The proxy removes the option, notes the tasks in the reply, and at the disconnect shortens their leases
//! with `TASK.TOUCH`. A token fences that command, so it does no harm to a task that has been finished or taken again. If the proxy dies
//! or forgets a task, the lease ends as usual.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use crate::protocol::command::CommandId;
use crate::protocol::numbers::parse_i64;
use crate::protocol::queue_parts::PartedName;
use crate::protocol::resp::reply_scan::{bulk, elements, integer, is_error};
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::proxy::clients::{Core, RequestKey};
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Backend, Router};

/// A connection remembers at least this size of its newest unfinished tasks, and at most twice as much.
const GENERATION_BYTES: usize = 1 << 20;
/// What a task counts in addition to its names.
const TASK_BYTES: usize = 96;
/// The most tasks in one `TASK.TOUCH`.
const TOUCHED_MAX: usize = 256;

const ACK: CommandId = CommandId::named("task.ack");
const FAIL: CommandId = CommandId::named("task.fail");

/// Sorted by queue, so that one command can free all tasks of a queue.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Task {
    database: u8,
    /// The key of its queue, or of its part of a partitioned one.
    key: Box<[u8]>,
    token: i64,
    id: Box<[u8]>,
}

impl Task {
    fn new(database: u8, queue: &[u8], id: &[u8], token: i64) -> Self {
        let key = PartedName::of(queue).map_or_else(|| queue.into(), |name| name.key(name.part_of_id(id)).into());
        Self { database, key, token, id: id.into() }
    }

    fn bytes(&self) -> usize {
        TASK_BYTES + self.key.len() + self.id.len()
    }
}

/// The unfinished tasks of one connection. A worker may report on another connection, so the oldest are dropped at a limit.
#[derive(Debug, Default)]
struct AttachedTasks {
    recent: BTreeSet<Task>,
    recent_bytes: usize,
    older: BTreeSet<Task>,
}

impl AttachedTasks {
    /// Removes the tasks that a report names by ID and token, in its arguments before `end`.
    fn remove_reported(&mut self, database: u8, args: Args<'_>, end: usize) {
        for at in (3..end.min(args.len())).step_by(2) {
            if let Some(token) = parse_i64(args.get(at)) {
                self.remove(&Task::new(database, args.get(1), args.get(at - 1), token));
            }
        }
    }

    fn insert(&mut self, task: Task) {
        if self.recent_bytes >= GENERATION_BYTES {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        let bytes = task.bytes();
        if self.recent.insert(task) {
            self.recent_bytes += bytes;
        }
    }

    fn remove(&mut self, task: &Task) {
        if self.recent.remove(task) {
            self.recent_bytes -= task.bytes();
        } else {
            self.older.remove(task);
        }
    }

    fn into_sorted(mut self) -> Vec<Task> {
        self.recent.append(&mut self.older);
        Vec::from_iter(self.recent)
    }
}

/// The attached tasks of a worker's clients.
#[derive(Debug, Default)]
pub struct Tasks(BTreeMap<ClientId, AttachedTasks>);

impl Tasks {
    /// Follows a request that was just sent, if it attaches tasks or reports on attached ones.
    pub fn accepted<B: Backend>(&mut self, core: &mut Core<B>, key: RequestKey, args: Args<'_>, attaches: bool) {
        let request = &mut core.requests[key];
        let client = &mut core.clients[request.client];
        let is_report = matches!(request.command.id(), ACK | FAIL | CommandId::TaskRelease);
        match self.0.get_mut(&request.client).filter(|_| is_report) {
            // It is split by part, so its arguments are gone when it is answered.
            Some(attached) if request.command.id() == ACK && request.body().is_empty() => {
                attached.remove_reported(client.session.database(), args, args.len())
            }
            Some(_) => request.delivery.changes_attached_tasks = true,
            None if attaches => {
                request.delivery.changes_attached_tasks = true;
                client.attaching_takes += 1;
                self.0.entry(request.client).or_default();
            }
            None => {}
        }
    }

    /// Notes the reply to a request that is followed.
    #[cold]
    pub fn on_reply<B: Backend>(&mut self, core: &mut Core<B>, key: RequestKey, reply: &[u8]) {
        let request = &core.requests[key];
        let database = request.selection.database.number();
        let attached = self.0.entry(request.client).or_default();
        if request.command.id() != CommandId::TaskTake {
            let mut spans = Vec::new();
            if !is_error(reply) && parse_array(request.body(), &mut spans).is_ok() {
                // The others report on one task, and options follow it.
                let end = if request.command.id() == ACK { spans.len() } else { 4 };
                attached.remove_reported(database, Args::new(request.body(), &spans), end);
            }
            return;
        }
        let takes = &mut core.clients[request.client].attaching_takes;
        *takes = takes.saturating_sub(1);
        for row in elements(reply) {
            if let [queue, id, token, ..] = elements(row)[..]
                && let (Some(queue), Some(id), Some(token)) = (bulk(queue), bulk(id), integer(token))
            {
                attached.insert(Task::new(database, queue, id, token));
            }
        }
    }

    /// Ends the leases of a closing client's tasks.
    pub fn close<B: Backend>(&mut self, router: &mut Router<B>, id: ClientId) {
        let Some(attached) = self.0.remove(&id) else { return };
        let tasks = attached.into_sorted();
        router.core.env.stats().attached_tasks_freed.add(tasks.len() as u64);
        for of_queue in tasks.chunk_by(|a, b| (a.database, &a.key) == (b.database, &b.key)) {
            for touched in of_queue.chunks(TOUCHED_MAX) {
                end_leases(router, touched);
            }
        }
    }
}

fn end_leases<B: Backend>(router: &mut Router<B>, of_one_queue: &[Task]) {
    let Task { database, key, .. } = &of_one_queue[0];
    let tokens = Vec::from_iter(of_one_queue.iter().map(|task| task.token.to_string()));
    let mut words: Vec<&[u8]> = vec![b"TASK.TOUCH", key, b"1"];
    for (task, token) in of_one_queue.iter().zip(&tokens) {
        words.extend([&task.id[..], token.as_bytes()]);
    }
    router.send_internal(*database, &request_of(&words));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(token: i64) -> Task {
        Task::new(0, b"q", b"name", token)
    }

    #[test]
    fn a_worker_that_reports_its_tasks_keeps_its_oldest_one() {
        let mut attached = AttachedTasks::default();
        attached.insert(task(0));
        for token in 1..50_000 {
            attached.insert(task(token));
            attached.remove(&task(token));
        }
        assert_eq!(attached.into_sorted(), [task(0)]);
    }

    #[test]
    fn only_the_newest_unreported_tasks_are_kept() {
        let mut attached = AttachedTasks::default();
        for token in 0..50_000 {
            attached.insert(task(token));
        }
        let kept = attached.into_sorted();
        let generation = GENERATION_BYTES.div_ceil(task(0).bytes());
        assert!((generation..=2 * generation).contains(&kept.len()), "{}", kept.len());
        assert_eq!(kept[0], task(50_000 - kept.len() as i64));
    }

    #[test]
    fn a_task_is_the_same_in_the_whole_queue_and_in_its_part() {
        assert_eq!(Task::new(0, b"q#4", b":3:7", 1), Task::new(0, b"q#4:3", b":3:7", 1));
    }
}
