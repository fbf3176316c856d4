//! The catalog's part of balancing by measurements: it checks and records decisions about slots and shards (docs/internals/balance.md).
//!
//! Invariants:
//! - A decision applies only to the file and the decisions that its planner saw, and only if no pause forbids it (S1).
//! - Slots go only to open shards with a weight, and there are never more open shards than `max_shards`.

use serde::{Deserialize, Serialize};

use super::autopilot::Decision;
use super::planned_moves::MoveKind;
use crate::planted::{self, Bug};
use crate::topology::assignment::TargetRange;
use crate::topology::config::{PlacementConfig, check_name};
use crate::topology::history::MOVE_ROOM_FROM;
use crate::topology::{
    Catalog, CatalogCommand, CatalogOutcome, NodeName, SLOT_COUNT, ShardId, ShardName, ShardSettings,
};

const UNFIT: &str = "the decision does not fit the shards";

/// What a decision assumes. Apart from a recovery, which gives shards new IDs, only edits and decisions change the targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPremise {
    version: u64,
    decided: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotChange {
    /// Gives these slots new targets.
    Retarget(Vec<TargetRange>),
    /// Adds an automatic shard, which gets these slots.
    AddShard { name: ShardName, nodes: Vec<NodeName>, slots: Vec<TargetRange> },
    /// Counts each replica of a shard as this many.
    Weigh { shard: ShardId, bulk: u32 },
}

impl Catalog {
    /// `[placement]`, if it has `slots = "measured"`.
    pub fn measured_placement(&self) -> Option<PlacementConfig> {
        self.autopilot.placement.filter(PlacementConfig::is_measured)
    }

    /// How many replicas each replica of a shard counts as.
    pub fn bulk(&self, shard: ShardId) -> u32 {
        self.autopilot.bulks.iter().find(|(id, _)| *id == shard).map_or(1, |(_, bulk)| *bulk)
    }

    pub fn open_shard_count(&self) -> usize {
        self.data_shards().iter().filter(|shard| !shard.closing).count()
    }

    /// The command that makes a change, unless anything else is decided first.
    pub fn rebalancing(&self, change: SlotChange, decisions: Vec<Decision>) -> CatalogCommand {
        CatalogCommand::Rebalance { premise: self.slot_premise(), change, decisions }
    }

    const fn slot_premise(&self) -> SlotPremise {
        SlotPremise { version: self.version, decided: self.autopilot.decided }
    }

    pub(super) fn apply_rebalance(
        &mut self,
        premise: SlotPremise,
        change: &SlotChange,
        decisions: &[Decision],
    ) -> CatalogOutcome {
        let placement = match self.check_rebalance(premise, change, decisions) {
            Ok(placement) => placement,
            Err(reason) => return self.refused(reason.to_owned()),
        };
        match change {
            SlotChange::Retarget(moves) => self.plan_moves(MoveKind::Balancing, |it| it.retarget(moves)),
            SlotChange::AddShard { name, nodes, slots } => {
                let settings = ShardSettings { weight: 1, automatic_voters: Some(placement.replicas) };
                self.add_shard(name.clone(), settings, nodes);
                self.plan_moves(MoveKind::Balancing, |it| it.retarget(slots));
            }
            SlotChange::Weigh { shard, bulk } => {
                let mut bulks = std::mem::take(&mut self.autopilot.bulks);
                bulks.retain(|(id, _)| id != shard && self.shard(*id).is_some());
                bulks.extend((*bulk > 1).then_some((*shard, *bulk)));
                self.autopilot.bulks = bulks;
            }
        }
        if self.level >= MOVE_ROOM_FROM && !matches!(change, SlotChange::Weigh { .. }) {
            self.autopilot.moved_slots_at = Some(self.version);
        }
        for decision in decisions {
            self.autopilot.record(decision.clone());
        }
        self.changed()
    }

