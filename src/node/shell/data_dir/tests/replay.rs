//! A log that is too long for memory is replayed from disk, with the same result (M10).

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType};

use super::*;
use crate::keyspace::{Entry, Read, ReadAt};
use crate::net::Moment;
use crate::node::answers::{Answers, Ticket};
use crate::node::engine::{Engine, Resources};
use crate::node::options::EngineOptions;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::storage::WriteBatch;
use crate::topology::{Epoch, LogTime, Selection, SlotLocation};

const SNAPSHOT: u64 = 9;
const CHANGE: u64 = 20;
const COMMITTED: u64 = 200;
const LAST: u64 = 210;
const TERM: u64 = 6;
const LEARNER: u64 = 99;
const PADDING_BYTES: usize = 10_000;

/// A restarted replica has no clients.
struct NoClients;

impl Answers for NoClients {
    fn reply(&mut self, _: Ticket, _: LogIndex, _: &[u8]) {
        panic!("a reply without a request");
    }
    fn refuse(&mut self, _: Ticket, _: RefusalReason, _: Option<ReplicaId>) {
        panic!("a refusal without a request");
    }
    fn redirect(&mut self, _: Ticket, _: Option<SlotLocation>) {
        panic!("a redirect without a request");
    }
    fn takes_read(&mut self, _: Ticket) -> bool {
        true
    }
    fn hold_line(&mut self, _: Ticket) {}
    fn is_awaited(&self, _: Ticket, _: Moment) -> bool {
        false
    }
}

/// An entry that appends its index to a string, and has a large argument.
fn appending(index: u64) -> Vec<u8> {
    let text = format!("{index},{}", " ".repeat(PADDING_BYTES));
    let request = request_of(&[b"APPEND", b"k", text.as_bytes()]);
    let selection = Selection::DEFAULT;
    let entry =
        Entry::Write { seen: 0, time: LogTime(1), seed: 0, selection, resp3: false, identity: None, request: &request };
    let mut data = Vec::new();
    entry.encode(Level::FIRST, &mut data);
    data
}

fn adding_learner() -> Vec<u8> {
    let change_type = ConfChangeType::AddLearnerNode;
    let single = ConfChangeSingle { change_type, node_id: LEARNER, ..ConfChangeSingle::default() };
    ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() }.write_to_bytes().unwrap()
}

/// Stores a follower whose log has a membership change, and ends with entries that are not committed.
fn store_follower(disk: &SimulatedDisk) -> Catalog {
    let catalog = catalog_of_a_newcomer();
    let shard = &catalog.data_shards()[0];
    let id = shard.replicas[0].id;
    let (mut data, mut log) = open(disk).unwrap();
    data.keep_catalog(&catalog).unwrap();
    let members = crate::consensus::Members::of_voters([id, ReplicaId(98)]);
    let point = SnapshotPoint { index: LogIndex(SNAPSHOT), term: Term(TERM), members };
    let mut keyspace = Keyspace::new(catalog.seed);
    keyspace.own(Slot::of_key(b"k"), Epoch(1));
    let state = Machine::Data(keyspace.into()).freeze().unwrap();
    drop(data.snapshots().write(shard.id, id, &point, state.pieces()).unwrap());
    let mut batch = WriteBatch::default();
    batch.reset(shard.id.0, SNAPSHOT, TERM);
    for index in SNAPSHOT + 1..=LAST {
        match index {
            CHANGE => batch.entry(shard.id.0, index, TERM, EntryType::EntryConfChangeV2 as u8, &adding_learner()),
            _ => batch.entry(shard.id.0, index, TERM, 0, &appending(index)),
        }
    }
    batch.state(shard.id.0, &HardState { term: Term(TERM), vote: id, commit: LogIndex(COMMITTED) }.encode());
    log.write(&mut batch).and_then(|()| log.sync()).unwrap();
    catalog
}

fn restore(disk: &SimulatedDisk, catalog: &Catalog, loaded_bytes_max: u64) -> Replica {
    let options = LogOptions { loaded_bytes_max, ..LogOptions::default() };
    let name = NodeName::new("n1");
    let opened = NodeData::open_with(&disk.disk(), Path::new("/data"), &name, &Entropy::seeded(1), options);
    opened.unwrap().0.restore_all(Some(catalog), 1).unwrap().remove(0)
}

