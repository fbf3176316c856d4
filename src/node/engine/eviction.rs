//! Node-level eviction: which shards evict keys when a node exceeds its memory limit, and the messages that replicas exchange for it.
//!
//! The limit is per node, but keys belong to shards. So the supervisor splits the excess into an eviction target for each replica,
//! according to where the engines' samples have the best victims. A leader meets its target by [evicting](Replica::evict), and a follower sends its
//! target to the leader (`Kind::EvictionTarget`). Replicas also report which keys were read (`Kind::Reads`), so that any future leader knows what is
//! in use.
//!
//! Both messages are advisory. A lost or late one leads to worse victims, but never makes replicas diverge.
//!
//! A stalled shard is assigned no more. The node refuses writes as `Busy` while it is too far above its limit, and
//! under a volatile policy also once they exceed what eviction could free.

use std::collections::BTreeMap;

use super::{Engine, PeerOutbox};
use crate::keyspace::{Holding, ReadReports, ReadTable};
use crate::net::Moment;
use crate::node::actions::EngineAction;
use crate::node::memory::Weight;
use crate::node::replica::{EvictionTarget, Replica, catches_up};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{Kind, put_numbered, split_numbered};
use crate::topology::gates::IDLE_TIMES_FROM;
use crate::topology::{LogIndex, LogTime, ReplicaId, ShardId};

/// Advisory messages to a peer are dropped while more than this is queued for it.
const BACKLOG_BYTES_MAX: usize = 16 << 20;
/// For how many ticks leaders look for keys to evict after there was a reason to. Followers resend their targets at every tick.
const ALERT_TICKS: u64 = 8;
/// The size of an engine's table of early reads, at 8 bytes per key.
const EARLY_READS_BYTES: u64 = 256 << 10;

/// A key that a shard could evict beyond its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EvictionSample {
    worth: u64,
    bytes: u64,
    shard: ShardId,
}

/// Splits `bytes` among shards, in proportion to their shares of the best victims among the samples. These end at the
/// keys or the bytes of `victims`, whichever comes first.
pub fn divide_excess(bytes: u64, mut samples: Vec<EvictionSample>, victims: Holding) -> BTreeMap<ShardId, u64> {
    // All nodes must break ties alike, because each shard evicts the most that any node asks for.
    samples.sort_unstable_by_key(|sample| (sample.worth, sample.shard));
    samples.truncate(victims.keys as usize);
    let mut bytes_left = victims.bytes;
    samples.retain_mut(|sample| {
        sample.bytes = sample.bytes.min(bytes_left);
        bytes_left -= sample.bytes;
        sample.bytes > 0
    });
    let (all_bytes, mut shares) = (samples.iter().map(|sample| u128::from(sample.bytes)).sum(), BTreeMap::new());
    for sample in samples {
        *shares.entry(sample.shard).or_default() +=
            (u128::from(bytes) * u128::from(sample.bytes)).div_ceil(all_bytes) as u64;
    }
    shares
}

/// An engine's part in eviction.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// What it last added to the node's total.
    weight: Weight,
    /// The tick until which its leaders may have a target.
    alert_until: u64,
    /// Shared by its replicas, and allocated at the first report of reads.
    early_reads: Option<ReadTable>,
    reports: ReadReports,
}

impl Engine {
    /// Applies the catalog's memory limit and eviction policy.
    pub(super) fn configure_memory(&mut self) {
        if let Some(catalog) = &self.catalog
            && self.shared.memory.follow(catalog)
        {
            let is_paused = catalog.pauses_eviction() && catalog.memory.config.policy.evicts();
            tracing::info!("memory: {}{}", catalog.memory.config, if is_paused { "; eviction is paused" } else { "" });
        }
        self.replicas.values_mut().for_each(|replica| replica.follow_policy());
        self.weigh_memory();
    }

    /// Lets leaders propose eviction rounds. Returns whether any did.
    pub(super) fn evict(&mut self, now: Moment, wall: LogTime) -> bool {
        if !self.shared.memory.evicts() {
            return false;
        }
        let limit = self.shared.memory.limit_bytes();
        if self.eviction.weight.target_bytes > 0 || limit > 0 && self.shared.memory.used_bytes() > limit - limit / 8 {
            self.weigh_memory();
        }
        if self.timer.ticks() >= self.eviction.alert_until {
            return false;
        }
        for replica in self.replicas.values_mut() {
            if replica.evict(now, wall, &mut self.random) {
                self.run_queue.push(replica);
            }
        }
        !self.run_queue.is_empty()
    }

