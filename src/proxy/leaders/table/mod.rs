//! The routing table: slot -> shard -> replicas, with each replica's node and last known state.
//!
//! It is built from the catalog (shards, nodes and slot owners), the nodes' statuses (leaders and applied indexes), and refusals that name
//! a slot's new owner. Each table belongs to one thread, which alone modifies it. There is no I/O here.
//!
//! Removed nodes and shards keep their indexes and counters, because a name may return. Only their metric series are
//! hidden.
//!
//! Invariants:
//! - a shard's term never decreases, and a leader is replaced only by one of the same or a later term;
//! - the catalog's revision and a slot's epoch never decrease, whatever the source of an update;
//! - the index of a shard or a node is stable for the table's lifetime, so requests in flight may hold it.
//!
//! The table is only a hint. A wrong entry costs one refused request, because the shards decide (docs/internals/consistency.md: one owner,
//! P4).

mod slots;
#[cfg(test)]
pub mod tests;

use std::collections::HashMap;

use self::slots::Slots;
use crate::cluster::readiness::Reach;
use crate::protocol::internal::coverage::SlotRuns;
use crate::protocol::internal::frame::{ReadLevel, ReplicaStatus, Role};
use crate::proxy::process::{NodeIndex, ShardIndex};
use crate::topology::{
    Catalog, ClusterId, Epoch, LogIndex, LogTime, NodeName, ReplicaId, Revision, ShardId, ShardName, ShardRecord, Slot,
    SlotLocation, Term,
};

/// A follower that lags its leader by more log entries than this, according to their last heartbeats, gets no `session` or `strong` reads,
/// even though it could serve them correctly. An entry of a busy shard holds tens of requests, or just one if reads are interleaved. The
/// entries written between two heartbeats must not count as lag.
pub const LAG_ENTRIES_MAX: u64 = 5_000;

/// `strong` reads go to the leader while its node has fewer unanswered requests than this. Each replica sends one ReadIndex request for all
/// of its waiting reads, and each such request costs the leader work, so a few reads are cheaper in one batch than spread over replicas.
pub const STRONG_TOGETHER_MAX: u32 = 64;
/// They also stay there while their shard has fewer than that, and at most this fraction of the node's. The node is then busy with many
/// shards, and so are the others, whose leaders are spread evenly.
const SMALL_SHARE_ONE_IN: u32 = 4;

#[derive(Clone, Debug)]
pub struct NodeRoute {
    pub name: NodeName,
    /// `host:port`.
    pub addr: String,
    pub zone: Option<String>,
    /// Whether the catalog (or, before one is known, the file) still lists it.
    pub listed: bool,
    /// Whether requests can be sent to it now.
    pub up: bool,
    /// Requests that it has not answered.
    pub in_flight: u32,
}

#[derive(Clone, Debug)]
pub struct ReplicaRoute {
    pub id: ReplicaId,
    /// The node that hosts it.
    pub node: NodeIndex,
    /// Its last known role.
    pub role: Role,
    /// Whether it may be read.
    pub readable: bool,
    /// Whether it is fresh enough for read level `any`.
    pub fresh: bool,
    /// Whether it serves `any` reads even though its data may be arbitrarily stale.
    pub orphan: bool,
    /// Whether it holds a lease, and so serves `strong` reads without contacting other replicas.
    pub leases: bool,
    /// Whether slow commands delay its requests.
    pub delayed: bool,
    /// The leader that it follows.
    pub follows: Option<ReplicaId>,
    /// The highest index that it is known to have applied.
    pub applied: LogIndex,
}

#[derive(Clone, Debug)]
pub struct ShardRoute {
    pub id: ShardId,
    pub name: ShardName,
    /// Whether the catalog lists it.
    pub standing: Standing,
    /// How many slots it owns, as far as known.
    pub slots: usize,
    /// The value of the table's change counter when it last gained a slot.
    pub gained_at: u64,
    /// The highest known term.
    pub term: Term,
    /// The latest known log time.
    pub log_time: LogTime,
    /// The leader of that term, once known.
    pub leader: Option<ReplicaId>,
    pub replicas: Vec<ReplicaRoute>,
    /// Requests that its replicas have not answered.
    in_flight: u32,
    avoided: Option<Avoided>,
}

