//! The coordinator's queue, which turns waiting requests into groups. A group is one attempt: one lock per shard, and one decision.
//!
//! A request that shares a slot with a running group waits in that slot's *lane*, and costs nothing there. When the group ends, the head
//! of the lane forms the next one. Requests without a conflict pass through a lane without a slot, which groups the light ones of a turn.
//!
//! Invariants:
//! - Requests for different shards share a slot's lane only while their shards respond. Otherwise each set of shards
//!   has its own lanes, so a dead shard delays only the requests that need it.
//! - A lane with a slot is ready, or a running group holds its slot. No lane is empty.
//! - A write ID appears at most once in a group.
//!
//! Without a conflict, only requests for the same shards form a group. Sending all of a proxy's requests to one
//! coordinator and merging them would save CPU time on a single node. On three, it loads the busiest node more, and the
//! large groups of different proxies refuse each other's locks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::PATIENCE;
use super::attempt::{Approach, TxnRequest};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::topology::{ShardId, Slot, WriteId};

/// Limits on the number and total size of the waiting requests.
const WAITING_MAX: usize = 200_000;
const WAITING_BYTES_MAX: usize = 256 << 20;
/// Limits on the number and total size of a group's members. They bound how long one turn of the node takes.
pub const MEMBERS_MAX: usize = 256;
const GROUP_BYTES_MAX: usize = 256 << 10;
/// The most running groups for one set of shards that started without a conflict.
const UNCONTENDED_MAX: usize = 1024;
/// Only this many of a request's slots are checked for conflicts. Participants queue the attempts whose conflict goes unnoticed.
const CHECKED_SLOTS_MAX: usize = 64;
/// A lane's pace is the median of this many groups, so that one election or slow sync does not shed requests.
const PACE_GROUPS: usize = 5;
/// After a group was split for blocked clients, its lane runs this many requests alone, so that few attempts are wasted.
const SINGLES_AFTER_SPLIT: u32 = 32;

/// Requests for different shards share a group only up to this many shards, because a restart locks them one by one. Batches are
/// exempt, since nearly all of them need many shards, and those of a hot slot would otherwise run one at a time.
const MERGED_SHARDS_MAX: usize = 8;
/// A group that has that many passes over at most this many requests for other shards.
const PASSED_MAX: usize = 4096;

/// Identifies a set of shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ShardSet(u64);

impl ShardSet {
    /// Stands for any set in the lanes that are merged.
    const ANY: Self = Self(0);

    fn of(shards: &[ShardId]) -> Self {
        Self(shards.iter().fold(0, |set, shard| set ^ xxhash_rust::xxh3::xxh3_64(&shard.get().to_le_bytes())))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LaneKey {
    shards: ShardSet,
    /// The contended slot, which all requests in the lane need.
    slot: Option<Slot>,
}

/// What the coordinator knows about the cluster.
pub struct ClusterState<'a> {
    pub owner: &'a dyn Fn(Slot) -> ShardId,
    /// The shards that do not answer.
    pub silent: &'a BTreeSet<ShardId>,
    pub now: Moment,
}

impl ClusterState<'_> {
    fn shards_of(&self, request: &TxnRequest) -> Vec<ShardId> {
        let mut shards = Vec::with_capacity(4);
        for shard in request.start.slots.iter().map(|slot| (self.owner)(*slot)) {
            if !shards.contains(&shard) {
                shards.push(shard);
            }
        }
        shards
    }

    pub fn needs_silent_shard(&self, request: &TxnRequest) -> bool {
        !self.silent.is_empty() && request.start.slots.iter().any(|slot| self.silent.contains(&(self.owner)(*slot)))
    }
}

/// Requests that are attempted together, over all their attempts.
#[derive(Debug, Default)]
pub struct Group {
    /// Its number in the queue. Zero if it bypassed the queue.
    pub id: u64,
    pub members: Vec<TxnRequest>,
    /// Slots that earlier attempts needed, for members that are not known.
    pub discovered: Vec<Slot>,
    /// Whether its members need different sets of shards.
    pub is_merged: bool,
    /// The traffic that an attempt had reached when it was refused for lack of memory.
    pub expected_bytes: usize,
    /// When an attempt was first retried because a key expired between the times of its locks.
    pub straddling_since: Option<Moment>,
}