    /// At each tick, sends the keys that were read and resends the eviction targets.
    pub(super) fn tick_eviction(&mut self, now: Moment, wall: LogTime) {
        self.tell_reads(now, wall);
        if self.shared.memory.evicts() {
            self.replicas.values_mut().for_each(|replica| replica.share_mut().tick());
            self.weigh_memory();
            self.send_eviction_targets();
            self.send_cache_shares();
        }
    }

    /// Handles another replica's report of the keys that it read.
    pub fn peer_reads(&mut self, payload: &[u8], now: Moment, wall: LogTime) {
        let Ok((shard, reads)) = split_numbered(payload) else { return };
        if let Some(replica) = self.replicas.get(&ShardId(shard))
            && let Some(keyspace) = replica.keyspace()
        {
            let table = &mut self.eviction.early_reads;
            if self.shared.memory.evicts() {
                keyspace
                    .remember_early_reads(|| table.get_or_insert_with(|| ReadTable::new(EARLY_READS_BYTES)).clone());
            }
            keyspace.merge_reads(reads, replica.log().clock_at(now, wall));
        }
    }

    /// Handles a follower's eviction target, or the size that a replica which waits for a snapshot can take.
    pub fn peer_eviction_target(&mut self, payload: &[u8]) {
        let Ok((shard, body)) = split_numbered(payload) else { return };
        let Some(replica) = self.replicas.get_mut(&ShardId(shard)).filter(|_| self.shared.memory.evicts()) else {
            return;
        };
        match body.as_chunks() {
            (&[bytes, held_bytes, index], []) => {
                let [bytes, held_bytes, index] = [bytes, held_bytes, index].map(u64::from_le_bytes);
                replica.adopt_target(EvictionTarget { bytes, held_bytes, index: LogIndex(index) });
            }
            (&[bytes_max], []) => replica.adopt_size_max(u64::from_le_bytes(bytes_max)),
            _ => return,
        }
        self.eviction.alert_until = self.timer.ticks() + ALERT_TICKS;
    }

    /// Updates the node's total, and caps the eviction targets at what is needed and evictable.
    pub(super) fn weigh_memory(&mut self) {
        let (mut total, limit) = (self.reweigh(u64::MAX), self.shared.memory.limit_bytes());
        let surplus = total.target_bytes.saturating_sub(total.wanted_bytes(limit));
        if surplus > 0 && self.eviction.weight.target_bytes > 0 {
            total = self.reweigh(self.eviction.weight.target_bytes.saturating_sub(surplus));
        }
        if self.eviction.weight.target_bytes > 0 {
            self.eviction.alert_until = self.timer.ticks() + ALERT_TICKS;
        }
        if total.undivided_bytes(limit) > 0 {
            self.actions.push(EngineAction::MemoryExceeded);
            self.is_active = true;
        }
    }

    /// Limits the sum of this engine's targets. Returns the node's total.
    fn reweigh(&mut self, target_bytes_max: u64) -> Weight {
        let mut weight = Weight::default();
        for replica in self.replicas.values_mut() {
            let (evictable, is_starting) = (evictable(replica), replica.reads().is_starting());
            let is_outdated = catches_up(replica);
            let share = replica.share_mut();
            let target_bytes = share.cap_target((target_bytes_max - weight.target_bytes).min(evictable.bytes));
            weight.data_bytes += share.accounted_bytes();
            weight.evictable_bytes += evictable.bytes;
            weight.target_bytes += target_bytes;
            weight.starting_bytes += if is_starting { share.accounted_bytes() } else { 0 };
            weight.outdated_bytes += if is_outdated { share.accounted_bytes() } else { 0 };
            weight.stalled_bytes += if share.is_stalled() { target_bytes } else { 0 };
            if can_evict_more(replica) {
                weight.evictors += 1;
                weight.evictor_keys += evictable.keys;
                weight.evictor_bytes += evictable.bytes;
            }
        }
        self.shared.memory.reweigh(&std::mem::replace(&mut self.eviction.weight, weight), &weight)
    }

