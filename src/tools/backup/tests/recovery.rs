//! The rules of recovery, on made-up logs that end at any entry.

use serde_json::json;

use super::*;
use crate::tools::backup::recovery::{Salvage, Salvaged, check_moves, lost_shards};
use crate::topology::{Catalog, CatalogCommand, Incarnation, NodeName, ShardsConfig, SlotRange};

/// In December 2026.
const NOW_MS: u64 = 1_798_000_000_000;

/// The catalog of a new `World`. Shard B is alone on node `m`.
pub(super) fn catalog() -> Catalog {
    let file = "version = 1\nnode = [{name = 'n', addr = 'h:1'}, {name = 'm', addr = 'h:2'}]\n\
        shard = [{name = 'a', nodes = ['n']}, {name = 'b', nodes = ['m']}]";
    let disks = [(NodeName::new("m"), Incarnation(1))].into();
    let mut catalog = Catalog::found(ClusterId(1), SEED, &ShardsConfig::parse(file, "f").unwrap(), &disks);
    let y = Slot::of_key(b"y").number();
    let ranges = [(0, y - 1, A), (y, y, B), (y + 1, 16383, A)];
    catalog.slots = ranges.map(|(first, last, owner)| SlotRange { first, last, owner, epoch: Epoch(1) }).into();
    catalog
}

impl World {
    pub(super) fn of_today() -> Self {
        Self { now_ms: NOW_MS, ..Self::new([0; 3]) }
    }

    fn entries(&self, shard: ShardId) -> Vec<Vec<u8>> {
        <&[u8]>::all_in(&self.shards[&shard].entries).map(Vec::from).collect()
    }

    /// The state of a shard after so many entries.
    fn replica(&self, shard: ShardId, applied: usize) -> Keyspace {
        let mut keyspace = Self::new([0; 3]).shards.remove(&shard).unwrap().keyspace;
        for entry in &self.entries(shard)[..applied] {
            keyspace.rise(Level::NEWEST);
            keyspace.apply(&Entry::decode(entry).unwrap(), &mut Vec::new()).unwrap();
        }
        keyspace
    }

    /// Recovers both shards. One is healthy, and the survivor of the other has logged more entries than it has applied.
    fn recover(&self, healthy: (ShardId, usize), lost: (ShardId, usize, usize)) -> Salvaged {
        self.recover_with(healthy, lost, &mut Skips::default()).unwrap()
    }

    pub(super) fn recover_with(
        &self,
        healthy: (ShardId, usize),
        (lost, applied, logged): (ShardId, usize, usize),
        skips: &mut Skips,
    ) -> Result<Salvaged, BackupError> {
        let healthy = vec![(healthy.0, self.replica(healthy.0, healthy.1))];
        let mut salvage = Salvage::of_healthy(healthy, Default::default(), self.now_ms);
        let survivor = (self.replica(lost, applied), LogIndex(BIRTH_INDEX.0 + applied as u64));
        let tail = &self.entries(lost)[applied..logged];
        with_workspace(|workspace| salvage.add_survivor(lost, survivor, tail, workspace, skips))?;
        salvage.finish(&catalog(), &[A, B], self.now_ms, skips)
    }

    pub(super) fn serve(&self, salvaged: &Salvaged) -> Keyspace {
        let slots = salvaged.slots.iter().map(|slot| (slot.clone(), Epoch(1))).collect();
        Keyspace::of_lost_slots(SEED, Level::NEWEST, slots, LogTime(self.now_ms))
    }
}

#[test]
fn a_recovered_shard_stays_at_the_feature_level_of_its_cluster() {
    assert_eq!(Keyspace::of_lost_slots(SEED, Level(3), Vec::new(), LogTime(1)).level(), Level(3));
}

#[test]
fn the_whole_log_is_kept_but_only_its_applied_part_dates_the_loss() {
    let mut world = World::of_today();
    (0..3).for_each(|_| world.write(B, "INCR y"));
    let salvaged = world.recover((A, 0), (B, 1, 3));
    assert_eq!(read(&world.serve(&salvaged), "GET y"), "3");
    assert_eq!(salvaged.shards[&B].complete_ms, Some(NOW_MS + 10));
}

#[test]
fn a_surviving_decision_is_applied_whichever_side_is_lost() {
    let mut world = World::of_today();
    world.transfer((A, "x"), (B, "y"));
    for salvaged in [world.recover((A, 2), (B, 1, 1)), world.recover((B, 1), (A, 1, 3))] {
        assert_eq!(["GET x", "GET y"].map(|line| read(&world.serve(&salvaged), line)), ["-1", "1"]);
        assert!(salvaged.aborted.is_empty());
    }
    assert_eq!(world.recover((A, 3), (B, 1, 1)).aborted, [Slot::of_key(b"y")].into(), "the decision is forgotten");
}

