//! The slot moves that the last change of the targets has asked for. The record outlives the moves, edits that move nothing, and every
//! leader. So it gives progress a fixed total, and lets each move keep the terms on which it was accepted.
//!
//! A batch has slots of one kind, and each target gets the kinds from the strongest to the weakest. A forced edit also
//! forces the unfinished moves of earlier edits.

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::planted::{self, Bug};
use crate::topology::config::Risk;
use crate::topology::history::PLANNED_MOVES_FROM;
use crate::topology::{ShardId, Slot};

/// Who has asked for a move. That decides what it may do when its target lacks room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveKind {
    /// The autopilot's. It waits.
    Balancing,
    /// It may evict keys.
    Edit,
    /// It may exceed the limit.
    Forced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    first: u16,
    last: u16,
    pub from: ShardId,
    pub to: ShardId,
    kind: MoveKind,
}

impl PlannedMove {
    pub const fn slot_count(&self) -> u32 {
        (self.last - self.first) as u32 + 1
    }
}

/// The move of a slot, among moves in the order of their slots.
fn find(moves: &[PlannedMove], slot: Slot) -> Option<&PlannedMove> {
    moves.get(moves.partition_point(|it| it.last < slot.number())).filter(|it| it.first <= slot.number())
}

impl Catalog {
    /// Returns a function that gives the kind of each moving slot. Without a record, the latest edit or decision counts.
    pub fn move_kinds(&self) -> impl Fn(Slot) -> MoveKind {
        let latest = std::cell::LazyCell::new(|| {
            let earlier = self.version.saturating_sub(1);
            if self.autopilot.moved_slots_at == Some(self.version) {
                MoveKind::Balancing
            } else if self.accepted().is_some_and(|it| it.confirms(Risk::OverLimit, earlier)) {
                MoveKind::Forced
            } else {
                MoveKind::Edit
            }
        });
        move |slot| find(&self.planned_moves, slot).map_or_else(|| *latest, |it| it.kind)
    }

    /// Makes a change that may give slots new targets. An unfinished move that keeps its target loses no rights. It gains those of
    /// an edit that changes any target, because that edit may depend on it.
    pub(super) fn plan_moves(&mut self, kind: MoveKind, change: impl FnOnce(&mut Self)) {
        if self.level < PLANNED_MOVES_FROM {
            return change(self);
        }
        let earlier = self.unfinished_moves(self.move_kinds());
        let targets = self.targets.clone();
        change(self);
        if self.targets != targets || self.planned_moves.is_empty() {
            let continues =
                |slot: Slot, it: &PlannedMove| it.to == self.target(slot) || planted::is(Bug::ForceInherited);
            let kind_of =
                |slot| find(&earlier, slot).filter(|it| continues(slot, it)).map_or(kind, |it| it.kind.max(kind));
            self.planned_moves = self.unfinished_moves(kind_of);
        }
        if kind == MoveKind::Forced {
            self.planned_moves.iter_mut().filter(|it| it.kind == MoveKind::Edit).for_each(|it| it.kind = kind);
        }
    }

    fn unfinished_moves(&self, kind_of: impl Fn(Slot) -> MoveKind) -> Vec<PlannedMove> {
        let mut moves: Vec<PlannedMove> = Vec::new();
        for from in self.data_shards().iter().map(|shard| shard.id) {
            for range in self.moves_wanted(from) {
                for slot in (range.first..=range.last).filter_map(Slot::new) {
                    let kind = kind_of(slot);
                    let number = slot.number();
                    match moves.last_mut() {
                        Some(run) if number > range.first && run.kind == kind => run.last = number,
                        _ => moves.push(PlannedMove { first: number, last: number, from, to: range.shard, kind }),
                    }
                }
            }
        }
        moves.sort_unstable_by_key(|it| it.first);
        moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{ClusterId, Level, ShardsConfig};

    fn file(head: &str, weights: [u32; 3]) -> ShardsConfig {
        let shard = |(name, weight)| format!("[[shard]]\nname = '{name}'\nnodes = ['n']\nweight = {weight}\n");
        let shards = String::from_iter(('a'..).zip(weights).map(shard));
        ShardsConfig::parse(&format!("{head}\n[[node]]\nname = 'n'\naddr = 'h:1'\n{shards}"), "f").unwrap()
    }

    #[test]
    fn force_lasts_through_unrelated_edits_and_covers_no_later_move() {
        let mut catalog = Catalog::found(ClusterId(1), 0, &file("version = 1", [1, 1, 0]), &Default::default());
        catalog.level = Level::NEWEST;
        let mut edit = |head, weights| {
            let file = file(head, weights);
            catalog.accept(&file, &file.shards);
            Vec::from_iter(catalog.planned_moves.iter().map(|it| (it.to.0, it.slot_count(), it.kind)))
        };
        let forced = [(1, 8192, MoveKind::Forced)];
        assert_eq!(edit("version = 2\nconfirm_over_limit = 2", [1, 0, 0]), forced);
        assert_eq!(edit("version = 3\nconfirm_over_limit = 2", [1, 0, 0]), forced);
        let mut split = edit("version = 4", [3, 0, 1]);
        split.sort_unstable();
        assert_eq!(split, [(1, 4096, MoveKind::Forced), (3, 4096, MoveKind::Edit)]);
        assert_eq!(edit("version = 5", [1, 1, 0]), []);
    }

    #[test]
    fn a_balancing_move_becomes_part_of_an_edit_only_if_that_changes_targets() {
        let mut catalog = Catalog::found(ClusterId(1), 0, &file("version = 1", [1, 1, 0]), &Default::default());
        catalog.level = Level::NEWEST;
        let edit = |catalog: &mut Catalog, head, weights| {
            let file = file(head, weights);
            catalog.accept(&file, &file.shards);
            let mut kinds = Vec::from_iter(catalog.planned_moves.iter().map(|it| it.kind));
            kinds.dedup();
            kinds
        };
        edit(&mut catalog, "version = 2", [3, 1, 0]);
        catalog.planned_moves.iter_mut().for_each(|it| it.kind = MoveKind::Balancing);
        assert_eq!(edit(&mut catalog, "version = 3\nconfirm_over_limit = 3", [3, 1, 0]), [MoveKind::Balancing]);
        assert_eq!(edit(&mut catalog, "version = 4", [1, 0, 0]), [MoveKind::Edit]);
    }
}
