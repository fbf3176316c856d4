//! Node-level eviction: which shards evict keys when a node exceeds its memory limit, and the messages that replicas exchange for it.
//!
//! The limit is per node, but keys belong to shards. So the node splits its excess into an eviction target for each replica,
//! according to where the policy's best victims are. A leader meets its target by [evicting](Replica::evict), and a follower sends its
//! target to the leader (`Kind::EvictionTarget`). Replicas also report which keys were read (`Kind::Reads`), so that any future leader knows what is
//! in use.
//!
//! Both messages are advisory. A lost or late one leads to worse victims, but never makes replicas diverge.

use super::{Engine, PeerOutbox};
use crate::keyspace::{Holding, SAMPLES_MIN, SAMPLES_PER_VICTIM, SampledKey};
use crate::net::Moment;
use crate::node::replica::{EvictionTarget, Replica};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{Kind, put_numbered, split_numbered};
use crate::topology::{LogIndex, LogTime, MemoryRecord, ReplicaId, ShardId};

/// The most keys sampled per shard to split an excess.
const SAMPLES_PER_SHARD_MAX: u64 = 128;
/// Advisory messages to a peer are dropped while more than this is queued for it.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

impl Engine {
    /// Applies the catalog's memory limit and eviction policy.
    pub(super) fn configure_memory(&mut self) {
        let catalog = self.catalog.as_ref().filter(|_| !self.level.is_first());
        let record = catalog.map_or_else(MemoryRecord::default, |catalog| catalog.memory);
        if self.memory.configure(record) {
            tracing::info!("memory: {}", record.config);
        }
        self.replicas.values_mut().for_each(|replica| replica.follow_policy());
        self.weigh_memory();
    }

    /// Lets leaders propose eviction rounds. Returns whether any did.
    pub(super) fn evict(&mut self, now: Moment, wall: LogTime) -> bool {
        if !self.memory.policy().evicts() {
            return false;
        }
        let undivided = self.weigh_memory();
        if undivided > 0 {
            self.divide(undivided, now, wall);
            self.send_eviction_targets();
            self.activity.note();
        }
        for replica in self.replicas.values_mut() {
            if replica.evict(now, wall, &mut self.random) {
                replica.schedule(&mut self.dirty);
            }
        }
        !self.dirty.is_empty()
    }

    /// At each tick, sends the keys that were read and resends the eviction targets.
    pub(super) fn tick_eviction(&mut self) {
        if self.memory.policy().evicts() {
            self.replicas.values_mut().for_each(|replica| replica.share_mut().tick());
            self.tell_reads();
            self.send_eviction_targets();
        }
    }

    /// Handles another replica's report of the keys that it read.
    pub fn peer_reads(&mut self, payload: &[u8], now: Moment, wall: LogTime) {
        let Ok((shard, reads)) = split_numbered(payload) else { return };
        if let Some(replica) = self.replicas.get(&ShardId(shard))
            && let Some(keyspace) = replica.keyspace()
        {
            keyspace.merge_reads(reads, replica.log().clock_at(now, wall));
        }
    }

    /// Handles a follower's eviction target.
    pub fn peer_eviction_target(&mut self, payload: &[u8]) {
        let (&[shard, bytes, held_bytes, index], []) = payload.as_chunks() else { return };
        let [shard, bytes, held_bytes, index] = [shard, bytes, held_bytes, index].map(u64::from_le_bytes);
        if let Some(replica) = self.replicas.get_mut(&ShardId(shard)).filter(|_| self.memory.policy().evicts()) {
            replica.adopt_target(EvictionTarget { bytes, held_bytes, index: LogIndex(index) });
        }
    }

    /// Caps the eviction targets at what is needed and evictable. Returns the part of the excess that is not assigned yet.
    fn weigh_memory(&mut self) -> u64 {
        // A replica that is still catching up may hold data that was deleted long ago. Other shards must not evict for that.
        let starting = self.replicas().filter(|replica| replica.reads().is_starting());
        let mut stuck_bytes: u64 = starting.map(|replica| replica.share().accounted_bytes()).sum();
        let excess = self.memory.excess_bytes().saturating_sub(stuck_bytes);
        // Evict a large excess in steps: nodes split it slightly differently, and each shard evicts the most that any node asks for.
        let (mut undivided, mut evictable_bytes) =
            (excess - excess.saturating_sub(self.memory.limit_bytes() / 4) / 4, 0);
        for replica in self.replicas.values_mut() {
            let (evictable, share) = (evictable(replica), replica.share_mut());
            undivided -= share.cap_target(undivided.min(evictable.bytes));
            evictable_bytes += evictable.bytes;
            // A stalled shard keeps its target, or an election would cost the other shards their keys.
            stuck_bytes += if share.is_stalled() { share.target_bytes() } else { 0 };
        }
        self.memory.expect(evictable_bytes, stuck_bytes);
        if evictable_bytes == 0 { 0 } else { undivided }
    }

