//! Queues as [beanstalkd tubes](crate::protocol::beanstalk): `BS.*`. `work` modifies jobs, `look` reads them, and `history` has the
//! counters that only this protocol needs.
//!
//! A command that has only a job ID uses the space as its key, and searches all tubes of the space. They share the space's slot, so the
//! checks on that key (ownership, locks, migration) cover them too.
//!
//! Invariant: a space's ID counter never exceeds its slot's version. So `TASK.PUT`, which numbers by that version, never reuses an ID.

mod history;
mod look;
mod work;

pub use look::COMMANDS as READS;
pub use work::COMMANDS as WRITES;

use super::options::within;
use crate::keyspace::Store;
use crate::keyspace::call::ErrorReply;
use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Queue, Task, TaskId};
use crate::protocol::beanstalk::{is_space, tube_name};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::LogTime;

/// A queue of a space.
#[derive(Clone, Copy, Debug)]
struct Tube<'a> {
    key: &'a [u8],
    name: &'a str,
    queue: &'a Queue,
    clock: QueueClock,
}

impl Store {
    /// The tubes of a space at log time `clock`. Their order can differ between replicas.
    fn tubes<'a>(&'a self, space: FullKey<'_>, clock: LogTime) -> impl Iterator<Item = Tube<'a>> {
        let table = self.slot(space.slot()).filter(|_| is_space(space.bytes)).and_then(|it| it.table(space.database));
        let clocks = self.slot_clocks(space, clock);
        table.into_iter().flat_map(|table| table.records_at_queues()).filter_map(move |record| {
            let key = record.key();
            let name = tube_name(key.strip_prefix(space.bytes)?)?;
            let queue = self.queue_at(FullKey::new(space.database, key), clock).filter(|it| !it.head().is_group)?;
            Some(Tube { key, name, queue, clock: clocks.of(queue) })
        })
    }

    /// The job with this ID, its data and its tube. Jobs from before feature level 9 may share an ID; then the first tube by name wins.
    fn seek_job<'a>(&'a self, space: FullKey<'_>, id: &[u8], clock: LogTime) -> Option<(Tube<'a>, Task, &'a [u8])> {
        let id = TaskId::parse(id)?;
        let jobs =
            self.tubes(space, clock).filter_map(|tube| tube.queue.get(&id).map(|(task, data)| (tube, task, data)));
        jobs.min_by_key(|(tube, ..)| tube.name)
    }
}

/// The key at position 2, which must be the space at position 1 or one of its tubes.
fn key_in_space(args: Args<'_>) -> Result<&[u8], ErrorReply> {
    let is_within = is_space(args.get(1)) && args.get(2).starts_with(args.get(1));
    if is_within { Ok(args.get(2)) } else { Err(errors::SYNTAX.into()) }
}

/// Parses a priority or a number of seconds.
fn number(args: Args<'_>, position: usize) -> Result<u64, ErrorReply> {
    within(args, position, 0, u32::MAX.into())
}

fn ttr_ms(task: &Task, queue: &Queue) -> u64 {
    if task.lease_ms > 0 { task.lease_ms } else { queue.head().lease_ms }
}