    fn check_rebalance(
        &self,
        premise: SlotPremise,
        change: &SlotChange,
        decisions: &[Decision],
    ) -> Result<PlacementConfig, &'static str> {
        if premise != self.slot_premise() && !planted::is(Bug::LateRebalanceApplies) {
            return Err("the file has changed since the decision, or another decision came first");
        }
        let placement = self.measured_placement().filter(|_| self.balance.auto).ok_or("slots are not balanced")?;
        if self.autopilot.pauses_at(decisions.first().ok_or(UNFIT)?.at_ms).next().is_some() {
            return Err("the autopilot is paused");
        }
        let takes_slots = |id: ShardId| self.shard(id).is_some_and(|it| !it.closing && it.settings.weight > 0);
        let is_valid = |range: &TargetRange| range.first <= range.last && usize::from(range.last) < SLOT_COUNT;
        let fits = match change {
            SlotChange::Retarget(moves) => moves.iter().all(|it| is_valid(it) && takes_slots(it.shard)),
            SlotChange::AddShard { name, nodes, slots } => {
                let is_usable = |(at, node): (usize, &NodeName)| {
                    self.nodes.get(node).is_some_and(|it| !it.leaving) && !nodes[..at].contains(node)
                };
                placement.max_shards.is_some_and(|most| self.open_shard_count() < most)
                    && check_name(name.as_str()).is_ok()
                    && self.shards.iter().all(|shard| shard.name != *name)
                    && slots.iter().all(|it| is_valid(it) && it.shard == self.next_shard)
                    && nodes.len() == placement.replicas
                    && nodes.iter().enumerate().all(is_usable)
            }
            SlotChange::Weigh { shard, bulk } => takes_slots(*shard) && (1..=SLOT_COUNT as u32).contains(bulk),
        };
        if fits { Ok(placement) } else { Err(UNFIT) }
    }

    /// The target of each slot.
    pub fn targets_by_slot(&self) -> Vec<ShardId> {
        let mut targets = Vec::with_capacity(SLOT_COUNT);
        for range in &self.targets {
            targets.resize(usize::from(range.last) + 1, range.shard);
        }
        targets
    }

    fn retarget(&mut self, moves: &[TargetRange]) {
        let mut targets = self.targets_by_slot();
        for range in moves {
            targets[usize::from(range.first)..=usize::from(range.last)].fill(range.shard);
        }
        self.targets.clear();
        let mut first = 0;
        for run in targets.chunk_by(|one, next| one == next) {
            let end = first + run.len() as u16;
            self.targets.push(TargetRange { first, last: end - 1, shard: run[0] });
            first = end;
        }
    }

    /// Weights that keep each shard's number of slots, apart from changes of its own weight. `before` has the weights from which the
    /// present targets came. A shard that had none starts from the mean (S7).
    pub(super) fn measured_shares(&self, before: &[(ShardId, u32)]) -> Vec<(ShardId, u32)> {
        /// Keeps the fractions of small counts.
        const SCALE: u64 = 64;
        let weights_before: u64 = before.iter().map(|(_, weight)| u64::from(*weight)).sum();
        let scaled = |(shard, weight): (ShardId, u32)| {
            let (slots, per_weight) = match before.iter().find(|(id, weight)| *id == shard && *weight > 0) {
                Some((_, old)) => (u64::from(self.target_count(shard).max(1)), u64::from(*old)),
                None => (SLOT_COUNT as u64, weights_before.max(1)),
            };
            (shard, (slots * SCALE * u64::from(weight)).div_ceil(per_weight))
        };
        let shares = Vec::from_iter(self.shares().into_iter().map(scaled));
        let largest = shares.iter().map(|(_, share)| *share).max().unwrap_or(0);
        let divisor = largest.div_ceil(u32::MAX.into()).max(1);
        shares.into_iter().map(|(shard, share)| (shard, share.div_ceil(divisor) as u32)).collect()
    }
}
