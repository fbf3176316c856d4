//! Leader placement and leadership transfer. A node avoids leading when its clock is off (`supervisor::clocks`), its disk hangs or is fuller than
//! others (`disk_space`), it is shutting down, or an operator has drained it (`pontoon evict-leaders`). The balancer also requests
//! transfers, to spread leaders evenly (`node::shell::control::balance`).
//!
//! On such a node a replica transfers its leadership and does not campaign, unless its shard has had no leader for [`LEADERLESS_MAX`]. A
//! leader with no possible successor stays. A transfer for balance happens only if the shard has no other operation in progress, and only
//! to a caught-up voter.

use std::time::Duration;

use super::Engine;
use crate::net::Moment;
use crate::node::actions::EngineAction;
use crate::node::replica::{Replica, TransferReason};
use crate::node::{TICK, members};
use crate::planted::{self, Bug};
use crate::protocol::internal::control::LeaderReport;
use crate::topology::{Catalog, NodeName, ReplicaId, ShardId, Term};

/// After this long without a leader, a shard accepts one on an unsuitable node.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

/// After this long, it accepts a replica without state as a relay. Any replica with state gets its chance first.
const RELAY_AFTER: Duration = Duration::from_secs(10);

/// Ticks between two attempts to transfer leadership to a node with a better clock.
pub(super) const CLOCK_TICKS: u64 = 40;

impl Engine {
    /// Transfers the leaderships of data shards if this node's clock is far off.
    pub(super) fn yield_to_better_clocks(&mut self) {
        let Some(better) = &self.conditions.better_clocks else { return };
        for replica in self.replicas.values_mut().filter(|replica| replica.shard() != ShardId::CATALOG) {
            let shard = replica.shard();
            let is_able = |id: &ReplicaId| {
                stays(self.catalog.as_deref(), shard, *id)
                    && self.peers.homes().get(id).is_some_and(|it| better.contains(it))
            };
            let able: Vec<ReplicaId> = replica.group().members().voters.iter().copied().filter(is_able).collect();
            if let Some(to) = replica.group_mut().hand_over(&able) {
                replica.count_hand_over(TransferReason::Clock);
                tracing::warn!(%shard, replica = %to, "transferring leadership because this node's clock is far off");
            }
        }
    }

    /// Makes the replicas that should not lead on this node stop campaigning and transfer their leadership.
    pub(super) fn place_leaders(&mut self, now: Moment) {
        let catalog = self.catalog.as_deref();
        let is_evicted = |node: &NodeName| catalog.and_then(|c| c.nodes.get(node)).is_some_and(|record| record.evicted);
        let (is_far, evicted) = (self.conditions.better_clocks.is_some(), is_evicted(self.peers.own()));
        let sync_ticks = (self.conditions.sync_time.as_micros() / TICK.as_micros()) as usize;
        for replica in self.replicas.values_mut() {
            replica.sample_pulse(now);
            replica.group_mut().set_sync_ticks(sync_ticks);
            // A vote takes a sync, so a transfer that needs the vote of this node would leave the shard without a leader. But once
            // the disk is stuck, it is worth a try: the successor may reach voters that this node does not.
            let log_hangs = self.conditions.disk_is_stuck
                || self.conditions.disk_hangs && !replica.group().is_needed_for_majority();
            let hangs = log_hangs || replica.hangs(now);
            // The catalog has no log time, so it is exempt from the clock check below.
            let lacks_room = replica.room().is_elsewhere;
            let health = replica.log().health();
            let is_unfit = hangs || self.stops || lacks_room || health.needs_snapshot() || health.must_not_lead();
            let is_wrong = is_unfit || is_far && replica.shard() != ShardId::CATALOG;
            // After so long without a leader, one on an unsuitable node is acceptable.
            let spares = replica.reads().is_leaderless_for(LEADERLESS_MAX, now) && !health.must_not_lead();
            let may_relay = health.may_relay(replica.group().members());
            let relays = may_relay && replica.reads().is_leaderless_for(RELAY_AFTER, now);
            replica.group_mut().relay_only(may_relay);
            replica.group_mut().stand_back((evicted || is_wrong) && !spares && !relays);
            // An evicted node still accepts a transfer, since the sender has better information.
            replica.group_mut().decline(is_wrong && !spares);
            if !evicted && !is_unfit {
                continue;
            }
            let homes = self.peers.homes();
            let stays = |id: &ReplicaId| stays(catalog, replica.shard(), *id);
            let has_room = |node: &NodeName| !lacks_room || self.conditions.room_of(node) > self.disk.room();
            let welcome =
                |id: &ReplicaId| stays(id) && homes.get(id).is_some_and(|node| !is_evicted(node) && has_room(node));
            let voters = replica.group().members().voters.clone();
            let able: Vec<ReplicaId> = voters.iter().copied().filter(welcome).collect();
            let mut successor = replica.group_mut().hand_over(&able);
            // A damaged leader takes no writes and sends no snapshots, so no learner can replace a departing voter. Only another
            // leader can repair it, and any is better than none.
            if successor.is_none() && health.is_damaged() && !planted::is(Bug::DamagedLeaderStays) {
                successor = replica.group_mut().hand_over(&voters);
            }
            if let Some(to) = successor {
                let (why, reason) = if self.stops {
                    (TransferReason::Stop, "this node is shutting down")
                } else if hangs {
                    (TransferReason::Disk, "this node's disk hangs")
                } else if health.is_damaged() {
                    (TransferReason::Disk, "its stored data is damaged")
                } else if health.needs_snapshot() {
                    (TransferReason::Divergence, "scripts ran differently here")
                } else if lacks_room {
                    (TransferReason::Disk, "this node's disk is nearly full")
                } else {
                    (TransferReason::Eviction, "leaders are being evicted from this node")
                };
                replica.count_hand_over(why);
                tracing::info!(shard = %replica.shard(), replica = %to, "transferring leadership because {reason}");
            }
        }
    }

