//! The wait queues of blocked clients: one FIFO queue per key, in log order.
//!
//! Only [attached](super::attachment) waiters are found for serving. A detached one keeps its number, and so its place.
//!
//! Invariants: `queues` contains exactly the waiters' keys; waiter numbers strictly increase and are never reused. The queues are
//! replicated state, so they survive a change of leader.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::keyspace::call::AwaitedType;
use crate::keyspace::entry::WaiterLink;
use crate::keyspace::store::ceiling::Ceiling;
use crate::keyspace::store::full_key::FullKey;
use crate::planted::{self, Bug};
use crate::protocol::resp::request::parse_array;
use crate::topology::{Database, Slot, WriteId};

/// The maximum number of waiters per shard.
pub const WAITERS_MAX: usize = 200_000;
/// The maximum memory usage of a shard's waiters.
pub const WAITERS_BYTES_MAX: usize = 256 << 20;
/// The fixed overhead per waiter and, below, per awaited key.
const WAITER_BYTES: usize = 256;
const WAITER_KEY_BYTES: usize = 160;
/// In a container, each distinct key counts as this much more.
const QUEUE_BYTES: usize = 512;
/// A waiter with no more new keys than this is not limited by its shard's share of the container.
const FEW_KEYS_MAX: usize = 64;

/// What a blocking command may take while it waits, apart from copies of its bytes. Each argument counts as a new key.
pub fn waiter_bytes_max(request: &[u8]) -> u64 {
    let mut spans = Vec::new();
    let keys = parse_array(request, &mut spans).map_or(0, |_| spans.len());
    (WAITER_BYTES + keys * (WAITER_KEY_BYTES + QUEUE_BYTES)) as u64
}

/// A stream reader's consumer group, or `None` for `XREAD`.
pub type GroupName = Option<Box<[u8]>>;

/// A blocked client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The write ID of its request.
    pub id: WriteId,
    pub awaited: AwaitedType,
    /// The consumer group that it reads in, if it does.
    pub group: GroupName,
    /// If it also claims that group's pending entries: how long they must have been idle.
    pub claim_idle_ms: Option<u64>,
    /// If it waits at a group of workers: it gets nothing while the group has this many members.
    pub members_max: u64,
    pub resp3: bool,
    pub database: Database,
    /// Its keys, each once; the first names the slot that its answer belongs to.
    pub keys: Vec<Box<[u8]>>,
    pub request: Box<[u8]>,
}

impl Waiter {
    /// What it takes in memory, roughly.
    pub fn bytes(&self) -> usize {
        let group = self.group.as_ref().map_or(0, |group| WAITER_KEY_BYTES + group.len());
        let keys: usize = self.keys.iter().map(|key| WAITER_KEY_BYTES + 2 * key.len() + group).sum();
        WAITER_BYTES + self.request.len() + keys
    }

    /// The slot that its answer belongs to.
    pub fn slot(&self) -> Slot {
        self.database.slot(self.keys.first().map_or(&[], |key| key))
    }
}

/// All blocked clients of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitQueues {
    next_number: u64,
    bytes: usize,
    distinct_keys: usize,
    /// How many waiters claim idle stream entries.
    claimers: usize,
    waiters: BTreeMap<u64, Arc<Waiter>>,
    numbers: BTreeMap<WriteId, u64>,
    /// The connections of the attached waiters.
    links: BTreeMap<u64, WaiterLink>,
    /// By slot first, so that a slot's waiters are found when it moves.
    queues: BTreeMap<(Slot, Database), Queues>,
}

/// By key.
type Queues = BTreeMap<Box<[u8]>, Queue>;

/// The numbers of the waiters on one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Queue {
    all: BTreeSet<u64>,
    /// Those of them that are attached. The other indexes have only these.
    attached: BTreeSet<u64>,
    /// Stream readers by consumer group. A stream entry goes to one reader per group, so the others need not be tried.
    readers: BTreeMap<GroupName, BTreeSet<u64>>,
    /// The readers that claim, by consumer group and [`Waiter::claim_idle_ms`].
    claimers: BTreeMap<(GroupName, u64), BTreeSet<u64>>,
    /// Worker group waiters by [`Waiter::members_max`], so that those for whom the group is full are not tried.
    workers: BTreeMap<u64, BTreeSet<u64>>,
}