impl Group {
    /// Whether a member is a batch of several items.
    pub fn has_batch(&self) -> bool {
        self.members.iter().any(|member| member.item_count() > 1)
    }

    /// Whether a member may be tied to this shard only by another member's keys, or by an earlier attempt's guess.
    pub fn has_bystander(&self, shard: ShardId, owner: &dyn Fn(Slot) -> ShardId) -> bool {
        let is_shared = self.members.len() > 1 || !self.discovered.is_empty();
        self.members.iter().any(|member| (is_shared || member.sure_slots.is_some()) && !member.needs(shard, owner))
    }
}

/// A group that is still taking members.
#[derive(Default)]
struct Forming {
    members: Vec<TxnRequest>,
    writes: BTreeSet<WriteId>,
    bytes: usize,
    is_closed: bool,
    shards: Vec<ShardId>,
    is_merged: bool,
}

impl Forming {
    fn may_span(&self, shards: &[ShardId]) -> bool {
        let added = shards.iter().filter(|shard| !self.shards.contains(shard)).count();
        self.members.is_empty() || added == 0 || self.shards.len() + added <= MERGED_SHARDS_MAX
    }

    fn has_room_for(&self, request: &TxnRequest, is_alone: bool) -> bool {
        let mut is_duplicate = self.writes.contains(&request.identity.id);
        if planted::is(Bug::DuplicateInGroup) {
            is_duplicate = false;
        }
        let is_full = self.members.len() >= MEMBERS_MAX || self.bytes + request.start.body.len() > GROUP_BYTES_MAX;
        self.members.is_empty() || !(self.is_closed || is_alone || is_full || is_duplicate)
    }

    fn add(&mut self, request: TxnRequest, mut shards: Vec<ShardId>, is_alone: bool) {
        self.is_merged |= !self.members.is_empty() && ShardSet::of(&shards) != ShardSet::of(&self.shards);
        shards.retain(|shard| !self.shards.contains(shard));
        self.shards.append(&mut shards);
        self.writes.insert(request.identity.id);
        self.bytes += request.start.body.len();
        self.is_closed = is_alone;
        self.members.push(request);
    }

    fn slots(&self) -> Vec<Slot> {
        let mut slots: Vec<Slot> = self.members.iter().flat_map(checked_slots).collect();
        slots.sort_unstable();
        slots.dedup();
        slots
    }
}

fn checked_slots(request: &TxnRequest) -> impl Iterator<Item = Slot> {
    request.start.slots.iter().copied().take(CHECKED_SLOTS_MAX)
}

/// How fast a lane moves.
#[derive(Debug, Default)]
struct Pace {
    /// For recent groups, the time per member and in total.
    recent: VecDeque<(Duration, Duration)>,
    /// The median of `recent`, or zero while there are too few.
    per_member: Duration,
    per_group: Duration,
    /// The time that a member must have left. It grows when groups time out, which the medians do not show.
    margin: Duration,
    /// How many more requests run alone.
    singles: u32,
}

impl Pace {
    fn note_group(&mut self, took: Duration, members: usize) {
        self.recent.push_back((took / members.max(1) as u32, took));
        if self.recent.len() == PACE_GROUPS {
            let mut sorted = Vec::from(self.recent.clone());
            sorted.sort_unstable();
            (self.per_member, self.per_group) = sorted[PACE_GROUPS / 2];
            self.recent.pop_front();
        }
    }

    /// The time that a request needs behind this many others. It includes a margin, since a member that runs out of time aborts its group.
    fn time_behind(&self, others: usize) -> Duration {
        self.per_member * others as u32 * 5 / 4 + self.per_group * 2
    }
}

/// The running group that a slot's lane waits for.
#[derive(Clone, Copy, Debug)]
struct Holder {
    group: u64,
    /// Whether the group cannot get this slot, because another lock or a migration blocks it for long.
    is_stuck: bool,
}

