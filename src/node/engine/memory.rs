//! Holds an engine to its node's memory plan, and each shard to the offers of its members
//! (docs/internals/containers.md).

use super::Engine;
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job};
use crate::node::answers::Answers;
use crate::node::memory::{ArrivalMark, SnapshotNeed};
use crate::planted::{self, Bug};
use crate::protocol::internal::offer::Offer;
use crate::protocol::prose::size;
use crate::protocol::reports::memory::MemoryPlan;
use crate::topology::{LogIndex, LogTime, ShardId};

impl Engine {
    pub(super) fn follow_memory_plan(&mut self) {
        let plan = self.shared.memory.plan();
        let within = |plan| self.configured.within(plan, self.conditions.replicas, self.shared.memory.used_bytes());
        self.options = plan.map_or(self.configured, within);
        self.peers.limit_entries(self.options.peer_entries_bytes_max);
    }

    /// Tells each replica what all members of its shard can hold, including learners (M13), and its allowances.
    pub(super) fn follow_offers(&mut self, now: Moment) {
        let own = self.conditions.offer;
        for replica in self.replicas.values_mut() {
            replica.snapshot_room_mut().tick(now);
            let Some(logged) = replica.keyspace().map(|keyspace| keyspace.ceiling()) else { continue };
            // An earlier leader may have known the offer of a member that this node has not heard from.
            let reply_bytes = logged.reply_bytes.max(Offer::REPLY_BYTES_MIN);
            let unknown = Offer { work: logged.work, reply_bytes, ..Offer::UNLIMITED };
            let offer_of = |id| match self.peers.homes().get(&id) {
                _ if id == replica.id() || planted::is(Bug::OfferIgnored) => own,
                home => home.and_then(|node| self.conditions.peer_offers.get(node)).copied().unwrap_or(unknown),
            };
            let common = replica.group().members().all().map(offer_of).fold(own, Offer::and);
            replica.set_offers(own, common, self.conditions.reclaiming, self.catalog.as_deref());
        }
    }

    /// While the node is short of memory: how far its data is below the most that a leader would admit. Without a limit, that is zero.
    pub(super) fn data_room_if_short(&self) -> Option<u64> {
        let memory = &self.shared.memory;
        let is_short = self.conditions.offer.is_short() && !memory.has_disk();
        is_short.then(|| memory.admissible_bytes().unwrap_or(0))
    }

    /// Reserves the memory for the snapshot that [`begin_receiving`](Self::begin_receiving) has accepted (M26). Returns the used memory
    /// that the transfer must not pass. `announced_bytes` is the snapshot's footprint, if the leader has sent it.
    ///
    /// # Errors
    /// The reason why the snapshot is declined for now. The transfer is then cancelled.
    pub fn reserve_for_snapshot(
        &mut self,
        (shard, index): (ShardId, LogIndex),
        announced_bytes: Option<u64>,
        (now, wall): (Moment, LogTime),
        answers: &mut dyn Answers,
    ) -> Result<ArrivalMark, String> {
        let memory = self.shared.memory.clone();
        // The keys of a tiered shard go to disk.
        let is_limited = memory.plan().is_some() && shard != ShardId::CATALOG && !memory.has_disk();
        let Some(replica) = self.replicas.get_mut(&shard).filter(|_| is_limited) else {
            return Ok(ArrivalMark::default());
        };
        let own_bytes = replica.keyspace().map_or(0, |keyspace| keyspace.footprint());
        let bytes = announced_bytes.unwrap_or(own_bytes);
        if !ArrivalMark::OF_SECOND_COPY.has_room_for(bytes, &memory) && replica.can_release_state(index) {
            // The gauge shows the freed memory only by the next offer. A write on a fork must first end.
            self.make_room_for_snapshot((shard, index), now, wall, answers);
            self.stop_receiving(shard);
            return Err("the replica must first free its outdated state".to_owned());
        }
        let mark = ArrivalMark::of_replica(replica.group().members().all_voters().any(|id| id == replica.id()));
        // A cache must not evict for data that its other replicas are about to delete or replace.
        let outdated_bytes = memory.weight().outdated_bytes.max(replica.share().accounted_bytes());
        let need = SnapshotNeed {
            bytes,
            is_announced: announced_bytes.is_some(),
            free_bytes: mark.room_bytes(&memory),
            other_bytes: memory.used_bytes().saturating_sub(outdated_bytes),
        };
        if let Err(missing_bytes) = replica.snapshot_room_mut().reserve(need, &memory, now) {
            self.stop_receiving(shard);
            return Err(format!("its node lacks {} of memory", size(missing_bytes)));
        }
        Ok(mark)
    }

    /// Cancels a transfer that has passed the mark which [`reserve_for_snapshot`](Self::reserve_for_snapshot) returned.
    pub fn no_memory_to_receive(&mut self, shard: ShardId, now: Moment) {
        let margin_bytes = self.shared.memory.plan().map_or(0, MemoryPlan::unit_bytes);
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.snapshot_room_mut().ran_out(margin_bytes, now);
        }
        self.stop_receiving(shard);
    }

    /// Frees the state that an arriving snapshot at `index` will replace, if the replica can do without it.
    pub fn make_room_for_snapshot(
        &mut self,
        (shard, index): (ShardId, LogIndex),
        now: Moment,
        wall: LogTime,
        answers: &mut dyn Answers,
    ) {
        if let Some(replica) = self.replicas.get_mut(&shard)
            && let Some(state) = replica.release_state(index, &mut self.buffers.turn(now, wall, answers))
        {
            tracing::info!(%shard, "the replica frees its outdated state to make room for a snapshot");
            self.actions.extend([Job::Discard(state).into(), EngineAction::StatusChanged]);
            self.mark(shard);
        }
    }
}
