//! Replaces lost shards by new ones, which are bootstrapped from uploaded snapshots (docs/internals/recovery.md).
//!
//! Invariant: only the latest run commits, and only if its snapshots are still those of the right slots, on the right disks (L7).

use serde::{Deserialize, Serialize};

use crate::planted::{self, Bug};
use crate::topology::{Catalog, CatalogOutcome, ClusterId, Epoch, ReplicaRecord, ShardId, ShardRecord, SlotRange};

/// The epochs of recovered slots rise by this much, above any that the lost shard can have told a proxy.
pub const EPOCHS_SKIPPED: u64 = 1 << 32;

/// The random ID of one `pontoon recover --in-place`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRun(pub u64);

impl RecoveryRun {
    /// What its snapshots name where those of a restore name their cluster.
    pub const fn tag(self) -> ClusterId {
        ClusterId(self.0 as u128)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryStep {
    /// Lets a run upload snapshots. It names the run that it supersedes, so that a late duplicate cannot revive it.
    Begin { run: RecoveryRun, next_shard: ShardId, after: Option<RecoveryRun> },
    /// Gives the lost shards the IDs from `next_shard` on.
    Replace { run: RecoveryRun, next_shard: ShardId, lost: Vec<LostShard> },
}

/// What a run has assumed about a lost shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostShard {
    id: ShardId,
    replicas: Vec<ReplicaRecord>,
    slots: Vec<SlotRange>,
}

impl Catalog {
    /// The two steps that replace these shards, and the catalog after them.
    pub fn plan_recovery(&self, run: RecoveryRun, lost: &[ShardId]) -> ([RecoveryStep; 2], Self) {
        let lost = lost.iter().filter_map(|id| self.lost_shard(*id)).collect();
        let replace = RecoveryStep::Replace { run, next_shard: self.next_shard, lost };
        let (steps, mut after) =
            ([RecoveryStep::Begin { run, next_shard: self.next_shard, after: self.recovery }, replace], self.clone());
        for step in &steps {
            after.apply_recovery(step);
        }
        (steps, after)
    }

    /// The tag of the uploaded snapshot that a shard is bootstrapped from, unless it starts empty.
    pub fn birth_tag(&self, shard: &ShardRecord) -> Option<ClusterId> {
        let tag = shard.seeded.map(RecoveryRun::tag).or(self.restored_from.map(|_| self.cluster));
        tag.filter(|_| !shard.birth_slots.is_empty())
    }

    fn lost_shard(&self, id: ShardId) -> Option<LostShard> {
        let replicas = self.shard(id).filter(|_| id != ShardId::CATALOG)?.replicas.clone();
        Some(LostShard { id, replicas, slots: self.slots.iter().filter(|range| range.owner == id).copied().collect() })
    }

    pub(super) fn apply_recovery(&mut self, step: &RecoveryStep) -> CatalogOutcome {
        const SUPERSEDED: &str = "another `pontoon recover --in-place` has begun, or a shard was added meanwhile";
        let same = CatalogOutcome::Same { version: self.version };
        let (RecoveryStep::Begin { run, .. } | RecoveryStep::Replace { run, .. }) = *step;
        let is_latest = self.recovery == Some(run);
        match step {
            _ if self.shards.iter().any(|shard| shard.seeded == Some(run)) => return same,
            RecoveryStep::Begin { .. } if is_latest => return same,
            RecoveryStep::Begin { after, next_shard, .. }
                if (*after, *next_shard) == (self.recovery, self.next_shard) =>
            {
                self.recovery = Some(run)
            }
            RecoveryStep::Replace { next_shard, lost, .. } if is_latest || planted::is(Bug::AnyRecoveryCommits) => {
                if *next_shard != self.next_shard || lost.iter().any(|it| self.lost_shard(it.id).as_ref() != Some(it)) {
                    return self.refused("the shards have changed meanwhile: run the command again".to_owned());
                }
                for shard in lost {
                    self.replace_shard(shard.id, run);
                }
                self.recovery = None;
                self.drop_empty_nodes();
            }
            _ => return self.refused(SUPERSEDED.to_owned()),
        }
        self.changed()
    }

    fn replace_shard(&mut self, lost: ShardId, run: RecoveryRun) {
        let Some(old) = self.shards.extract_if(.., |shard| shard.id == lost).next() else { return };
        let (id, nodes) = (self.next_shard, Vec::from_iter(old.replicas.into_iter().map(|replica| replica.node)));
        self.add_shard(old.name, old.settings, &nodes);
        let new = self.shards.last_mut().expect("it was just added");
        new.closing = old.closing;
        new.seeded = Some(run);
        for range in self.slots.iter_mut().filter(|range| range.owner == lost) {
            range.owner = id;
            range.epoch = Epoch(range.epoch.0 + EPOCHS_SKIPPED);
            new.birth_slots.push(*range);
        }
        for target in self.targets.iter_mut().filter(|target| target.shard == lost) {
            target.shard = id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{Incarnation, NodeName, ShardsConfig};

    #[test]
    fn only_the_latest_recovery_commits_and_only_on_the_disks_that_it_has_seeded() {
        let file = "version = 1\n[[node]]\nname = 'n'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n']";
        let (node, file) = (NodeName::new("n"), ShardsConfig::parse(file, "f").unwrap());
        let mut catalog = Catalog::found(ClusterId(1), 0, &file, &[(node.clone(), Incarnation(1))].into());
        let is_refused = |it: &Catalog, step| matches!(it.clone().apply_recovery(step), CatalogOutcome::Refused { .. });
        let (first, _) = catalog.plan_recovery(RecoveryRun(1), &[ShardId(1)]);
        catalog.apply_recovery(&first[0]);
        let (second, after) = catalog.plan_recovery(RecoveryRun(2), &[ShardId(1)]);
        catalog.apply_recovery(&second[0]);
        assert!(is_refused(&catalog, &first[0]) && is_refused(&catalog, &first[1]));
        let mut with_new_disk = catalog.clone();
        with_new_disk.apply_replace(&node, Incarnation(1), Incarnation(2));
        assert!(is_refused(&with_new_disk, &second[1]));
        for step in second.iter().chain(&second) {
            catalog.apply_recovery(step);
        }
        assert!(is_refused(&catalog, &first[0]), "it has waited at its prompt");
        assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), after);
        assert_eq!((after.slot_count(ShardId(2)), after.label_of(ShardId(2))), (16384, "a".to_owned()));
    }
}