/// A follower that has been slow to answer. A shard has only one, so that overload cannot push all reads to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Avoided {
    pub node: NodeIndex,
    /// The read level of the slow read. A follower that only lags is slow at no other than `strong`.
    pub level: ReadLevel,
}

/// A shard's status in the known catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It owns a slot, but no known catalog lists it yet. Requests for that slot wait for a newer catalog.
    Unconfirmed,
    /// The catalog lists it.
    Listed,
    /// The catalog no longer lists it, and all of its slots have moved elsewhere.
    Retired,
}

/// What a message about a slot's owner changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing: it was known.
    Known,
    /// The slot has moved, or has a new epoch with the same owner.
    News,
    /// It has moved to a shard of which nothing else is known: a newer catalog is needed.
    Rumour,
}

/// A change to the set of nodes, for the code that manages their connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    Added(NodeIndex),
    /// A known node has another address.
    Moved(NodeIndex),
    /// A node is no longer listed.
    Removed(NodeIndex),
}

/// Slot -> shard -> replicas.
#[derive(Debug, Default)]
pub struct RoutingTable {
    zone: Option<String>,
    /// Whether a listed node is in that zone.
    has_near_node: bool,
    cluster: Option<ClusterId>,
    revision: Revision,
    doubts: u64,
    slots: Slots,
    shards: Vec<ShardRoute>,
    nodes: Vec<NodeRoute>,
    by_id: HashMap<ShardId, ShardIndex>,
    by_name: HashMap<NodeName, NodeIndex>,
}

impl RoutingTable {
    /// An empty table. Reads prefer replicas in `zone`.
    pub fn new(zone: Option<String>) -> Self {
        Self { zone, ..Self::default() }
    }

    /// The cluster, once a catalog is known.
    pub const fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The revision of the catalog that the table was built from.
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Counts the events after which all earlier statuses must be merged again: a new catalog, which may list more shards and replicas; a
    /// leader hint, which may be wrong; and a shard losing its leader.
    pub const fn doubts(&self) -> u64 {
        self.doubts
    }

    /// All nodes ever known, in the order of their indexes.
    pub fn nodes(&self) -> &[NodeRoute] {
        &self.nodes
    }

    /// All shards ever known, in the order of their indexes. A shard without slots gets no requests.
    pub fn shards(&self) -> &[ShardRoute] {
        &self.shards
    }

    pub fn node(&self, node: NodeIndex) -> &NodeRoute {
        &self.nodes[node.at()]
    }

    /// One node, for updating its connection state and load.
    pub fn node_mut(&mut self, node: NodeIndex) -> &mut NodeRoute {
        &mut self.nodes[node.at()]
    }

    pub fn shard(&self, shard: ShardIndex) -> &ShardRoute {
        &self.shards[shard.at()]
    }

    /// Counts a request that was sent to a shard's replica on `node`.
    #[inline]
    pub fn note_sent(&mut self, shard: ShardIndex, node: NodeIndex) {
        self.shards[shard.at()].in_flight += 1;
        self.nodes[node.at()].in_flight += 1;
    }

    /// Counts such a request as answered, refused or recalled.
    #[inline]
    pub fn note_back(&mut self, shard: ShardIndex, node: NodeIndex) {
        for count in [&mut self.shards[shard.at()].in_flight, &mut self.nodes[node.at()].in_flight] {
            *count = count.saturating_sub(1);
        }
    }