    /// Samples this `part` of the evictable keys of each replica that can take a higher target.
    pub fn sample_for_eviction(&mut self, part: f64, now: Moment, wall: LogTime) -> Vec<EvictionSample> {
        let (is_alone, mut samples) = (self.reweigh(u64::MAX).evictors == 1, Vec::new());
        for replica in self.replicas.values().filter(|replica| can_evict_more(replica)) {
            let (shard, clock) = (replica.shard(), replica.log().clock_at(now, wall));
            let Some(keyspace) = replica.keyspace().filter(|_| !is_alone) else {
                // The only shard that can evict needs no comparison.
                return vec![EvictionSample { worth: 0, bytes: 1, shard }];
            };
            if keyspace.has_cold_keys() {
                // A fair sample would have to be read from disk, so such shards evict in proportion to their sizes.
                let (Holding { keys, bytes }, random) = (keyspace.evictable(), &mut self.random);
                let count = (keys as f64 * part + random.next() as f64 / u64::MAX as f64) as u64;
                samples.extend((0..count).map(|_| EvictionSample { worth: random.next(), bytes: bytes / keys, shard }));
                continue;
            }
            let mut sample = keyspace.sample(part, clock, &mut self.random);
            sample.sort_unstable_by_key(|candidate| candidate.worth);
            // Skip the victims that the existing target will already evict.
            let mut owed = replica.share().target_bytes() as f64 * part;
            let stays = sample.into_iter().skip_while(|candidate| {
                owed -= candidate.bytes as f64;
                owed >= 0.0
            });
            samples.extend(stays.map(|it| EvictionSample { worth: it.worth, bytes: it.bytes, shard }));
        }
        samples
    }

    /// Raises the eviction targets of shards by their shares of the node's excess.
    pub fn raise_eviction_targets(&mut self, shares: &[(ShardId, u64)]) {
        for (shard, bytes) in shares {
            self.replicas.get_mut(shard).into_iter().for_each(|replica| replica.share_mut().raise_target(*bytes));
        }
        self.weigh_memory();
        self.send_eviction_targets();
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

    /// A replica that waits for a snapshot has no keys to evict, so it asks its leader for a size instead.
    fn send_cache_shares(&mut self) {
        let share_of = |it: &Replica| Some((it.shard(), it.group().leader()?, it.snapshot_room().share_bytes()?));
        for (shard, leader, bytes) in Vec::from_iter(self.replicas().filter_map(share_of)) {
            self.advise(leader, Kind::EvictionTarget, shard, &bytes.to_le_bytes());
            self.is_active = true;
        }
    }

    fn tell_reads(&mut self, now: Moment, wall: LogTime) {
        let keyspaces = self.replicas.values().filter_map(|replica| {
            let keyspace = replica.keyspace()?;
            if replica.group().leader().is_some() && replica.applied() >= replica.group().committed() {
                keyspace.join_readers(|| replica.log().clock_at(now, wall));
            }
            Some((replica.shard(), keyspace))
        });
        let reports = self.eviction.reports.take(keyspaces, wall);
        if !self.shared.memory.evicts() && self.level < IDLE_TIMES_FROM {
            return;
        }
        for (shard, reads) in reports {
            let Some(replica) = self.replicas.get(&shard) else { continue };
            let mut is_lost = false;
            for member in Vec::from_iter(replica.group().members().all()) {
                // A peer that is not connected accounts for the gap when it connects.
                is_lost |= self.peers.outbox_of(member).is_some_and(|it| it.frame_bytes() >= BACKLOG_BYTES_MAX);
                self.advise(member, Kind::Reads, shard, &reads);
            }
            if is_lost && let Some(keyspace) = self.replicas.get(&shard).and_then(|it| it.keyspace()) {
                self.eviction.reports.note_lost(shard, keyspace);
            }
        }
    }

    /// Sends a best-effort message to a replica on another node.
    fn advise(&mut self, to: ReplicaId, kind: Kind, shard: ShardId, body: &[u8]) {
        let takes = |peer: &&mut PeerOutbox| peer.connected && peer.frame_bytes() < BACKLOG_BYTES_MAX;
        if let Some(peer) = self.peers.outbox_of(to).filter(takes) {
            put_numbered(&mut peer.frames, kind, shard.0, body);
        }
    }
}

fn evictable(replica: &Replica) -> Holding {
    replica.keyspace().filter(|_| replica.failure().is_none()).map_or_else(Holding::default, |it| it.evictable())
}

fn can_evict_more(replica: &Replica) -> bool {
    !replica.reads().is_starting()
        && !replica.share().is_stalled()
        && evictable(replica).bytes > replica.share().target_bytes()
}