#[derive(Debug)]
struct Running {
    lane: LaneKey,
    /// The shards of its members.
    shards: ShardSet,
    /// The lanes that it holds its slots against: those of `shards`, or the merged ones.
    scope: ShardSet,
    /// The slots whose holder it may be.
    slots: Vec<Slot>,
    since: Moment,
    /// Whether it left requests behind. If not, it could have been as large as any.
    is_limited: bool,
}

/// The requests that wait at a coordinator, and the slots that its running groups use.
#[derive(Debug, Default)]
pub struct TxnQueue {
    /// The requests of each lane, by arrival number.
    lanes: BTreeMap<LaneKey, BTreeMap<u64, TxnRequest>>,
    paces: BTreeMap<LaneKey, Pace>,
    /// The lanes that may start a group.
    ready: BTreeSet<LaneKey>,
    /// The lane of each request, by deadline and arrival number.
    deadlines: BTreeMap<(Moment, u64), LaneKey>,
    /// The same for batches, by the time at which they are shortened.
    batches: BTreeMap<(Moment, u64), LaneKey>,
    bytes: usize,
    holders: BTreeMap<LaneKey, Holder>,
    running: BTreeMap<u64, Running>,
    /// For each set of shards, the number of running groups that started without a conflict.
    uncontended: BTreeMap<ShardSet, usize>,
    /// The running groups that a shard holds up. Requests for the same shards wait behind them, unmerged.
    held_up: BTreeSet<(ShardSet, u64)>,
    last_group: u64,
}

impl TxnQueue {
    pub fn len(&self) -> usize {
        self.deadlines.len()
    }

