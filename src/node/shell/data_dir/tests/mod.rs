//! A data directory is recovered completely or not at all: after a crash, with files missing, or with other replicas' files.

mod replay;

use super::*;
use crate::storage::SimulatedDisk;
use crate::topology::ShardsConfig;
use crate::topology::{LogIndex, Term};

fn open(disk: &SimulatedDisk) -> Result<(NodeData, SegmentLog), NodeDataError> {
    NodeData::open(&disk.disk(), Path::new("/data"), &NodeName::new("n1"), &Entropy::seeded(1))
}

/// The catalog of a cluster in which `n1` has the only replica of a shard, which was bootstrapped elsewhere.
fn catalog_of_a_newcomer() -> Catalog {
    let file = "version = 1\n[[node]]\nname = 'n1'\naddr = '127.0.0.1:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
    let config = ShardsConfig::parse(file, "test").unwrap();
    let (name, [old, new]) = (NodeName::new("n1"), [1, 2].map(Incarnation));
    let mut catalog = Catalog::found(ClusterId(7), 1, &config, &BTreeMap::from([(name.clone(), old)]));
    catalog.apply(&crate::topology::CatalogCommand::ReplaceNode { name, old, new });
    catalog
}

/// A replica that received a snapshot at index 9 and has three entries after it.
fn sent_a_state(disk: &SimulatedDisk) -> (Catalog, ShardId) {
    let catalog = catalog_of_a_newcomer();
    let shard = catalog.data_shards()[0].clone();
    let (mut data, mut log) = open(disk).unwrap();
    data.keep_catalog(&catalog).unwrap();
    let members = crate::consensus::Members::of_voters([shard.replicas[0].id]);
    let point = SnapshotPoint { index: LogIndex(9), term: Term(6), members };
    let state = Machine::Data(Keyspace::new(catalog.seed).into()).freeze().unwrap();
    drop(data.snapshots().write(shard.id, shard.replicas[0].id, &point, state.pieces()).unwrap());
    let mut batch = crate::storage::WriteBatch::default();
    batch.reset(shard.id.0, 9, 6);
    (10..13).for_each(|index| batch.entry(shard.id.0, index, 6, 0, b""));
    log.write(&mut batch).and_then(|()| log.sync()).unwrap();
    (catalog, shard.id)
}

fn restored(disk: &SimulatedDisk, catalog: &Catalog) -> Result<Vec<LogIndex>, NodeDataError> {
    let (mut data, _log) = open(disk)?;
    Ok(data.restore_all(Some(catalog), 1)?.iter().map(|replica| replica.group().last_index()).collect())
}

#[test]
fn a_replica_that_was_sent_its_state_never_comes_back_with_less() {
    let disk = SimulatedDisk::new(1);
    let (catalog, shard) = sent_a_state(&disk);
    assert_eq!(restored(&disk, &catalog).unwrap(), [LogIndex(12)]);

    // An older snapshot replaces its own, so the entries up to 9 are missing.
    let (data, log) = open(&disk).unwrap();
    let snapshots = data.snapshots();
    snapshots.remove_all(shard).unwrap();
    let point = SnapshotPoint { index: LogIndex(7), term: Term(6), ..SnapshotPoint::default() };
    let id = catalog.data_shards()[0].replicas[0].id;
    drop(snapshots.write(shard, id, &point, std::iter::empty()).unwrap());
    drop((data, log));
    let error = restored(&disk, &catalog).unwrap_err();
    assert!(matches!(error, NodeDataError::State { .. } | NodeDataError::Restore { .. }), "{error}");

    // No snapshot at all.
    snapshots.remove_all(shard).unwrap();
    let error = restored(&disk, &catalog).unwrap_err();
    assert!(matches!(error, NodeDataError::Lost { .. }), "{error}");
}

#[test]
fn a_log_that_is_gone_is_noticed_on_a_node_that_formed_no_shard() {
    let disk = SimulatedDisk::new(1);
    let (catalog, _) = sent_a_state(&disk);
    let names = disk.disk().list_dir(Path::new("/data/log")).unwrap().unwrap();
    names.iter().for_each(|name| disk.disk().remove(&Path::new("/data/log").join(name)).unwrap());
    for _ in 0..2 {
        let error = restored(&disk, &catalog).unwrap_err();
        assert!(matches!(error, NodeDataError::LogLost(_)), "{error}");
    }
}

