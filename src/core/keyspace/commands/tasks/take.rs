//! TASK.TAKE.
//!
//! `BLOCK` blocks like `BLPOP`. The entry that makes a task ready also serves the waiting clients, and stops at the
//! first client for which no task is available. A client that blocks on queues in several shards looks and listens with
//! `TASK.READY`. For a queue with parts, it first tries to take from an arbitrary part, without looking.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ids::QueueIds;
use super::life::PROMOTED_MAX;
use crate::keyspace::KeyWriter;
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{AwaitedType, Block, BlockingCommand, Commands, ErrorReply, WriteCall, meter};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Queue, Task};
use crate::protocol::command::TakeRequest;
use crate::protocol::queue_parts::PartedName;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, elements, integer};
use crate::topology::history::DETACHING_FROM;
use crate::topology::{Database, Slot};

pub const COMMANDS: Commands =
    &[("task.take", Block(&BlockingCommand { attempt: take, awaited: AwaitedType::Task, moves: false }))];

/// No further task is added to a reply once it holds this much data.
const ANSWER_BYTES_MAX: usize = 64 << 20;

fn take(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let request = TakeRequest::parse(call.args)?;
    for key in request.queues(call.args) {
        let tasks = call.edit_queue(key, |queue, clock| {
            let brought = queue.promote_due(clock, request.count.saturating_sub(PROMOTED_MAX));
            let tasks = take_from(queue, &request, clock);
            (Changed::when(brought || !tasks.is_empty()), tasks)
        })?;
        let record = call.keyspace.peek(key).filter(|_| !tasks.is_empty());
        if let Some(queue) = record.map(crate::keyspace::call::collection_of::<Queue>).transpose()? {
            call.reply.array(tasks.len());
            for task in &tasks {
                let (ids, data) = (QueueIds::of(key), queue.get(&task.id).map_or(&[][..], |(_, data)| data));
                write_row(
                    &mut call.reply,
                    [ids.queue, &ids.text(&task.id), data],
                    [task.token, task.tries.into(), task.due_ms],
                );
            }
            return Ok(true);
        }
    }
    Ok(false)
}

fn take_from(queue: &mut Queue, request: &TakeRequest, clock: QueueClock) -> Vec<Task> {
    let (mut tasks, mut bytes) = (Vec::new(), 0);
    while tasks.len() < request.count {
        let chance = xxh3_64_with_seed(&clock.number.to_le_bytes(), tasks.len() as u64);
        let Some(task) = queue.next_to_take(clock, chance).filter(|_| meter::spend(meter::TASK_STEPS)) else { break };
        if request.count > 1 {
            bytes += queue.get(&task.id).map_or(0, |(_, data)| data.len());
            if bytes > ANSWER_BYTES_MAX && !tasks.is_empty() {
                break;
            }
        }
        tasks.push(queue.hand_out(task, request.lease_ms, clock));
    }
    tasks
}

/// Writes one task of a reply.
pub fn write_row(reply: &mut ReplyWriter<'_>, [queue, id, data]: [&[u8]; 3], [token, tries, due_ms]: [u64; 3]) {
    reply.array(6);
    reply.bulk(queue);
    reply.bulk(id);
    reply.integer(token.cast_signed());
    reply.bulk(data);
    reply.integer(tries.cast_signed());
    reply.integer(due_ms.cast_signed());
}

impl KeyWriter<'_> {
    /// Revokes what an unread reply granted: membership in a group of this slot, or task leases, which then do not count as attempts.
    pub(in crate::keyspace) fn revoke_unread(&mut self, slot: Slot, answer: &[u8]) {
        let mut rows = elements(answer);
        if self.level() >= DETACHING_FROM {
            if let Some(token) = integer(answer) {
                return self.revoke_membership(slot, token.cast_unsigned());
            }
            // A client that blocks on several shards takes tasks in a transaction, whose reply wraps the rows.
            if answer.starts_with(b"*1\r\n*")
                && rows.first().is_some_and(|it| elements(it).iter().all(|it| it.starts_with(b"*")))
            {
                rows = elements(rows[0]);
            }
        }
        for row in rows {
            let [queue, id, token, ..] = elements(row)[..] else { continue };
            let (Some(queue), Some(id), Some(token)) = (bulk(queue), bulk(id), integer(token)) else { continue };
            let key = PartedName::of(queue).map_or_else(|| queue.to_vec(), |name| name.key(name.part_of_id(id)));
            // The entry that ends a wait has no database, so try all of them. Tokens are unique among the queues of a slot.
            for key in Database::all().map(|database| FullKey::new(database, &key)) {
                let queue = self.queue_at(key, self.log_time()).filter(|_| self.admits(key.slot()));
                let task = queue
                    .zip(QueueIds::of(key.bytes).parse(id))
                    .and_then(|(it, id)| it.claimed(&id, token.cast_unsigned()));
                let (Some(task), clocks) = (task, self.slot_clocks(key, self.log_time())) else { continue };
                let task = Task { token: 0, tries: task.tries.saturating_sub(1), ..task };
                let put = if task.is_replaced { Queue::place } else { Queue::put_back };
                let give_back = |queue: &mut Queue| (Changed::Yes, put(queue, task, None, clocks.of(queue)));
                self.within(key.database).edit_collection(key.bytes, give_back);
                self.note_ready(key);
            }
        }
    }
}