/// Gives the replica its first turn.
fn started(replica: Replica) -> Engine {
    let options = EngineOptions::default();
    let mut engine = Engine::new(NodeName::new("n1"), options, &Resources::new(&options), 1);
    engine.add_replica(replica);
    engine.turn(Moment::default(), LogTime(1), &mut NoClients);
    engine
}

/// The indexes of the entries that it has applied, in their order.
fn applied_indexes(replica: &Replica) -> Vec<u64> {
    let request = request_of(&[b"GET", b"k"]);
    let mut spans = Vec::new();
    parse_array(&request, &mut spans).unwrap();
    let at = ReadAt::new(LogTime(1), Selection::DEFAULT);
    let mut reply = Vec::new();
    assert_ne!(replica.keyspace().unwrap().read(Args::new(&request, &spans), at, &mut reply), Read::Unsettled);
    let reply = String::from_utf8(reply).unwrap();
    reply.split_whitespace().filter_map(|word| word.strip_suffix(',')?.parse().ok()).collect()
}

#[test]
fn m10_a_replay_from_disk_applies_the_committed_entries_in_order_and_holds_few_of_them() {
    let disk = SimulatedDisk::new(1);
    let catalog = store_follower(&disk);
    let expected = Vec::from_iter((SNAPSHOT + 1..=COMMITTED).filter(|index| *index != CHANGE));
    for (loaded_bytes_max, entries_loaded) in [(u64::MAX, 201), (500_000, 50), (0, LAST - COMMITTED)] {
        let replica = restore(&disk, &catalog, loaded_bytes_max);
        assert_eq!(replica.applied(), LogIndex(SNAPSHOT));
        assert_eq!(replica.group().last_index(), LogIndex(LAST));
        assert!(replica.group().window_bytes() / PADDING_BYTES <= entries_loaded as usize, "{loaded_bytes_max}");

        let engine = started(replica);
        let replica = engine.replicas().next().unwrap();
        assert_eq!(applied_indexes(replica), expected, "{loaded_bytes_max}");
        assert_eq!(replica.applied(), LogIndex(COMMITTED));
        assert_eq!(replica.group().members().learners, [ReplicaId(LEARNER)]);
        assert!(replica.log().health().is_readable());
    }
}

#[test]
fn m10_entries_that_arrive_during_a_pause_wait_for_those_on_disk() {
    let disk = SimulatedDisk::new(1);
    let catalog = store_follower(&disk);
    let mut replica = restore(&disk, &catalog, 500_000);
    let shard = replica.shard();
    // Without a pause, the replay ends before the group delivers its first entry.
    replica.log_mut().backlog_mut().pause_after_entry();
    let mut engine = started(replica);
    let replica = engine.replica_mut(shard).unwrap();
    assert_eq!((replica.applied(), replica.group().applied().index), (LogIndex(SNAPSHOT), LogIndex(COMMITTED)));

    assert!(replica.log_mut().backlog_mut().resume());
    engine.turn(Moment::default(), LogTime(1), &mut NoClients);
    let expected = Vec::from_iter((SNAPSHOT + 1..=COMMITTED).filter(|index| *index != CHANGE));
    assert_eq!(applied_indexes(engine.replica(shard).unwrap()), expected);
}

#[test]
fn a_replica_whose_entries_are_damaged_during_the_replay_stops_and_names_the_file() {
    let disk = SimulatedDisk::new(1);
    let catalog = store_follower(&disk);
    let replica = restore(&disk, &catalog, 0);
    let path = Path::new("/data/log/0000000000000001.log");
    // Two neighbours, because one might be in a record's header, which the replay does not read.
    for offset in [1_000_000, 1_000_100] {
        disk.flip(path, offset, 1);
    }
    let engine = started(replica);
    let replica = engine.replicas().next().unwrap();
    assert!(replica.failure().unwrap().contains(path.to_str().unwrap()), "{:?}", replica.failure());
    assert!(!replica.log().health().is_readable());
}