impl Queue {
    fn set_attached(&mut self, number: u64, waiter: &Waiter, is_attached: bool) {
        fn update<K: Ord>(index: &mut BTreeMap<K, BTreeSet<u64>>, key: K, number: u64, is_attached: bool) {
            if is_attached {
                index.entry(key).or_default().insert(number);
            } else if index.get_mut(&key).is_some_and(|rest| rest.remove(&number) && rest.is_empty()) {
                index.remove(&key);
            }
        }
        if is_attached {
            self.attached.insert(number);
        } else {
            self.attached.remove(&number);
        }
        if let Some(idle_ms) = waiter.claim_idle_ms {
            update(&mut self.claimers, (waiter.group.clone(), idle_ms), number, is_attached);
        }
        match waiter.awaited {
            AwaitedType::Stream => update(&mut self.readers, waiter.group.clone(), number, is_attached),
            AwaitedType::Place | AwaitedType::Round => {
                update(&mut self.workers, waiter.members_max, number, is_attached);
            }
            AwaitedType::List | AwaitedType::SortedSet | AwaitedType::Task => {}
        }
    }
}

impl WaitQueues {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Whether the limits allow adding this waiter.
    pub fn has_room_for(&self, waiter: &Waiter) -> bool {
        self.len() < WAITERS_MAX && self.bytes + waiter.bytes() <= WAITERS_BYTES_MAX
    }

    /// Whether the containers of the shard's members allow it too. All workers of a busy queue are in one shard, so they may take more
    /// than its share, unless memory is scarce (M24).
    pub fn fits_below(&self, waiter: &Waiter, ceiling: Ceiling) -> bool {
        if !ceiling.work.is_set() {
            return true;
        }
        let new_keys = waiter.keys.iter().filter(|key| !self.has_key(FullKey::new(waiter.database, key))).count();
        let bytes = self.bytes + waiter.bytes() + QUEUE_BYTES * (self.distinct_keys + new_keys);
        let is_within_share = (QUEUE_BYTES * self.distinct_keys) as u64 <= ceiling.reply_bytes;
        let is_crowded = ceiling.is_scarce && bytes as u64 > ceiling.reply_bytes && !planted::is(Bug::ScarcityIgnored);
        bytes <= ceiling.work.request_bytes() && (new_keys <= FEW_KEYS_MAX || is_within_share) && !is_crowded
    }

    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Whether the request with this write ID is blocked.
    pub fn contains(&self, id: WriteId) -> bool {
        self.numbers.contains_key(&id)
    }

    pub fn find(&self, id: WriteId) -> Option<&Waiter> {
        self.waiters.get(self.numbers.get(&id)?).map(|waiter| &**waiter)
    }

    /// The next waiter after number `before`, or the first.
    pub fn waiter_after(&self, before: Option<u64>) -> Option<(u64, &Waiter)> {
        let start = before.map_or(Bound::Unbounded, Bound::Excluded);
        self.waiters.range((start, Bound::Unbounded)).next().map(|(number, waiter)| (*number, &**waiter))
    }

    pub fn has_key(&self, key: FullKey<'_>) -> bool {
        self.queue(key).is_some()
    }

    /// Whether an attached client waits on a key for this type.
    pub fn awaits(&self, key: FullKey<'_>, awaited: AwaitedType) -> bool {
        let numbers = self.queue(key).into_iter().flat_map(|queue| &queue.attached);
        numbers.filter_map(|number| self.waiters.get(number)).any(|waiter| waiter.awaited == awaited)
    }

    /// Whether an attached client waits on a key as a worker group.
    pub fn is_group(&self, key: FullKey<'_>) -> bool {
        self.queue(key).is_some_and(|queue| !queue.workers.is_empty())
    }