    /// Transfers all leaderships because the node is shutting down.
    pub fn stop_leading(&mut self, now: Moment) {
        self.stops = true;
        self.place_leaders(now);
        // The next start then has next to nothing to replay.
        let tiered: Vec<ShardId> = self.replicas().filter(|replica| replica.is_tiered()).map(Replica::shard).collect();
        tiered.into_iter().for_each(|shard| self.snapshot(shard));
        self.mark_all();
        self.actions.push(EngineAction::StatusChanged);
    }

    /// Reports the engine's leaders of data shards, and their possible successors.
    pub fn leader_reports(&self) -> Vec<LeaderReport> {
        let replicas = self.replicas().filter(|replica| replica.shard() != ShardId::CATALOG);
        let leading = replicas.filter(|replica| replica.group().leads_surely() && replica.failure().is_none());
        let report = |replica: &Replica| LeaderReport {
            shard: replica.shard(),
            replica: replica.id(),
            term: replica.group().term(),
            successors: replica.pulse().knows().then(|| replica.successors().collect()),
            held: replica.holds_leader(self.catalog.as_deref()),
            is_needed_for_majority: replica.group().is_needed_for_majority(),
            writes_per_second: replica.pulse().writes_per_second(),
        };
        leading.map(report).collect()
    }

    /// Starts a leadership transfer to another voter, if this node leads the shard in `term`. Heartbeats show whether it succeeded.
    /// An urgent one does not wait for other operations, which a broken link could hold up forever.
    ///
    /// # Errors
    /// A human-readable reason why the transfer was not started.
    pub fn give_leadership(
        &mut self,
        shard: ShardId,
        to: ReplicaId,
        term: Term,
        why: &str,
        is_urgent: bool,
    ) -> Result<(), String> {
        let (catalog, node) = (self.catalog.clone(), self.peers.homes().get(&to).cloned());
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return Err("it has no replica of the shard".to_owned());
        };
        if !replica.group().leads_surely() || replica.group().term() != term {
            return Err(format!("it does not lead the shard in term {term}"));
        }
        if let Some(reason) = replica.holds_leader(catalog.as_deref()).filter(|_| !is_urgent) {
            return Err(reason);
        }
        if !replica.successors().any(|successor| successor == to) {
            return Err(format!("replica {to} is not a voter that is caught up"));
        }
        replica.group_mut().transfer(to);
        if replica.group().leads() {
            return Err(format!("the group does not accept replica {to} as its next leader"));
        }
        if is_urgent {
            replica.group_mut().insist_on_transfer();
        }
        replica.count_hand_over(if is_urgent { TransferReason::Suspect } else { TransferReason::Balance });
        let to_node = node.map_or_else(|| "?".to_owned(), |node| node.to_string());
        tracing::info!(%shard, replica = %to, node = to_node, "transferring leadership: {why}");
        self.mark(shard);
        Ok(())
    }
}

/// Whether a replica is staying in its group. A departing one would transfer the leadership back, endlessly.
fn stays(catalog: Option<&Catalog>, shard: ShardId, id: ReplicaId) -> bool {
    let record = catalog.and_then(|catalog| catalog.shard(shard));
    record.is_none_or(|record| record.replicas.iter().any(|replica| replica.id == id))
}

impl Replica {
    /// Counts the start of a leadership transfer.
    fn count_hand_over(&mut self, why: TransferReason) {
        *self.counts_mut().transfers.entry(why).or_default() += 1;
    }

    /// The voters that could take over now.
    pub(in crate::node) fn successors(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let voters = &self.group().members().voters;
        self.pulse().in_step().filter(move |id| *id != self.id() && voters.contains(id))
    }

    /// The reason not to transfer leadership now, if any: an operation in progress would have to restart.
    fn holds_leader(&self, catalog: Option<&Catalog>) -> Option<String> {
        let Some(catalog) = catalog else { return Some("the catalog is not known".to_owned()) };
        if let Some(change) = members::describe_change(self.shard(), self.group(), catalog)
            .or_else(|| self.group().changes_members().then(String::new))
        {
            return Some(format!("its members are changing{}{change}", if change.is_empty() { "" } else { ": " }));
        }
        if self.group().lags().any(|lag| lag.stage == crate::consensus::LagStage::Snapshot) {
            return Some("it is sending a snapshot".to_owned());
        }
        let [copying, frozen, coming, held] = self.move_phases();
        (copying + frozen + coming + held > 0 || self.slots_left(Some(catalog)) > 0)
            .then(|| "its slots are moving".to_owned())
    }
}
