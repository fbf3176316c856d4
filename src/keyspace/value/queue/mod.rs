//! A queue: tasks by their ids, and in the orders in which they are wanted. What happens to them is in `keyspace/tasks`.
//!
//! Its items are one packed tree, which snapshots, moves and digests treat as any other collection: position, then id, [notes](task) and
//! data. One more item is the [head], if that says anything. The [order] follows from the items.
//!
//! Invariants: every item can be decoded; the order has exactly the spots of the tasks; `head` is what its item says.

mod head;
pub mod notes;
mod order;
mod task;

use std::ops::Range;

pub use head::QueueHead;
use order::TaskOrder;
pub use order::{TaskLine, TaskSpot};
pub use task::{DATE_MAX_MS, DEFAULT_PRIORITY, NAME_BYTES_MAX, Task, TaskId, TaskState};

use crate::keyspace::collections::packed::{Packed, PackedItem, PackedPart};

/// What stands in the place of an id in the item of the head, at position 0. No task has it.
const HEAD_ID: &[u8] = b":";

/// A queue (see the module).
#[derive(Clone, Debug, Default)]
pub struct Queue {
    items: Packed<4, 3>,
    order: TaskOrder,
    head: QueueHead,
    has_head_item: bool,
}

impl Queue {
    /// How many items it has, the head included.
    pub const fn len(&self) -> usize {
        self.items.len()
    }

    /// How many tasks it has.
    pub const fn task_count(&self) -> u64 {
        self.items.len() as u64 - self.has_head_item as u64
    }

    /// What it costs in memory, roughly.
    pub const fn heap_bytes(&self) -> u64 {
        size_of::<Self>() as u64 + self.items.heap_bytes() + self.order.heap_bytes()
    }

    /// What it knows beside its tasks.
    pub const fn head(&self) -> &QueueHead {
        &self.head
    }

    /// Changes that.
    pub fn edit_head(&mut self, change: impl FnOnce(&mut QueueHead)) {
        change(&mut self.head);
        self.has_head_item = self.head != QueueHead::default();
        if self.has_head_item {
            self.items.put(0, &[HEAD_ID.into(), self.head.encode()[..].into(), PackedPart::Bytes(&[])]);
        } else {
            self.items.remove_found(0, HEAD_ID);
        }
    }

    /// A task and its data.
    pub fn get(&self, id: &TaskId) -> Option<(Task, &[u8])> {
        let item = id.with_part(|part| self.items.find(id.position().into(), part))?;
        Some((task_of(&item)?, item.part(2)))
    }

    /// All tasks with their data, in no order that means anything.
    pub fn tasks(&self) -> impl Iterator<Item = (Task, &[u8])> {
        self.items.iter().filter_map(|item| Some((task_of(&item)?, item.part(2))))
    }

    /// Adds a task, or puts it in the place of the one with its id, which is returned. Without `data` it keeps that one's.
    pub fn put(&mut self, task: &Task, data: Option<&[u8]>) -> Option<Task> {
        let (position, notes) = (u64::from(task.id.position()), task.encode());
        let before = task.id.with_part(|id| match self.items.search(position, id) {
            Ok(index) => {
                let item = self.items.get(index).expect("it was found");
                let (before, copy);
                before = task_of(&item);
                let data = match (data, item.share(2)) {
                    (Some(data), _) => data.into(),
                    (None, PackedPart::Shared(shared)) => PackedPart::Shared(shared),
                    (None, PackedPart::Bytes(short)) => {
                        copy = short.to_vec();
                        copy[..].into()
                    }
                };
                self.items.replace(index, position, &[id.into(), notes[..].into(), data]);
                before
            }
            Err(index) => {
                self.items.insert(index, position, &[id.into(), notes[..].into(), data.unwrap_or_default().into()]);
                None
            }
        });
        before.iter().flat_map(Task::spots).for_each(|spot| self.order.remove(spot));
        debug_assert_eq!(self.get(&task.id).map(|(stored, _)| stored).as_ref(), Some(task));
        task.spots().for_each(|spot| self.order.insert(spot));
        before
    }

