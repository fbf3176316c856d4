//! The queue value: tasks by ID, and an index of them in processing order. The task life cycle is in `keyspace/commands/tasks`.
//!
//! The items form one packed tree, which snapshots, migrations and digests treat like any other collection. Each has a position, an ID,
//! [notes](task) (metadata) and data. One more item holds the [head], unless that has default values. The [order] is derived from the
//! items.
//!
//! Invariants: every item can be decoded; the order has exactly the spots of the tasks; `head` matches its item.

mod head;
pub mod notes;
mod order;
mod task;

use std::ops::Range;

pub use head::QueueHead;
use order::TaskOrder;
pub use order::{TaskLine, TaskSpot};
pub use task::{DATE_MAX_MS, DEFAULT_PRIORITY, NAME_BYTES_MAX, Task, TaskId, TaskState};

use crate::keyspace::collections::allocation;
use crate::keyspace::collections::packed::{Packed, PackedItem, PackedPart};
use crate::keyspace::collections::relocation::Relocation;

/// The ID of the head's item, at position 0. No task can have it.
const HEAD_ID: &[u8] = b":";

/// A task queue or a group.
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

    pub const fn task_count(&self) -> u64 {
        self.items.len() as u64 - self.has_head_item as u64
    }

    /// Approximate memory usage.
    pub const fn heap_bytes(&self) -> u64 {
        size_of::<Self>() as u64 + self.items.heap_bytes() + self.order.heap_bytes()
    }

    pub const fn head(&self) -> &QueueHead {
        &self.head
    }

    /// Modifies the head, and updates its item.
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

    /// All tasks with their data, in arbitrary order.
    pub fn tasks(&self) -> impl Iterator<Item = (Task, &[u8])> {
        self.items.iter().filter_map(|item| Some((task_of(&item)?, item.part(2))))
    }

    /// Inserts a task, or replaces and returns the one with the same ID. If `data` is `None`, the existing data is kept.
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

    pub fn remove(&mut self, id: &TaskId) -> Option<Task> {
        let index = id.with_part(|part| self.items.search(id.position().into(), part)).ok()?;
        let task = task_of(&self.items.get(index)?)?;
        task.spots().for_each(|spot| self.order.remove(spot));
        self.items.remove(index);
        Some(task)
    }

    pub const fn count(&self, line: TaskLine) -> u64 {
        self.order.count(line)
    }

    /// How many tasks of a line have keys in this range. Costs one step for every few dozen tasks before the end of the range.
    pub fn count_within(&self, line: TaskLine, keys: Range<u128>) -> u64 {
        self.order.count_within(line, keys)
    }

    /// The spots of a line, starting at `first`.
    pub fn spots_from(&self, first: TaskSpot) -> impl Iterator<Item = TaskSpot> {
        self.order.from(first)
    }

    /// The tasks at a spot. There is almost always exactly one.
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

    /// The oldest ready task with the lowest priority value that is at least `priority`.
    pub fn first_ready(&self, priority: u32) -> Option<Task> {
        let key = u128::from(priority) << task::SORTED_BITS;
        let (job, named) =
            (self.first(TaskLine::Jobs, key >> u32::BITS..u128::MAX), self.first(TaskLine::Named, key..u128::MAX));
        job.into_iter().chain(named).min_by_key(|task| (task.priority, task.number))
    }

    /// How many ready tasks have a priority value below `priority`.
    pub fn count_ready_before(&self, priority: u32) -> u64 {
        let key = u128::from(priority) << task::SORTED_BITS;
        self.count_within(TaskLine::Jobs, 0..key >> u32::BITS) + self.count_within(TaskLine::Named, 0..key)
    }

    pub(super) const fn tree(&self) -> &Packed<4, 3> {
        &self.items
    }

    /// Inserts a serialized item, whose first part is its position.
    ///
    /// # Errors
    /// The item is not a valid queue item, or does not belong at index `at`.
    pub(super) fn insert_item(
        &mut self,
        at: usize,
        [position, id, notes, data]: [&[u8]; 4],
    ) -> Result<(), &'static str> {
        const WRONG: &str = "an invalid queue item";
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

    pub fn footprint(&self) -> u64 {
        self.items.footprint() + self.order.footprint() + allocation::of_vector(&self.head.extra)
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.items.relocate(step);
    }
}

/// Returns `None` for the head's item.
fn task_of(item: &PackedItem<'_, 4>) -> Option<Task> {
    Task::decode(item.prefix() as u32, item.part(0), item.part(1))
}