#[test]
fn a_replica_is_no_newcomer_again_because_the_catalog_was_missing_at_the_start() {
    let disk = SimulatedDisk::new(1);
    let (catalog, _) = sent_a_state(&disk);
    let shard = &catalog.data_shards()[0];
    let join = || {
        let (mut data, _log) = open(&disk).unwrap();
        assert!(data.restore_all(None, 1).unwrap().is_empty());
        data.newcomer(shard, shard.replicas[0].id).map(|replica| replica.group().last_index())
    };
    assert_eq!(join().unwrap(), LogIndex(12));
    let snapshots = open(&disk).unwrap().0.snapshots();
    snapshots.remove_all(shard.id).unwrap();
    assert!(matches!(join(), Err(NodeDataError::Lost { .. })));
}

#[test]
fn the_state_of_an_earlier_replica_is_not_taken_for_that_of_a_later_one() {
    let disk = SimulatedDisk::new(1);
    let (mut catalog, _) = sent_a_state(&disk);
    let (name, [old, new]) = (NodeName::new("n1"), [2, 3].map(Incarnation));
    catalog.apply(&crate::topology::CatalogCommand::ReplaceNode { name, old, new });
    let (mut data, _log) = open(&disk).unwrap();
    assert!(data.restore_all(Some(&catalog), 1).unwrap().is_empty());
    let shard = &catalog.data_shards()[0];
    assert_eq!(data.leftovers(&catalog).unwrap(), [shard.id]);
    let error = data.newcomer(shard, shard.replicas[0].id).map(drop).unwrap_err();
    assert!(matches!(error, NodeDataError::OtherReplica { .. }), "{error}");
    destroy(&mut data, shard.id).unwrap();
    assert!(data.leftovers(&catalog).unwrap().is_empty());
    let newcomer = data.newcomer(shard, shard.replicas[0].id).unwrap();
    assert_eq!(newcomer.group().last_index(), LogIndex(0));
}

#[test]
fn any_number_of_threads_restores_the_same_replicas_and_reports_the_same_error() {
    let shards = ["a", "b", "c", "d"].map(|name| format!("[[shard]]\nname = '{name}'\nnodes = ['n1']\n")).concat();
    let file = format!("version = 1\n[[node]]\nname = 'n1'\naddr = '127.0.0.1:1'\n{shards}");
    // The last shard has the most slots, and so the largest snapshot.
    let config = ShardsConfig::parse(&format!("{file}weight = 5\n"), "test").unwrap();
    let (catalog, disk) = (Catalog::found(ClusterId(7), 1, &config, &BTreeMap::new()), SimulatedDisk::new(1));
    let (mut data, log) = open(&disk).unwrap();
    data.keep_catalog(&catalog).unwrap();
    let describe = |replica: &Replica| (replica.shard(), replica.machine().slots());
    let born =
        catalog.data_shards().iter().map(|shard| data.give_birth(&catalog, shard, shard.replicas[0].id).unwrap());
    let expected: Vec<_> = born.map(|replica| describe(&replica)).collect();
    let snapshots = data.snapshots();
    drop((data, log));
    let restore = |threads| open(&disk).unwrap().0.restore_all(Some(&catalog), threads);
    for threads in [1, 2, 8] {
        assert_eq!(restore(threads).unwrap().iter().map(describe).collect::<Vec<_>>(), expected);
    }

    let (lost, damaged) = (&catalog.data_shards()[1], &catalog.data_shards()[3]);
    snapshots.remove_all(lost.id).unwrap();
    let point = SnapshotPoint { index: LogIndex(99), ..SnapshotPoint::default() };
    drop(snapshots.write(damaged.id, damaged.replicas[0].id, &point, std::iter::once(vec![0; 1 << 20])).unwrap());
    for threads in [1, 2, 8] {
        let error = restore(threads).map(drop).unwrap_err();
        assert!(matches!(error, NodeDataError::Lost { shard, .. } if shard == lost.id), "{error}");
    }
}