    /// Takes a task out.
    pub fn remove(&mut self, id: &TaskId) -> Option<Task> {
        let index = id.with_part(|part| self.items.search(id.position().into(), part)).ok()?;
        let task = task_of(&self.items.get(index)?)?;
        task.spots().for_each(|spot| self.order.remove(spot));
        self.items.remove(index);
        Some(task)
    }

    /// How many tasks are in a line.
    pub const fn count(&self, line: TaskLine) -> u64 {
        self.order.count(line)
    }

    /// How many of them have these keys. That takes a step for every few dozen before the end.
    pub fn count_within(&self, line: TaskLine, keys: Range<u128>) -> u64 {
        self.order.count_within(line, keys)
    }

    /// The spots of a line from this one on.
    pub fn spots_from(&self, first: TaskSpot) -> impl Iterator<Item = TaskSpot> {
        self.order.from(first)
    }

    /// The tasks at a spot. Nearly always that is one.
    pub fn tasks_at(&self, spot: TaskSpot) -> impl Iterator<Item = Task> {
        let (Ok(first) | Err(first)) = self.items.search(spot.position.into(), &[]);
        let items = (first..)
            .map_while(move |index| self.items.get(index).filter(|it| it.prefix() == u64::from(spot.position)));
        items.filter_map(|item| task_of(&item)).filter(move |task| task.spots().any(|own| own == spot))
    }

    /// The first task of a line with one of these keys.
    pub fn first(&self, line: TaskLine, keys: Range<u128>) -> Option<Task> {
        let spot = self.order.from(TaskSpot::before(line, keys.start)).next().filter(|spot| spot.key < keys.end)?;
        self.tasks_at(spot).next()
    }

    /// The first task that is ready with this priority or a later one: of the lowest, the one that came first.
    pub fn first_ready(&self, priority: u32) -> Option<Task> {
        let key = u128::from(priority) << task::SORTED_BITS;
        let (job, named) =
            (self.first(TaskLine::Jobs, key >> u32::BITS..u128::MAX), self.first(TaskLine::Named, key..u128::MAX));
        job.into_iter().chain(named).min_by_key(|task| (task.priority, task.number))
    }

    /// How many tasks are ready with an earlier priority than this.
    pub fn count_ready_before(&self, priority: u32) -> u64 {
        let key = u128::from(priority) << task::SORTED_BITS;
        self.count_within(TaskLine::Jobs, 0..key >> u32::BITS) + self.count_within(TaskLine::Named, 0..key)
    }

    pub(super) const fn tree(&self) -> &Packed<4, 3> {
        &self.items
    }

    /// Puts in an item that came as bytes, with its position as the first of them.
    ///
    /// # Errors
    /// It is no item of a queue, or has another place.
    pub(super) fn insert_item(
        &mut self,
        at: usize,
        [position, id, notes, data]: [&[u8]; 4],
    ) -> Result<(), &'static str> {
        const WRONG: &str = "an item that no queue has";
        let position = position.try_into().map(u64::from_be_bytes).map_err(|_| WRONG)?;
        if self.items.search(position, id) != Err(at) {
            return Err("items of a queue that are out of order");
        }
        if (position, id) == (0, HEAD_ID) {
            (self.head, self.has_head_item) = (QueueHead::decode(notes).ok_or(WRONG)?, true);
        } else {
            let task = u32::try_from(position).ok().and_then(|position| Task::decode(position, id, notes));
            task.ok_or(WRONG)?.spots().for_each(|spot| self.order.insert(spot));
        }
        self.items.insert(at, position, &[id.into(), notes.into(), data.into()]);
        Ok(())
    }

    pub(super) fn remove_items(&mut self, range: Range<usize>) {
        for item in self.items.range(range.clone()) {
            match task_of(&item) {
                Some(task) => task.spots().for_each(|spot| self.order.remove(spot)),
                None => (self.head, self.has_head_item) = (QueueHead::default(), false),
            }
        }
        self.items.remove_range(range);
    }
}

/// None: it is the head.
fn task_of(item: &PackedItem<'_, 4>) -> Option<Task> {
    Task::decode(item.prefix() as u32, item.part(0), item.part(1))
}
