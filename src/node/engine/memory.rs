//! Holds an engine to its node's memory plan, and each shard to the offers of its members (docs/internals/memory.md).

use super::Engine;
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job};
use crate::node::answers::Answers;
use crate::planted::{self, Bug};
use crate::protocol::internal::offer::Offer;
use crate::topology::{LogIndex, LogTime, ShardId};

impl Engine {
    pub(super) fn follow_memory_plan(&mut self) {
        let plan = self.shared.memory.plan();
        let within = |plan| self.configured.within(plan, self.conditions.replicas, self.shared.memory.used_bytes());
        self.options = plan.map_or(self.configured, within);
        self.peers.limit_entries(self.options.peer_entries_bytes_max);
    }

    /// Tells each replica what all members of its shard can hold, including learners (M13).
    pub(super) fn follow_offers(&mut self) {
        let own = self.conditions.offer;
        for replica in self.replicas.values_mut() {
            let Some(logged) = replica.keyspace().map(|keyspace| keyspace.ceiling()) else { continue };
            // An earlier leader may have known the offer of a member that this node has not heard from.
            let reply_bytes = logged.reply_bytes.max(Offer::REPLY_BYTES_MIN);
            let unknown = Offer { work: logged.work, reply_bytes, ..Offer::UNLIMITED };
            let offer_of = |id| match self.peers.homes().get(&id) {
                _ if id == replica.id() || planted::is(Bug::OfferIgnored) => own,
                home => home.and_then(|node| self.conditions.peer_offers.get(node)).copied().unwrap_or(unknown),
            };
            let common = replica.group().members().all().map(offer_of).fold(own, Offer::and);
            replica.set_offers(own, common, self.conditions.reclaiming);
        }
    }

    /// Whether the node's container is too small for its data and for snapshots that replace it.
    pub fn lacks_room_for_snapshots(&self) -> bool {
        let used_bytes = self.shared.memory.used_bytes();
        let Some(plan) = self.shared.memory.plan() else { return false };
        if !plan.is_of_machine() {
            return used_bytes > plan.unused_bytes(used_bytes);
        }
        // A machine has no share for data, so only what is really free counts.
        let largest_bytes = self.replicas.values().map(|replica| replica.machine().bytes()).max().unwrap_or(0);
        self.shared.memory.permits().gauge().used_bytes() + 2 * largest_bytes > plan.tight_bytes()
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