#[test]
fn a_restored_store_survives_restarts_until_its_replica_takes_it_over() {
    use crate::keyspace::Entry;
    use crate::topology::{Epoch, LogTime, Selection};

    let file = "version = 1\n[[node]]\nname = 'n1'\naddr = '127.0.0.1:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
    let mut catalog = Catalog::found(ClusterId(7), 1, &ShardsConfig::parse(file, "test").unwrap(), &BTreeMap::new());
    catalog.restored_from = Some(ClusterId(6));
    let (shard, dir) = (&catalog.data_shards()[0], tempfile::tempdir().unwrap());
    let mut state = Keyspace::new(catalog.seed);
    state.own(Slot::of_key(b"k"), Epoch(1));
    let (time, request) = (LogTime(1), &crate::protocol::resp::request::request_of(&[b"SET", b"k", b"v"]));
    let (seen, selection) = (u64::MAX, Selection::DEFAULT);
    let write = Entry::Write { time, seed: 0, resp3: false, identity: None, seen, selection, request };
    [Entry::Tier { time, working_set_bytes: 64 << 20 }, write]
        .iter()
        .for_each(|entry| _ = state.apply(entry, &mut Vec::new()).unwrap());
    let start = |catalog| {
        let (mut data, log) =
            NodeData::open(&Disk::system(), dir.path(), &NodeName::new("n1"), &Entropy::seeded(1)).unwrap();
        let replicas = data.restore_all(catalog, 1).unwrap();
        (data, log, replicas)
    };
    let send = |data: &NodeData, cluster| {
        let mut writer = BirthWriter::new(&data.births(cluster), shard.id, true).unwrap();
        state.freeze().pieces(0).for_each(|piece| writer.push(&piece).unwrap());
        writer
    };

    let (mut data, log, _) = start(None);
    drop(send(&data, catalog.cluster));
    assert_eq!(data.stores.list().unwrap(), [], "an interrupted restore leaves nothing");
    send(&data, ClusterId(5)).finish().unwrap();
    let error = data.give_birth(&catalog, shard, shard.replicas[0].id).map(drop).unwrap_err();
    assert!(matches!(error, NodeDataError::Lost { .. }), "{error}");
    send(&data, catalog.cluster).finish().unwrap();
    assert_eq!(data.stores.list().unwrap().len(), 1);
    drop((data, log));

    let (mut data, log, _) = start(None);
    data.keep_catalog(&catalog).unwrap();
    let born = data.give_birth(&catalog, shard, shard.replicas[0].id).unwrap();
    assert_eq!(data.forget_births().unwrap(), [shard.id]);
    drop((born, data, log));

    let (_data, _log, replicas) = start(Some(&catalog));
    let keyspace = replicas[0].keyspace().unwrap();
    assert!(keyspace.has_cold_keys() && replicas[0].group().votes());
    assert_eq!(keyspace.digest(), state.digest());
}

fn destroy(data: &mut NodeData, shard: ShardId) -> Result<(), NodeDataError> {
    data.snapshots().remove_all(shard)?;
    data.end_removal(shard)
}

/// Bootstraps two shards and removes one, crashing at the nth disk operation. Returns whether it crashed.
fn given_up(nth: u64) -> (SimulatedDisk, Catalog, bool) {
    let file =
        |version, shards: &str| format!("version = {version}\n[[node]]\nname = 'n1'\naddr = '127.0.0.1:1'\n{shards}");
    let (a, b) = ("[[shard]]\nname = 'a'\nnodes = ['n1']\n", "[[shard]]\nname = 'b'\nnodes = ['n1']\nweight = 0\n");
    let config = ShardsConfig::parse(&file(1, &format!("{a}{b}")), "test").unwrap();
    let mut catalog = Catalog::found(ClusterId(7), 1, &config, &BTreeMap::new());
    let disk = SimulatedDisk::new(nth);
    let (mut data, mut log) = open(&disk).unwrap();
    data.keep_catalog(&catalog).unwrap();
    for shard in catalog.data_shards() {
        data.give_birth(&catalog, shard, shard.replicas[0].id).unwrap();
        let mut batch = crate::storage::WriteBatch::default();
        batch.reset(shard.id.0, 5, 5);
        batch.entry(shard.id.0, 6, 5, 0, b"");
        log.write(&mut batch).and_then(|()| log.sync()).unwrap();
    }
    let propose = catalog.proposal(file(2, a), String::new());
    catalog.apply(&propose);
    catalog.apply(&crate::topology::CatalogCommand::RetireShard { shard: ShardId(2) });
    assert!(catalog.shard(ShardId(2)).is_none());
    disk.stop(nth);
    let mut give_up = || {
        data.keep_catalog(&catalog).ok()?;
        let mut batch = crate::storage::WriteBatch::default();
        batch.forget(2);
        log.write(&mut batch).and_then(|()| log.sync()).ok()?;
        destroy(&mut data, ShardId(2)).ok()
    };
    let done = give_up().is_some();
    drop((data, log));
    disk.crash();
    (disk, catalog, done)
}