    /// The owner of a slot as far as known.
    #[inline]
    pub fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        self.slots.owner(slot)
    }

    pub fn slots_by_owner(&self) -> &[(ShardIndex, SlotRuns)] {
        self.slots.by_owner()
    }

    /// The epoch of a slot's owner as far as known.
    pub fn epoch(&self, slot: Slot) -> Epoch {
        self.slots.epoch(slot)
    }

    /// The number of changes that affect queued requests: moved slots and retired shards. One comparison shows whether anything needs
    /// rerouting.
    pub const fn changes(&self) -> u64 {
        self.slots.changes()
    }

    /// The number of the last change of a slot's owner or epoch; zero if there was none.
    pub fn changed_at(&self, slot: Slot) -> u64 {
        self.slots.changed_at(slot)
    }

    /// Whether slot owners are known, which requires a catalog.
    pub const fn has_slot_map(&self) -> bool {
        self.cluster.is_some()
    }

    /// The shards that own slots.
    pub fn owners(&self) -> impl Iterator<Item = ShardIndex> + '_ {
        (0_u32..).zip(&self.shards).filter(|(_, s)| s.slots > 0).map(|(i, _)| ShardIndex(i))
    }

    /// Whether every shard that owns slots has a leader that can be reached, and every slot has an owner.
    pub fn is_ready(&self) -> bool {
        self.cluster.is_some()
            && Slot::all().all(|slot| self.owner(slot).is_some())
            && self.owners().all(|s| self.leader_node(s).is_some())
    }

    /// Tells shards that have no leader from leaders that cannot be reached from here.
    pub fn reach(&self) -> Reach {
        if !self.has_slot_map() {
            return Reach::Starting;
        } else if !self.nodes.iter().any(|node| node.up) {
            return Reach::Nothing;
        }
        let unled = || self.owners().filter(|it| self.leader_node(*it).is_none()).map(|it| self.shard(it));
        let is_up = |replica: &ReplicaRoute| self.node(replica.node).up;
        let misses_leader = |shard: &ShardRoute| {
            // A learner never notices that its leader is gone.
            let followers = shard.replicas.iter().filter(|it| is_up(it) && it.role == Role::Follower);
            // A new leader within reach announces itself only after its first commit, which a slow disk delays.
            followers.filter_map(|it| it.follows).any(|leader| !shard.replica(leader).is_some_and(is_up))
        };
        let replicas = || unled().flat_map(|shard| &shard.replicas);
        let serves = unled().count() < self.owners().count() || replicas().any(|it| is_up(it) && it.orphan);
        match () {
            () if unled().next().is_none() => Reach::All,
            () if unled().any(misses_leader) => Reach::MissesLeader,
            () if serves || replicas().all(is_up) => Reach::AllThatLead,
            () => Reach::NoShard,
        }
    }

    /// Sets the seed nodes from a file, which are used until a catalog is known.
    pub fn seed(&mut self, nodes: impl IntoIterator<Item = (NodeName, String, Option<String>)>) -> Vec<NodeChange> {
        if self.cluster.is_some() {
            return Vec::new();
        }
        self.list_nodes(nodes)
    }

    /// Adopts a catalog, if it is newer than the known one.
    pub fn adopt(&mut self, catalog: &Catalog) -> Vec<NodeChange> {
        if self.cluster.is_some_and(|c| c != catalog.cluster) || catalog.revision <= self.revision {
            return Vec::new();
        }
        self.cluster = Some(catalog.cluster);
        self.revision = catalog.revision;
        self.doubts += 1;
        let listed = catalog.nodes.iter().map(|(name, n)| (name.clone(), n.addr.clone(), n.zone.clone()));
        let changes = self.list_nodes(listed);
        self.adopt_shards(catalog);
        self.adopt_slots(catalog);
        changes
    }

    fn list_nodes(&mut self, listed: impl IntoIterator<Item = (NodeName, String, Option<String>)>) -> Vec<NodeChange> {
        let mut changes = Vec::new();
        let mut absent: Vec<bool> = vec![true; self.nodes.len()];
        for (name, addr, zone) in listed {
            let Some(&index) = self.by_name.get(&name) else {
                let index = NodeIndex(self.nodes.len() as u32);
                self.by_name.insert(name.clone(), index);
                self.nodes.push(NodeRoute { name, addr, zone, listed: true, up: false, in_flight: 0 });
                absent.push(false);
                changes.push(NodeChange::Added(index));
                continue;
            };
            absent[index.at()] = false;
            let node = &mut self.nodes[index.at()];
            node.zone = zone;
            if !std::mem::replace(&mut node.listed, true) {
                changes.push(NodeChange::Added(index));
            } else if node.addr != addr {
                changes.push(NodeChange::Moved(index));
            }
            node.addr = addr;
        }
        for (index, node) in (0..).zip(&mut self.nodes) {
            if absent[index as usize] && std::mem::replace(&mut node.listed, false) {
                changes.push(NodeChange::Removed(NodeIndex(index)));
            }
        }
        self.has_near_node = self.zone.is_some() && self.nodes.iter().any(|node| node.listed && node.zone == self.zone);
        changes
    }

    fn adopt_shards(&mut self, catalog: &Catalog) {
        for shard in &mut self.shards {
            shard.replicas.retain(|r| catalog_has(catalog, shard.id, r.id));
            if shard.standing == Standing::Listed && catalog.shards.iter().all(|record| record.id != shard.id) {
                shard.standing = Standing::Retired;
                self.slots.count_change();
            }
        }
        for record in catalog.shards.iter().filter(|s| s.id != ShardId::CATALOG) {
            let index = self.index_of(record.id);
            let shard = &mut self.shards[index.at()];
            shard.name = record.name.clone();
            shard.standing = Standing::Listed;
            // Include leaving replicas, which may lead until they are removed.
            for replica in record.all_replicas() {
                let Some(&node) = self.by_name.get(&replica.node) else { continue };
                if !shard.replicas.iter().any(|r| r.id == replica.id) {
                    shard.replicas.push(ReplicaRoute {
                        id: replica.id,
                        node,
                        role: Role::Follower,
                        readable: false,
                        fresh: false,
                        orphan: false,
                        leases: false,
                        delayed: false,
                        follows: None,
                        applied: LogIndex(0),
                    });
                }
            }
        }
    }

    /// A shard's index, which is allocated if necessary.
    fn index_of(&mut self, id: ShardId) -> ShardIndex {
        let shards = &mut self.shards;
        *self.by_id.entry(id).or_insert_with(|| {
            shards.push(ShardRoute {
                id,
                name: ShardName::new(&id.to_string()),
                standing: Standing::Unconfirmed,
                slots: 0,
                gained_at: 0,
                term: Term(0),
                log_time: LogTime(0),
                leader: None,
                replicas: Vec::new(),
                in_flight: 0,
                avoided: None,
            });
            ShardIndex(shards.len() as u32 - 1)
        })
    }

    fn adopt_slots(&mut self, catalog: &Catalog) {
        for range in &catalog.slots {
            let Some(&owner) = self.by_id.get(&range.owner) else { continue };
            for slot in (range.first..=range.last).map_while(Slot::new) {
                self.merge_slot(slot, owner, range.epoch);
            }
        }
    }

    fn merge_slot(&mut self, slot: Slot, owner: ShardIndex, epoch: Epoch) -> bool {
        let Some(before) = self.slots.merge(slot, owner, epoch) else { return false };
        if let Some(before) = before {
            self.shards[before.at()].slots -= 1;
        }
        let shard = &mut self.shards[owner.at()];
        shard.slots += 1;
        shard.gained_at = self.slots.changes();
        true
    }

    /// Merges a shard's report about a slot that it does not serve, or serves under a different epoch than expected.
    pub fn merge_locations(&mut self, heard: SlotLocation) -> Heard {
        // No request is sent before a catalog is known, and the catalog's own group never owns a slot.
        if self.owner(heard.slot).is_none() || heard.owner == ShardId::CATALOG || heard.epoch <= self.epoch(heard.slot)
        {
            return Heard::Known;
        }
        let owner = self.index_of(heard.owner);
        self.merge_slot(heard.slot, owner, heard.epoch);
        if self.shard(owner).standing == Standing::Listed { Heard::News } else { Heard::Rumour }
    }

    /// Merges a node's report about its replicas. Returns whether a shard's leader or a replica's ability to serve reads has changed, in
    /// which case waiting requests may be able to proceed.
    pub fn merge_status<'a>(&mut self, node: NodeIndex, replicas: impl IntoIterator<Item = &'a ReplicaStatus>) -> bool {
        let mut changed = false;
        for heard in replicas {
            let Some(&index) = self.by_id.get(&heard.shard) else { continue };
            let shard = &mut self.shards[index.at()];
            // Use only a leader's log time: a follower may not have received an entry for hours.
            if heard.role == Role::Leader {
                shard.log_time = shard.log_time.max(heard.log_time);
            }
            let new_leader = shard.merge_leader(heard);
            self.doubts += u64::from(new_leader && shard.leader.is_none());
            changed |= new_leader;
            changed |= shard.merge_replica(node, heard);
        }
        changed
    }

    /// Merges a "not leader" refusal from the presumed leader, with its hint about the actual one.
    pub fn merge_hint(&mut self, shard: ShardIndex, refused_by: NodeIndex, leader: Option<ReplicaId>) {
        let shard = &mut self.shards[shard.at()];
        let believed = shard.leader.and_then(|l| shard.replica(l));
        let refused_by_believed = believed.is_some_and(|r| r.node == refused_by);
        let known = leader.filter(|l| shard.replica(*l).is_some_and(|r| r.node != refused_by));
        if refused_by_believed || (shard.leader.is_none() && known.is_some()) {
            shard.leader = known;
            self.doubts += 1;
        }
    }

    /// The highest index that any of a shard's replicas is known to have applied.
    #[inline]
    pub fn applied(&self, shard: ShardIndex) -> LogIndex {
        self.shard(shard).replicas.iter().map(|replica| replica.applied).max().unwrap_or_default()
    }

    /// Records the applied index that a replica's reply revealed.
    #[inline]
    pub fn merge_applied(&mut self, shard: ShardIndex, node: NodeIndex, index: LogIndex) {
        let shard = &mut self.shards[shard.at()];
        if let Some(replica) = shard.replicas.iter_mut().find(|r| r.node == node) {
            replica.applied = replica.applied.max(index);
        }
    }

    /// The node of a shard's leader, if it is known and can be reached.
    pub fn leader_node(&self, shard: ShardIndex) -> Option<NodeIndex> {
        let shard = &self.shards[shard.at()];
        let replica = shard.replica(shard.leader?)?;
        Some(replica.node).filter(|n| self.nodes[n.at()].up)
    }

    /// The number of followers that are guaranteed to hold an acknowledged write, on any shard. It counts only replicas that are not
    /// leaving and have reported that they vote, so during a membership change it may be too low, but never too high.
    pub fn replicas_acknowledging(&self, catalog: &Catalog) -> usize {
        let of_shard = |record: &ShardRecord| {
            let shard = self.shard(*self.by_id.get(&record.id)?);
            let votes = |id| shard.replica(id).is_some_and(|replica| replica.readable && replica.role != Role::Learner);
            let voters = record.replicas.iter().filter(|replica| votes(replica.id)).count();
            (shard.slots > 0).then_some(voters / 2)
        };
        catalog.data_shards().iter().filter_map(of_shard).min().unwrap_or(0)
    }

    pub fn set_avoided(&mut self, shard: ShardIndex, avoided: Option<Avoided>) {
        self.shards[shard.at()].avoided = avoided;
    }

    /// Whether reads should stay away from a follower. Without a leader to turn to, a slow answer is better than none.
    #[inline]
    pub fn avoids(&self, shard: ShardIndex, node: NodeIndex, level: ReadLevel) -> bool {
        let applies = |it: Avoided| it.node == node && (level == ReadLevel::Strong || it.level != ReadLevel::Strong);
        self.shard(shard).avoided.is_some_and(applies) && self.leader_node(shard).is_some()
    }

    /// The nodes that lead a shard with slots, as far as known.
    pub fn leader_names(&self) -> impl Iterator<Item = &NodeName> {
        let leaders = self.owners().map(|it| self.shard(it)).filter_map(|shard| shard.replica(shard.leader?));
        leaders.map(|leader| &self.node(leader.node).name)
    }

    /// The nodes that this table's owner has no connection to.
    pub fn lacking(&self) -> impl Iterator<Item = &NodeName> {
        self.nodes.iter().filter(|node| node.listed && !node.up).map(|node| &node.name)
    }

    /// Picks the node for a read: the less loaded of two random replicas that satisfy the read level (power of two choices), preferring the
    /// local zone. Falls back to the leader. `random` is any random number.
    pub fn reader(&self, shard: ShardIndex, level: ReadLevel, floor: LogIndex, random: u64) -> Option<NodeIndex> {
        let route = &self.shards[shard.at()];
        let leader = route.leader.and_then(|l| route.replica(l));
        if level == ReadLevel::Strong
            && let Some(node) = self.leader_node(shard)
        {
            let at_node = self.node(node).in_flight;
            let is_small = route.in_flight < STRONG_TOGETHER_MAX.min(at_node / SMALL_SHARE_ONE_IN);
            let has_time =
                (at_node < STRONG_TOGETHER_MAX || is_small) && (self.is_near(node) || route.avoided.is_some());
            // A follower would need a ReadIndex request to the leader, while a leader with a lease needs no round trip.
            if has_time || leader.is_some_and(|r| r.leases) {
                return Some(node);
            }
        }
        let newest = leader.map_or(LogIndex(0), |r| r.applied);
        let is_near = |r: &ReplicaRoute| newest.0 <= r.applied.0 + LAG_ENTRIES_MAX;
        let keeps = |r: &ReplicaRoute| match level {
            _ if Some(r.id) == route.leader => true,
            _ if self.avoids(shard, r.node, level) => false,
            // A follower sends ReadIndex to its leader. If it follows a different leader or none, the read would stall.
            ReadLevel::Strong => r.follows.is_some() && r.follows == route.leader && is_near(r),
            ReadLevel::Session => r.applied >= floor && is_near(r),
            ReadLevel::Any => r.fresh,
        };
        let kept = self.pick(route, keeps, random).or_else(|| self.leader_node(shard));
        // As a last resort, use replicas that serve reads without a staleness bound.
        kept.or_else(|| self.pick(route, |r| level == ReadLevel::Any && r.orphan, random))
    }

    /// Whether a node is in the local zone. Always true if no node is.
    fn is_near(&self, node: NodeIndex) -> bool {
        !self.has_near_node || self.nodes[node.at()].zone == self.zone
    }

    fn pick(&self, route: &ShardRoute, keeps: impl Fn(&ReplicaRoute) -> bool, random: u64) -> Option<NodeIndex> {
        // One bit for each replica.
        let mut able = 0_u64;
        let mut near = 0_u64;
        for (at, replica) in route.replicas.iter().take(u64::BITS as usize).enumerate() {
            if keeps(replica) && replica.readable && self.nodes[replica.node.at()].up {
                able |= 1 << at;
                near |= u64::from(self.is_near(replica.node)) << at;
            }
        }
        let candidates = if near == 0 { able } else { near };
        let count = candidates.count_ones() as usize;
        let nth = |n: usize| {
            let without_lowest = (0..n).fold(candidates, |rest, _| rest & (rest - 1));
            route.replicas.get(without_lowest.trailing_zeros() as usize).filter(|_| without_lowest != 0)
        };
        let (first, second) = match count {
            0 | 1 => return nth(0).map(|r| r.node),
            _ => {
                let first = (random & 0xffff_ffff) as usize % count;
                let step = 1 + (random >> 32) as usize % (count - 1);
                (nth(first)?.node, nth((first + step) % count)?.node)
            }
        };
        let load = |node: NodeIndex| self.nodes[node.at()].in_flight;
        Some(if load(second) < load(first) { second } else { first })
    }
}