    /// The consumer groups that have attached readers waiting on a key.
    pub fn groups_for(&self, key: FullKey<'_>) -> impl Iterator<Item = &GroupName> {
        self.queue(key).into_iter().flat_map(|queue| queue.readers.keys())
    }

    pub const fn has_claimers(&self) -> bool {
        self.claimers > 0
    }

    /// The consumer groups and idle times of the attached readers that claim on a key.
    pub fn claims_for(&self, key: FullKey<'_>) -> impl Iterator<Item = (&[u8], u64)> {
        let claims = self.queue(key).into_iter().flat_map(|queue| queue.claimers.keys());
        claims.filter_map(|(group, idle_ms)| Some((group.as_deref()?, *idle_ms)))
    }

    /// The next attached reader of a consumer group on a key, after number `after`.
    pub fn next_reader(&self, key: FullKey<'_>, group: &GroupName, after: Option<u64>) -> Option<(u64, Arc<Waiter>)> {
        self.next_in(self.queue(key)?.readers.get(group)?, after)
    }

    /// The next attached waiter on a key, after number `after`.
    pub fn next_for(&self, key: FullKey<'_>, after: Option<u64>) -> Option<(u64, Arc<Waiter>)> {
        self.next_in(&self.queue(key)?.attached, after)
    }

    /// Like `next_for`, among the waiters that a worker group with this many members can serve.
    pub fn next_worker(&self, key: FullKey<'_>, members: u64, after: Option<u64>) -> Option<(u64, Arc<Waiter>)> {
        let with_room = self.queue(key)?.workers.range(members + 1..);
        with_room.filter_map(|(_, numbers)| self.next_in(numbers, after)).min_by_key(|(number, _)| *number)
    }

    pub fn number_of(&self, id: WriteId) -> Option<u64> {
        self.numbers.get(&id).copied()
    }

    pub fn detached_count(&self) -> usize {
        self.waiters.len() - self.links.len()
    }

    /// The connection of the waiter with this number, if it is attached.
    pub fn link_of(&self, number: u64) -> Option<WaiterLink> {
        self.links.get(&number).copied()
    }

    /// The waiters that are attached to one connection, or to any.
    pub fn attached_to(&self, link: Option<WaiterLink>) -> Vec<Arc<Waiter>> {
        let numbers = self.links.iter().filter(|(_, own)| link.is_none_or(|link| link == **own));
        numbers.filter_map(|(number, _)| self.waiters.get(number).cloned()).collect()
    }

    /// Attaches a waiter to a connection, or detaches it. Returns the waiter if it was attached before and is not now, or the reverse.
    pub fn set_link(&mut self, id: WriteId, link: Option<WaiterLink>) -> Option<Arc<Waiter>> {
        let number = *self.numbers.get(&id)?;
        let before = match link {
            Some(link) => self.links.insert(number, link),
            None => self.links.remove(&number),
        };
        let waiter = self.waiters.get(&number).filter(|_| before.is_some() != link.is_some())?;
        for key in &waiter.keys {
            let queue = self.queues.get_mut(&(waiter.database.slot(key), waiter.database))?.get_mut(key)?;
            queue.set_attached(number, waiter, link.is_some());
        }
        Some(Arc::clone(waiter))
    }

    fn queue(&self, key: FullKey<'_>) -> Option<&Queue> {
        self.queues.get(&(key.slot(), key.database))?.get(key.bytes)
    }