#[test]
fn r16_a_replica_that_is_given_up_never_comes_back_and_its_remains_go_whenever_the_machine_stops() {
    for nth in 1.. {
        let (disk, newest, done) = given_up(nth);
        let (mut data, mut log) = open(&disk).unwrap();
        let kept = data.catalog().unwrap().unwrap();
        let replicas = data.restore_all(Some(&kept), 1).unwrap();
        let expected: Vec<_> = kept.data_shards().iter().map(|shard| shard.id).collect();
        let found: Vec<_> = replicas.iter().map(|r| (r.shard(), r.group().last_index())).collect();
        assert_eq!(found, expected.iter().map(|id| (*id, LogIndex(6))).collect::<Vec<_>>(), "stopped at {nth}");
        let leftovers = data.leftovers(&newest).unwrap();
        assert!(!done || leftovers.is_empty());
        for shard in leftovers {
            assert_eq!(shard, ShardId(2));
            let mut batch = crate::storage::WriteBatch::default();
            batch.forget(2);
            log.write(&mut batch).and_then(|()| log.sync()).unwrap();
            destroy(&mut data, shard).unwrap();
        }
        drop((data, log));
        let (mut data, _log) = open(&disk).unwrap();
        assert_eq!(data.restore_all(Some(&newest), 1).unwrap().len(), 1);
        assert!(data.leftovers(&newest).unwrap().is_empty());
        if done {
            return assert!(nth > 5);
        }
    }
}

#[test]
fn a_crash_while_the_cluster_is_created_leaves_all_of_it_or_nothing() {
    let file = "version = 1\n[[node]]\nname = 'n1'\naddr = '127.0.0.1:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
    let config = ShardsConfig::parse(file, "test").unwrap();
    let catalog = |id| Catalog::found(ClusterId(id), 1, &config, &BTreeMap::new());
    let open = |disk: &SimulatedDisk| {
        NodeData::open(&disk.disk(), Path::new("/data"), &NodeName::new("n1"), &Entropy::seeded(1)).unwrap()
    };
    let (mut unfounded, mut founded) = (0, 0);
    for nth in 1.. {
        let disk = SimulatedDisk::new(nth);
        let opened = open(&disk);
        disk.stop(nth);
        let (mut data, log) = opened;
        let created = data.found(catalog(7)).is_ok();
        drop((data, log));
        disk.crash();
        let (mut data, _log) = open(&disk);
        let replicas = data.restore_all(None, 1).unwrap();
        match replicas.first().and_then(|r| r.catalog()) {
            Some(found) => assert_eq!(found.cluster, ClusterId(7)),
            None => assert!(!created && data.found(catalog(8)).is_ok(), "stopped at operation {nth}"),
        }
        *(if replicas.is_empty() { &mut unfounded } else { &mut founded }) += 1;
        assert!(replicas.is_empty() || data.found(catalog(9)).is_err(), "created twice");
        if created {
            break;
        }
    }
    assert!(unfounded > 3 && founded > 0, "{unfounded} {founded}");
}

#[test]
fn only_what_a_start_needs_of_the_catalog_is_written_again() {
    let disk = SimulatedDisk::new(1);
    let (mut data, _log) = open(&disk).unwrap();
    let mut catalog = catalog_of_a_newcomer();
    data.keep_catalog(&catalog).unwrap();
    catalog.slots[0].epoch = crate::topology::Epoch(9);
    catalog.revision = catalog.revision.next();
    disk.fail_sync(1);
    data.keep_catalog(&catalog).expect("nothing is written");
    (catalog.version, catalog.revision) = (catalog.version + 1, catalog.revision.next());
    assert!(data.keep_catalog(&catalog).is_err(), "this is");
}

#[test]
fn a_full_disk_has_room_for_one_more_catalog_and_then_for_none_until_there_is_some() {
    let disk = SimulatedDisk::new(1);
    let (mut data, _log) = open(&disk).unwrap();
    let mut catalog = catalog_of_a_newcomer();
    let mut edited = || {
        (catalog.next_replica.0, catalog.revision) = (catalog.next_replica.0 + 1, catalog.revision.next());
        catalog.clone()
    };
    let kept = |data: &NodeData| data.catalog().unwrap().unwrap().revision;
    assert!(data.keep_catalog(&edited()).unwrap());
    let full = disk.used_bytes();
    disk.limit_bytes(Some(full));
    let second = edited();
    assert!(data.keep_catalog(&second).unwrap(), "replicas that it takes away make room");
    disk.limit_bytes(Some(0));
    let third = edited();
    for _ in 0..2 {
        assert!(!data.keep_catalog(&third).unwrap());
        assert_eq!(kept(&data), second.revision);
    }
    disk.limit_bytes(Some(full));
    assert!(data.keep_catalog(&third).unwrap());
    assert_eq!(kept(&data), third.revision);
    let fourth = edited();
    disk.limit_bytes(Some(disk.used_bytes()));
    assert!(data.keep_catalog(&fourth).unwrap(), "room is kept back again");
}