    pub fn is_full(&self) -> bool {
        self.len() >= WAITING_MAX || self.bytes >= WAITING_BYTES_MAX
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Queues a new request. Returns it instead if its lane is too slow for its deadline.
    pub fn admit(&mut self, mut request: TxnRequest, cluster: &ClusterState<'_>) -> Option<TxnRequest> {
        if request.is_batch() && self.is_obstructed(&request, cluster) {
            request.shorten();
        }
        let key = self.lane_for(&request, cluster);
        if self.is_late(&request, key, self.waiting_in(key), cluster.now) {
            return Some(request);
        }
        self.insert(key, request);
        None
    }

    /// Whether a request needs a silent shard or a stuck slot, or would be shed.
    fn is_obstructed(&self, request: &TxnRequest, cluster: &ClusterState<'_>) -> bool {
        let key = self.lane_for(request, cluster);
        cluster.needs_silent_shard(request)
            || self.holders.get(&key).is_some_and(|holder| holder.is_stuck)
            || self.is_late(request, key, self.waiting_in(key), cluster.now)
    }

    fn waiting_in(&self, key: LaneKey) -> usize {
        self.lanes.get(&key).map_or(0, BTreeMap::len)
    }

    /// Whether a request would miss its deadline behind this many others. A retry is kept, or its outcome would remain unknown.
    fn is_late(&self, request: &TxnRequest, key: LaneKey, others: usize, now: Moment) -> bool {
        let needed = self.paces.get(&key).map(|pace| pace.time_behind(others));
        !request.is_retry && now < request.deadline && now + needed.unwrap_or_default() > request.deadline
    }

    /// Whether a request, even a retry, has so little time left that it would probably abort its group.
    fn is_within_margin(&self, request: &TxnRequest, key: LaneKey, cluster: &ClusterState<'_>) -> bool {
        let margin = self.paces.get(&key).map(|pace| pace.margin).unwrap_or_default();
        cluster.now < request.deadline
            && cluster.now + margin > request.deadline
            && !cluster.needs_silent_shard(request)
    }

    /// Notes that a running group has timed out, unless a stuck lock explains it. Fresh requests always stay outside the margin.
    pub fn note_timeout(&mut self, group: &Group) {
        let Some(Running { lane, scope, slots, .. }) = self.running.get(&group.id) else { return };
        let holder_of = |slot: &Slot| self.holders.get(&LaneKey { shards: *scope, slot: Some(*slot) });
        if slots.iter().filter_map(holder_of).any(|holder| holder.is_stuck) {
            return;
        }
        let longest = group.members.iter().map(|member| member.deadline.since(member.came)).max().unwrap_or_default();
        let pace = self.paces.entry(*lane).or_default();
        pace.margin = (pace.margin * 2).max(PATIENCE).min(longest * 3 / 4).max(pace.margin);
    }

    /// Notes that blocked clients keep the members of a running group apart. The next ones in its lane are probably alike.
    pub fn note_awaited(&mut self, group: u64) {
        if let Some(running) = self.running.get(&group).filter(|running| running.lane.slot.is_some()) {
            self.paces.entry(running.lane).or_default().singles = SINGLES_AFTER_SPLIT;
        }
    }

    /// Queues a request that its group has left for a later one.
    pub fn defer(&mut self, group: u64, request: TxnRequest, cluster: &ClusterState<'_>) {
        let lane = self.running.get_mut(&group).map(|running| {
            running.is_limited = true;
            running.lane
        });
        let needs = |lane: &LaneKey| lane.slot.is_some_and(|slot| request.start.slots.contains(&slot));
        let own = lane.filter(|lane| needs(lane) && self.holders.contains_key(lane));
        self.insert(own.unwrap_or_else(|| self.lane_for(&request, cluster)), request);
    }

    /// Drops the measurements of slots that are no longer contended.
    pub fn forget_idle_lanes(&mut self) {
        self.paces.retain(|key, _| self.lanes.contains_key(key) || self.holders.contains_key(key));
    }

    /// Queues the member of a dissolved group, ahead of later arrivals.
    pub fn put_back(&mut self, request: TxnRequest, cluster: &ClusterState<'_>) {
        self.insert(self.lane_for(&request, cluster), request);
    }

    /// Of several contended slots, a stuck one delays the request longest, and the one with the longest lane is likely the hot key.
    fn lane_for(&self, request: &TxnRequest, cluster: &ClusterState<'_>) -> LaneKey {
        let shards = cluster.shards_of(request);
        let scope = self.scope_of(request, &shards, cluster);
        let contended = checked_slots(request).filter_map(|slot| {
            let key = LaneKey { shards: scope, slot: Some(slot) };
            let waiting = self.waiting_in(key);
            let holder = self.holders.get(&key);
            (waiting > 0 || holder.is_some()).then(|| (holder.is_some_and(|it| it.is_stuck), waiting, key))
        });
        contended.max().map_or_else(|| LaneKey { shards: ShardSet::of(&shards), slot: None }, |(.., key)| key)
    }

    /// Whether a request for these shards waits for a slot in the merged lanes, or in those of its own set.
    fn scope_of(&self, request: &TxnRequest, shards: &[ShardId], cluster: &ClusterState<'_>) -> ShardSet {
        let own = ShardSet::of(shards);
        let is_held_up = self.held_up.range((own, 0)..=(own, u64::MAX)).next().is_some()
            || shards.iter().any(|shard| cluster.silent.contains(shard));
        let is_separate = request.is_separate || shards.len() > MERGED_SHARDS_MAX && !request.is_batch();
        if is_separate || is_held_up && !planted::is(Bug::SilentLaneMerged) { own } else { ShardSet::ANY }
    }

    fn insert(&mut self, key: LaneKey, request: TxnRequest) {
        self.bytes += request.start.body.len();
        self.deadlines.insert((request.deadline, request.number), key);
        self.batches.extend(request.shortens_at().map(|at| ((at, request.number), key)));
        self.lanes.entry(key).or_default().insert(request.number, request);
        if key.slot.is_none() {
            self.ready.insert(key);
        }
    }

    fn remove(&mut self, key: LaneKey, number: u64) -> Option<TxnRequest> {
        let lane = self.lanes.get_mut(&key)?;
        let request = lane.remove(&number)?;
        if lane.is_empty() {
            self.lanes.remove(&key);
            self.ready.remove(&key);
        }
        self.deadlines.remove(&(request.deadline, number));
        if let Some(at) = request.shortens_at() {
            self.batches.remove(&(at, number));
        }
        self.bytes -= request.start.body.len();
        Some(request)
    }

    /// Removes a request whose deadline has passed, if there is one.
    pub fn pop_expired(&mut self, now: Moment) -> Option<TxnRequest> {
        let (&(_, number), &key) = self.deadlines.first_key_value().filter(|((deadline, _), _)| *deadline <= now)?;
        self.remove(key, number)
    }

    /// Shortens the batches that have waited for long, which may take them out of a lane that does not move.
    pub fn shorten_delayed_batches(&mut self, cluster: &ClusterState<'_>) {
        let delayed = self.batches.range(..=(cluster.now, u64::MAX)).map(|((_, number), key)| (*key, *number));
        for (key, number) in Vec::from_iter(delayed) {
            if let Some(mut request) = self.remove(key, number) {
                request.shorten();
                self.put_back(TxnRequest { approach: Approach::AT_ONCE, ..request }, cluster);
            }
        }
    }

    /// Forms the next group that may start, which runs until [`Self::end`]. Requests with too little time left go to `shed`.
    pub fn next_group(&mut self, cluster: &ClusterState<'_>, shed: &mut Vec<TxnRequest>) -> Option<Group> {
        while let Some(key) = self.ready.pop_first() {
            if key.slot.is_none() && self.has_enough_uncontended(key, cluster) {
                continue;
            }
            let mut forming = Forming::default();
            self.fill(&mut forming, key, cluster, shed);
            if key.slot.is_none() && self.lanes.contains_key(&key) {
                self.ready.insert(key);
            }
            if forming.members.is_empty() {
                continue;
            }
            // Other ready lanes would only compete with this group for its locks.
            for slot in key.slot.map(|_| forming.slots()).unwrap_or_default() {
                let other = LaneKey { slot: Some(slot), ..key };
                if self.ready.contains(&other) {
                    self.fill(&mut forming, other, cluster, shed);
                }
            }
            return Some(self.start(forming, key, cluster));
        }
        None
    }

    /// One group is enough to find out when a silent shard is back.
    fn has_enough_uncontended(&self, key: LaneKey, cluster: &ClusterState<'_>) -> bool {
        let first = self.lanes.get(&key).and_then(|lane| lane.values().next());
        let most = if first.is_some_and(|it| cluster.needs_silent_shard(it)) { 1 } else { UNCONTENDED_MAX };
        self.uncontended.get(&key.shards).is_some_and(|running| *running >= most)
    }

    fn fill(&mut self, forming: &mut Forming, key: LaneKey, cluster: &ClusterState<'_>, shed: &mut Vec<TxnRequest>) {
        let mut from = 0;
        let mut passed = 0;
        while let Some(lane) = self.lanes.get(&key).filter(|_| passed < PASSED_MAX)
            && let Some((_, request)) = lane.range(from..).next()
        {
            let shards = cluster.shards_of(request);
            if !(forming.may_span(&shards) || request.is_batch() && key.slot.is_some()) {
                from = request.number + 1;
                passed += 1;
                continue;
            }
            let scope = self.scope_of(request, &shards, cluster);
            let to = self.lane_for(request, cluster);
            let is_stuck = self.holders.get(&to).is_some_and(|holder| holder.is_stuck);
            let is_misplaced = to != key && (scope != key.shards || key.slot.is_none() || is_stuck);
            let is_late = self.is_late(request, key, 0, cluster.now) || self.is_within_margin(request, key, cluster);
            // Without a conflict, a slow member would delay requests that do not have to wait for it.
            let is_alone = request.is_alone
                || key.slot.is_none() && !request.is_light
                || self.paces.get(&key).is_some_and(|pace| pace.singles > 0);
            if !is_misplaced && !is_late && !forming.has_room_for(request, is_alone) {
                return;
            }
            let Some(request) = self.remove(key, request.number) else { return };
            if is_misplaced {
                self.insert(to, request);
            } else if is_late {
                shed.push(request);
            } else {
                forming.add(request, shards, is_alone);
            }
        }
    }

    fn start(&mut self, forming: Forming, key: LaneKey, cluster: &ClusterState<'_>) -> Group {
        let shards = ShardSet::of(&forming.shards);
        let first = &forming.members[0];
        let scope = if key.slot.is_some() { key.shards } else { self.scope_of(first, &forming.shards, cluster) };
        self.last_group += 1;
        let (slots, holder) = (forming.slots(), Holder { group: self.last_group, is_stuck: false });
        for slot in &slots {
            self.holders.entry(LaneKey { shards: scope, slot: Some(*slot) }).or_insert(holder);
        }
        let mut running =
            Running { lane: key, shards, scope, slots, since: cluster.now, is_limited: self.lanes.contains_key(&key) };
        if let Some(slot) = key.slot {
            self.holders.insert(key, holder);
            running.slots.push(slot);
        } else {
            *self.uncontended.entry(key.shards).or_default() += 1;
        }
        self.running.insert(self.last_group, running);
        Group { id: self.last_group, members: forming.members, is_merged: forming.is_merged, ..Group::default() }
    }

    /// Notes that a shard holds up a running group. Only requests for the same shards keep waiting for the group.
    pub fn note_held_up(&mut self, group: u64) {
        let Some(running) = self.running.get_mut(&group) else { return };
        let shards = running.shards;
        self.held_up.insert((shards, group));
        if std::mem::replace(&mut running.scope, shards) != ShardSet::ANY {
            return;
        }
        let slots = running.slots.clone();
        for slot in &slots {
            self.holders.entry(LaneKey { shards, slot: Some(*slot) }).or_insert(Holder { group, is_stuck: false });
        }
        self.release(group, ShardSet::ANY, slots.into_iter());
    }

    /// Notes that a group cannot get these slots for now. Only requests that need one of them keep waiting for the group.
    pub fn note_stuck(&mut self, group: u64, stuck: &BTreeSet<Slot>) {
        let Some(running) = self.running.get_mut(&group) else { return };
        let (scope, before) = (running.scope, std::mem::replace(&mut running.slots, stuck.iter().copied().collect()));
        self.release(group, scope, before.into_iter().filter(|slot| !stuck.contains(slot)));
        for slot in stuck {
            self.holders.insert(LaneKey { shards: scope, slot: Some(*slot) }, Holder { group, is_stuck: true });
        }
    }

    /// Ends a group that was decided with this many members, and notes how long it took.
    pub fn complete(&mut self, group: u64, members: usize, now: Moment) {
        if let Some(pace) = self.running.get(&group).and_then(|running| self.paces.get_mut(&running.lane)) {
            pace.margin = pace.margin * 7 / 8;
            pace.singles = pace.singles.saturating_sub(1);
        }
        if let Some(running) = self.running.get(&group).filter(|running| running.lane.slot.is_some()) {
            let members = if running.is_limited { members } else { MEMBERS_MAX };
            self.paces.entry(running.lane).or_default().note_group(now.since(running.since), members);
        }
        self.end(group);
    }

    /// Ends a group, so that the lanes that wait for it can proceed.
    pub fn end(&mut self, group: u64) {
        let Some(Running { lane, shards, scope, slots, .. }) = self.running.remove(&group) else { return };
        self.held_up.remove(&(shards, group));
        self.release(group, scope, slots.into_iter());
        if lane.slot.is_none() {
            self.uncontended.entry(lane.shards).and_modify(|running| *running -= 1);
            self.uncontended.retain(|_, running| *running > 0);
            self.wake(lane);
        }
    }

    fn release(&mut self, group: u64, shards: ShardSet, slots: impl Iterator<Item = Slot>) {
        for key in slots.map(|slot| LaneKey { shards, slot: Some(slot) }) {
            if self.holders.get(&key).is_some_and(|holder| holder.group == group) {
                self.holders.remove(&key);
                self.wake(key);
            }
        }
    }

    /// Called when a silent shard has answered.
    pub fn wake_uncontended(&mut self) {
        for shards in Vec::from_iter(self.uncontended.keys().copied()) {
            self.wake(LaneKey { shards, slot: None });
        }
    }

    fn wake(&mut self, key: LaneKey) {
        if self.lanes.contains_key(&key) {
            self.ready.insert(key);
        }
    }

    pub fn into_requests(self) -> impl Iterator<Item = TxnRequest> {
        self.lanes.into_values().flat_map(BTreeMap::into_values)
    }
}