    /// Adds `bytes` to the eviction targets, in proportion to each shard's share of the best victims in a sample across all shards.
    fn divide(&mut self, bytes: u64, now: Moment, wall: LogTime) {
        let can_evict = |replica: &&mut Replica| {
            !replica.reads().is_starting()
                && !replica.share().is_stalled()
                && evictable(replica).bytes > replica.share().target_bytes()
        };
        let mut evictors: Vec<&mut Replica> = self.replicas.values_mut().map(Box::as_mut).filter(can_evict).collect();
        if evictors.len() <= 1 {
            return evictors.into_iter().for_each(|only| only.share_mut().raise_target(bytes));
        }
        let held = evictors.iter().map(|replica| evictable(replica));
        let (keys, all_bytes) = held.fold((0, 0), |(keys, bytes), held| (keys + held.keys, bytes + held.bytes));
        let victims = bytes.div_ceil((all_bytes / keys).max(1));
        let samples = (victims * SAMPLES_PER_VICTIM).clamp(SAMPLES_MIN, SAMPLES_PER_SHARD_MAX * evictors.len() as u64);
        let part = (samples as f64 / keys as f64).min(1.0);
        let mut found: Vec<(SampledKey<'_>, usize)> = Vec::new();
        for (place, replica) in evictors.iter().enumerate() {
            let clock = replica.log().clock_at(now, wall);
            let Some(keyspace) = replica.keyspace() else { continue };
            let mut sample = keyspace.sample(part, clock, &mut self.random);
            sample.sort_unstable_by_key(|candidate| candidate.worth);
            // Skip the victims that the existing target will already evict.
            let mut owed = replica.share().target_bytes() as f64 * part;
            let stays = sample.into_iter().skip_while(|candidate| {
                owed -= candidate.bytes() as f64;
                owed >= 0.0
            });
            found.extend(stays.map(|candidate| (candidate, place)));
        }
        found.sort_unstable_by_key(|(candidate, _)| candidate.worth);
        let count = (samples / SAMPLES_PER_VICTIM).max((victims as f64 * part) as u64);
        found.truncate(count.min(victims) as usize);
        let worst: Vec<_> = found.iter().map(|(candidate, place)| (u128::from(candidate.bytes()), *place)).collect();
        let worst_bytes = worst.iter().map(|(bytes, _)| bytes).sum();
        for (key_bytes, place) in worst {
            evictors[place].share_mut().raise_target((u128::from(bytes) * key_bytes).div_ceil(worst_bytes) as u64);
        }
    }

    fn send_eviction_targets(&mut self) {
        if planted::is(Bug::EvictionTargetsUnsent) {
            return;
        }
        let with_target = self.replicas().filter(|replica| replica.share().target_bytes() > 0);
        let targets: Vec<_> = with_target
            .filter_map(|it| Some((it.shard(), it.group().leader()?, it.share().target(it.log()))))
            .collect();
        for (shard, leader, target) in targets {
            let numbers = [target.bytes, target.held_bytes, target.index.0].map(u64::to_le_bytes);
            self.advise(leader, Kind::EvictionTarget, shard, numbers.as_flattened());
        }
    }

    fn tell_reads(&mut self) {
        let take = |replica: &mut Box<Replica>| {
            let reads = replica.log_mut().keyspace_mut()?.take_reads()?;
            Some((replica.shard(), replica.group().members().all().collect::<Vec<_>>(), reads))
        };
        for (shard, members, reads) in self.replicas.values_mut().filter_map(take).collect::<Vec<_>>() {
            members.into_iter().for_each(|member| self.advise(member, Kind::Reads, shard, &reads));
        }
    }

    /// Sends a best-effort message to a replica on another node.
    fn advise(&mut self, to: ReplicaId, kind: Kind, shard: ShardId, body: &[u8]) {
        let takes =
            |peer: &&mut PeerOutbox| peer.connected && !peer.level.is_first() && peer.frames.len() < BACKLOG_BYTES_MAX;
        if let Some(peer) = self.homes.get(&to).and_then(|node| self.peers.get_mut(node)).filter(takes) {
            put_numbered(&mut peer.frames, kind, shard.0, body);
        }
    }
}

fn evictable(replica: &Replica) -> Holding {
    replica.keyspace().filter(|_| replica.failure().is_none()).map_or_else(Holding::default, |it| it.evictable())
}