impl ShardRoute {
    pub fn replica(&self, id: ReplicaId) -> Option<&ReplicaRoute> {
        self.replicas.iter().find(|r| r.id == id)
    }

    fn merge_leader(&mut self, heard: &ReplicaStatus) -> bool {
        let leads = heard.role == Role::Leader;
        let said = if leads { Some(heard.replica) } else { heard.leader.filter(|l| *l != heard.replica) };
        let before = (self.term, self.leader);
        if heard.term > self.term {
            (self.term, self.leader) = (heard.term, said);
        } else if heard.term == self.term {
            match said {
                Some(_) if leads || self.leader.is_none() => self.leader = said,
                // It led in this term and stepped down.
                None if self.leader == Some(heard.replica) => self.leader = None,
                _ => {}
            }
        }
        before != (self.term, self.leader)
    }

    fn merge_replica(&mut self, node: NodeIndex, heard: &ReplicaStatus) -> bool {
        let Some(replica) = self.replicas.iter_mut().find(|r| r.id == heard.replica && r.node == node) else {
            return false;
        };
        let before = (replica.readable, replica.fresh, replica.orphan, replica.follows);
        replica.role = heard.role;
        replica.readable = heard.readable;
        replica.fresh = heard.fresh;
        replica.orphan = heard.orphan;
        replica.leases = heard.leases;
        replica.delayed = heard.delayed;
        replica.follows = heard.leader;
        // A replica whose disk was replaced returns under a new ID, so an applied index never decreases.
        replica.applied = replica.applied.max(heard.applied);
        before != (replica.readable, replica.fresh, replica.orphan, replica.follows)
    }
}

fn catalog_has(catalog: &Catalog, shard: ShardId, replica: ReplicaId) -> bool {
    catalog.shards.iter().any(|s| s.id == shard && s.all_replicas().any(|r| r.id == replica))
}