    fn next_in(&self, queue: &BTreeSet<u64>, after: Option<u64>) -> Option<(u64, Arc<Waiter>)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let number = *queue.range((start, Bound::Unbounded)).next()?;
        self.waiters.get(&number).map(|waiter| (number, Arc::clone(waiter)))
    }

    /// The waiters after `id` in arrival order, or all of them.
    pub fn after(&self, id: Option<WriteId>) -> impl Iterator<Item = &Arc<Waiter>> {
        let start = id.and_then(|id| self.numbers.get(&id)).map_or(Bound::Unbounded, |number| Bound::Excluded(*number));
        self.waiters.range((start, Bound::Unbounded)).map(|(_, waiter)| waiter)
    }

    /// The distinct write IDs of the waiters on a slot's keys, in arrival order.
    pub fn names_of_slot(&self, slot: Slot) -> Vec<WriteId> {
        let numbers: BTreeSet<u64> = self.queues_of(slot).flat_map(|(_, queue)| queue).copied().collect();
        numbers.iter().filter_map(|number| Some(self.waiters.get(number)?.id)).collect()
    }

    /// Puts a client at the end of the queues of its keys; detached, if it has no connection.
    pub fn add(&mut self, waiter: impl Into<Arc<Waiter>>, link: Option<WaiterLink>) {
        let waiter = waiter.into();
        let number = self.next_number;
        self.next_number += 1;
        for key in &waiter.keys {
            let queues = self.queues.entry((waiter.database.slot(key), waiter.database)).or_default();
            let queue = queues.entry(key.clone()).or_default();
            self.distinct_keys += usize::from(queue.all.is_empty());
            queue.all.insert(number);
            queue.set_attached(number, &waiter, link.is_some());
        }
        self.links.extend(link.map(|link| (number, link)));
        self.bytes += waiter.bytes();
        self.claimers += usize::from(waiter.claim_idle_ms.is_some());
        self.numbers.insert(waiter.id, number);
        self.waiters.insert(number, waiter);
    }

    /// Removes a waiter from all its queues.
    pub fn remove(&mut self, id: WriteId) -> Option<Arc<Waiter>> {
        let number = self.numbers.remove(&id)?;
        let waiter = self.waiters.remove(&number)?;
        self.links.remove(&number);
        self.bytes -= waiter.bytes();
        self.claimers -= usize::from(waiter.claim_idle_ms.is_some());
        for key in &waiter.keys {
            let place = (waiter.database.slot(key), waiter.database);
            let Some(queues) = self.queues.get_mut(&place) else { continue };
            if let Some(queue) = queues.get_mut(key) {
                queue.all.remove(&number);
                queue.set_attached(number, &waiter, false);
                if queue.all.is_empty() {
                    queues.remove(key);
                    self.distinct_keys -= 1;
                }
            }
            if queues.is_empty() {
                self.queues.remove(&place);
            }
        }
        Some(waiter)
    }

    /// All waiters, in arrival order.
    pub fn waiters(&self) -> impl Iterator<Item = &Waiter> {
        self.waiters.values().map(|waiter| &**waiter)
    }

    /// Each awaited key of a slot, with its waiters in order.
    pub fn of_slot(&self, slot: Slot) -> impl Iterator<Item = (FullKey<'_>, Vec<WriteId>)> {
        self.queues_of(slot)
            .map(|(key, queue)| (key, queue.iter().filter_map(|n| Some(self.waiters.get(n)?.id)).collect()))
    }

    fn queues_of(&self, slot: Slot) -> impl Iterator<Item = (FullKey<'_>, &BTreeSet<u64>)> {
        let databases = self.queues.range((slot, Database::FIRST)..=(slot, Database::HIDDEN));
        databases.flat_map(|((_, database), queues)| {
            queues.iter().map(|(key, queue)| (FullKey::new(*database, key), &queue.all))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::SessionId;

    fn id(sequence: u64) -> WriteId {
        WriteId { session: SessionId(1), sequence }
    }

    fn waiter(sequence: u64, keys: &[&str]) -> Waiter {
        let keys = keys.iter().map(|key| key.as_bytes().into()).collect();
        Waiter {
            id: id(sequence),
            awaited: AwaitedType::List,
            group: None,
            claim_idle_ms: None,
            members_max: u64::MAX,
            resp3: false,
            database: Database::FIRST,
            keys,
            request: Box::default(),
        }
    }

    #[test]
    fn queues_are_in_the_order_of_arrival_and_vanish_with_their_last() {
        let mut waiting = WaitQueues::default();
        for (sequence, keys) in [(5, &["a", "b"][..]), (3, &["b"]), (9, &["b", "a", "c"])] {
            waiting.add(waiter(sequence, keys), Some(WaiterLink(1)));
        }
        let queue = |waiting: &WaitQueues, key: &str| {
            let (mut found, mut after) = (Vec::new(), None);
            while let Some((number, waiter)) = waiting.next_for(FullKey::first(key.as_bytes()), after) {
                found.push(waiter.id.sequence);
                after = Some(number);
            }
            found
        };
        assert_eq!(queue(&waiting, "a"), [5, 9]);
        assert_eq!(queue(&waiting, "b"), [5, 3, 9]);
        assert_eq!(waiting.of_slot(Slot::of_key(b"b")).count(), 1);
        assert_eq!(waiting.remove(id(5)).map(|w| w.keys.len()), Some(2));
        assert!(waiting.remove(id(5)).is_none() && !waiting.contains(id(5)));
        assert_eq!((queue(&waiting, "a"), queue(&waiting, "b")), (vec![9], vec![3, 9]));
        waiting.remove(id(9));
        assert!(
            !waiting.has_key(FullKey::first(b"a"))
                && !waiting.has_key(FullKey::first(b"c"))
                && waiting.has_key(FullKey::first(b"b"))
        );
        waiting.remove(id(3));
        assert!(waiting.is_empty() && waiting.queues.is_empty() && waiting.waiters().count() == 0);
        assert_eq!(waiting.bytes, 0);
    }

    #[test]
    fn the_memory_of_waiters_is_limited() {
        let mut waiting = WaitQueues::default();
        let large = |sequence| Waiter { request: vec![0; 100 << 20].into(), ..waiter(sequence, &["a"]) };
        for sequence in 1..=2 {
            assert!(waiting.has_room_for(&large(sequence)));
            waiting.add(large(sequence), None);
        }
        assert!(!waiting.has_room_for(&large(3)) && waiting.has_room_for(&waiter(3, &["a"])));
        waiting.remove(id(1));
        assert!(waiting.has_room_for(&large(3)));
    }

    #[test]
    fn m24_while_memory_is_scarce_waiters_keep_to_their_shards_share() {
        let work = crate::protocol::work_limit::WorkLimit(40 << 20);
        let ample = Ceiling { work, reply_bytes: 1 << 20, ..Ceiling::NONE };
        let mut waiting = WaitQueues::default();
        while waiting.fits_below(&waiter(0, &["jobs"]), Ceiling { is_scarce: true, ..ample }) {
            waiting.add(waiter(waiting.next_number, &["jobs"]), None);
        }
        assert!((1 << 19..=1 << 20).contains(&waiting.bytes), "{}", waiting.bytes);
        assert!(waiting.fits_below(&waiter(0, &["jobs"]), ample));
    }

    #[test]
    fn a_container_limits_distinct_keys_sooner_than_the_workers_of_one_queue() {
        let ceiling =
            Ceiling { work: crate::protocol::work_limit::WorkLimit(40 << 20), reply_bytes: 1 << 20, ..Ceiling::NONE };
        let wide = |sequence| Waiter {
            keys: (0..1000).map(|key| format!("{sequence}:{key}").as_bytes().into()).collect(),
            ..waiter(sequence, &[])
        };
        let mut waiting = WaitQueues::default();
        while waiting.fits_below(&wide(waiting.next_number), ceiling) {
            waiting.add(wide(waiting.next_number), None);
        }
        assert_eq!(waiting.len(), 3);
        assert!(waiting.fits_below(&wide(0), ceiling) && waiting.fits_below(&wide(3), Ceiling::NONE));
        while waiting.fits_below(&waiter(0, &["jobs"]), ceiling) {
            waiting.add(waiter(waiting.next_number, &["jobs"]), None);
        }
        assert!((15_000..25_000).contains(&waiting.len()), "{}", waiting.len());
        (0..waiting.next_number).for_each(|sequence| drop(waiting.remove(id(sequence))));
        assert_eq!(waiting.distinct_keys, 0);
    }
}