#[test]
fn a_surviving_verdict_is_run_whichever_side_is_lost() {
    let mut world = World::of_today();
    world.transfer_in_round((A, "x"), (B, "y"));
    for (healthy, lost, values) in
        [((A, 2), (B, 1, 1), ["-1", "1"]), ((B, 1), (A, 1, 2), ["-1", "1"]), ((B, 1), (A, 1, 1), ["$-1"; 2])]
    {
        let salvaged = world.recover(healthy, lost);
        assert_eq!(["GET x", "GET y"].map(|line| read(&world.serve(&salvaged), line)), values);
        assert_eq!(salvaged.aborted.is_empty(), values[1] == "1");
    }
    let (of_staged, of_run) = (world.replica(B, 1).summary(&[A]), world.replica(A, 2).summary(&[B]));
    assert_eq!((of_staged.locks[0].coordinator, of_run.decisions), (A, vec![(B, 1, vec![1])]));
}

#[test]
fn a_lock_without_a_decision_dates_the_loss() {
    let mut world = World::of_today();
    let (name, mut room) = (LockName { coordinator: B, term: Term(1), attempt: 1, part: 0 }, Vec::new());
    world.txn(A, TxnStep::Lock { lock: 1, name, slots: SlotList::new(&[Slot::of_key(b"x")], &mut room) });
    world.write(A, "INCR z");
    assert_eq!(world.recover((B, 0), (A, 2, 2)).shards[&A].complete_ms, Some(NOW_MS + 10));
}

#[test]
fn a_moving_slot_comes_from_the_shard_that_serves_it_or_else_from_the_newest_copy() {
    let mut world = World::of_today();
    world.write(A, "SET z old");
    world.move_slot("z", A, B, |_| ());
    world.write(B, "SET z new");
    let all = world.entries(B).len();
    // The source has begun the export after two entries, and has frozen it after three.
    for (source, target, value) in [(2, all, "old"), (3, all, "new"), (3, all - 2, "old"), (4, all - 2, "$-1")] {
        let salvaged = world.recover((A, source), (B, 0, target));
        assert_eq!(read(&world.serve(&salvaged), "GET z"), value);
        assert_eq!(salvaged.shards[&A].slots_without_copy, u32::from(source == 4));
    }
    let is_refused = |(shard, applied), lost| {
        check_moves(&catalog(), &[lost], shard, &world.replica(shard, applied).summary(&[lost])).is_err()
    };
    assert_eq!([2, 3, 4].map(|applied| is_refused((A, applied), B)), [false, true, true]);
    assert_eq!([0, 1, all].map(|applied| is_refused((B, applied), A)), [false, true, true]);
}

#[test]
fn versions_skip_all_that_a_busy_slot_can_have_issued_since_the_copy() {
    let mut world = World::of_today();
    world.write(B, "INCR y");
    world.now_ms += 86_400_000;
    let version = |salvaged| {
        let slots = world.serve(&salvaged).restored_slots();
        slots.iter().find(|it| it.slot == Slot::of_key(b"y")).unwrap().version()
    };
    let recovered = version(world.recover((A, 0), (B, 1, 1)));
    let emptied =
        |catalog| version(Salvage::default().finish(&catalog, &[B, C], world.now_ms, &mut Skips::default()).unwrap());
    let (_, replaced) = catalog().plan_recovery(crate::topology::catalog::recovery::RecoveryRun(1), &[B]);
    assert!([86_400_000_000, recovered, emptied(catalog()), emptied(replaced)].is_sorted_by(|a, b| a < b));
}

#[test]
fn a_write_that_was_first_sent_to_the_lost_shard_is_not_executed_again() {
    let world = World::of_today();
    let keyspace = world.serve(&world.recover((A, 0), (B, 0, 0)));
    let is_new = |born| {
        let identity = Identity { id: WriteId { session: SessionId(1), sequence: 1 }, low: 0, born: LogTime(born) };
        keyspace.known_write(identity, &mut Vec::new()).is_none()
    };
    assert_eq!([NOW_MS - 1, NOW_MS + 1].map(is_new), [false, true]);
}

#[test]
fn a_shard_is_replaced_only_once_its_disks_are_given_up() {
    let judge = |catalog: &Catalog| {
        let replicas = Vec::from_iter(catalog.shards.iter().map(|shard| {
            json!({
                "shard": shard.id, "name": shard.name, "replica": shard.replicas[0].id, "term": 1, "applied": 0,
                "role": if shard.id == B { "follower" } else { "leader" },
                "committed": 0, "keys": 0, "bytes": 0, "slots": 0, "readable": true,
            })
        }));
        let report = json!({"node": "n", "revision": 1, "version": 1, "replicas": replicas});
        lost_shards(catalog, &[serde_json::from_value(report).unwrap()]).ok()
    };
    let mut catalog = catalog();
    assert_eq!(judge(&catalog), None);
    catalog.apply(&CatalogCommand::ReplaceNode { name: NodeName::new("m"), old: Incarnation(1), new: Incarnation(2) });
    assert_eq!(judge(&catalog), Some(vec![B]));
}
