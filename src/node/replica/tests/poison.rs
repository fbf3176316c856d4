//! Entries and reads that panic or never end: the rules X1 to X3, and X6.

use super::forks::with_threshold;
use super::*;
use crate::keyspace::{SLOW_STEPS, failpoint, request_panics};
use crate::node::options::APPLY_TIME_MAX;
use crate::protocol::reports::poison::{ApplyFailure, PoisonRecord, PoisonStage};

const SECOND_TICKS: usize = 40;

impl Trio {
    fn stages(&self) -> [PoisonStage; 3] {
        [0, 1, 2].map(|node| self.replica(node).log().quarantine().stage())
    }

    /// The latest record that a node wants stored. Its other actions are dropped.
    fn saved_record(&mut self, node: usize) -> Option<PoisonRecord> {
        let record = |action| if let NodeAction::SavePoison { record, .. } = action { Some(record) } else { None };
        node_actions(&mut self.engines[node]).into_iter().filter_map(record).next_back()
    }

    fn restart_with(&mut self, node: usize, record: PoisonRecord) {
        let group = self.replica(node).group();
        let hard_state = HardState { term: group.term(), vote: ReplicaId(0), commit: group.committed() };
        let entries = group.entries_after(LogIndex(0)).collect();
        self.engines[node] = self.engine(node, hard_state, entries);
        self.engines[node].adopt_level(Level::NEWEST);
        self.engines[node].replica_mut(SHARD).unwrap().log_mut().restore_quarantine(record);
    }

    fn restart_all(&mut self) {
        for node in 0..3 {
            let record = self.saved_record(node).expect("each replica has recorded the entry");
            self.restart_with(node, record);
        }
    }

    fn value_of_k(&mut self) -> &str {
        let read = self.read(self.leaders()[0], ReadLevel::Strong);
        self.ticks(2);
        self.reply(read).unwrap()
    }
}

/// All replicas have stopped at the second part of a pack.
fn stopped(slow_steps: u64) -> Trio {
    let mut trio = with_threshold(slow_steps);
    failpoint::arm(Some("panic:bad"));
    let [before, bad, after] = ["before", "bad", "after"].map(|value| trio.write(0, value));
    trio.ticks(4 * SECOND_TICKS);
    assert_eq!(trio.reply(before), Some("+OK\r\n"));
    assert_eq!([bad, after].map(|id| trio.refusal(id)), [Some(RefusalReason::Unknown); 2]);
    assert_eq!((trio.stages(), trio.leaders()), ([PoisonStage::Failed; 3], vec![]));
    trio
}

#[test]
fn x1_a_panic_stops_each_replica_at_its_part_in_place_and_on_a_fork() {
    for slow_steps in [SLOW_STEPS, 0] {
        let mut trio = stopped(slow_steps);
        let read = trio.read(1, ReadLevel::Any);
        assert_eq!(trio.refusal(read), Some(RefusalReason::Loading));
        let entry = trio.saved_record(0).unwrap().entry.unwrap();
        let index = trio.replica(0).applied().next();
        assert_eq!(entry.text(SHARD), format!("entry 1:{index}.1 (write: SET) caused a panic"));
        assert!(!entry.was_starting && !trio.replica(0).poison_report().unwrap().has_state);
        assert_eq!(trio.engines[0].memory().report().used_bytes, 0);
    }
}

#[test]
fn a_stopped_replica_stores_its_commit_index_so_that_it_reaches_the_entry_without_a_leader() {
    for engine in &mut stopped(SLOW_STEPS).engines {
        assert_eq!(engine.replica_mut(SHARD).unwrap().log_mut().take_unwritten_hard_state(), None);
    }
}

#[test]
fn x1_a_leader_that_panics_alone_is_repaired_by_its_successor() {
    let mut trio = with_threshold(SLOW_STEPS);
    failpoint::fail_next_entry(true);
    let born = trio.wall();
    let first = trio.write_named(0, 1, born, &["INCR", "k"]);
    trio.ticks(2 * SECOND_TICKS);
    assert_eq!((trio.refusal(first), trio.leaders()), (Some(RefusalReason::Unknown), vec![1]));
    let retry = trio.write_named(1, 1, born, &["INCR", "k"]);
    trio.ticks(SECOND_TICKS / 4);
    assert_eq!(trio.reply(retry), Some(":1\r\n"));
    trio.carry_states(1);
    trio.ticks(SECOND_TICKS);
    assert_eq!(trio.stages(), [PoisonStage::Clear; 3]);
    assert_eq!(trio.saved_record(0).unwrap().entry, None);
    let read = trio.read(0, ReadLevel::Strong);
    trio.ticks(2);
    assert_eq!(trio.reply(read), Some("$1\r\n1\r\n"));
}

#[test]
fn x3_after_a_restart_the_state_stays_before_the_pack_until_a_retry_succeeds() {
    let mut trio = stopped(SLOW_STEPS);
    let records = [0, 1, 2].map(|node| trio.saved_record(node).unwrap());
    for is_fixed in [false, true] {
        failpoint::arm((!is_fixed).then_some("panic:bad"));
        (0..3).for_each(|node| trio.restart_with(node, records[node].clone()));
        trio.ticks(3 * SECOND_TICKS);
        if !is_fixed {
            assert_eq!((trio.stages(), trio.leaders()), ([PoisonStage::Failed; 3], vec![]));
            let report = trio.replica(0).poison_report().unwrap();
            assert!(report.has_state && report.entry == records[0].entry);
            assert_eq!(trio.replica(0).log().intact_state().unwrap().usage().keys, 0);
        }
    }
    assert_eq!(trio.stages(), [PoisonStage::Clear; 3]);
    assert_eq!(trio.value_of_k(), "$5\r\nafter\r\n");
    assert_eq!(trio.replica(2).counts().slow_writes, 3, "no part of the entry has run in place");
}

#[test]
fn a_replay_applies_earlier_poison_entries_on_forks() {
    let mut trio = stopped(SLOW_STEPS);
    failpoint::arm(None);
    for node in 0..3 {
        let record = trio.saved_record(node).unwrap();
        let earlier = vec![record.entry.as_ref().unwrap().place.index];
        trio.restart_with(node, PoisonRecord { entry: None, earlier, ..record });
    }
    trio.ticks(3 * SECOND_TICKS);
    assert_eq!(trio.value_of_k(), "$5\r\nafter\r\n");
    assert_eq!(trio.replica(2).counts().slow_writes, 3);
}

#[test]
fn a_retry_that_stops_at_an_earlier_part_leaves_doubt_about_it() {
    let mut trio = stopped(SLOW_STEPS);
    failpoint::arm(Some("panic:before"));
    trio.restart_all();
    trio.ticks(3 * SECOND_TICKS);
    let entry = trio.saved_record(0).unwrap().entry.unwrap();
    assert_eq!((entry.place.part, entry.was_starting), (0, true));
}

#[test]
fn a_stopped_replica_lets_its_node_free_the_log() {
    let mut trio = stopped(SLOW_STEPS);
    trio.restart_all();
    trio.ticks(SECOND_TICKS);
    let engine = &mut trio.engines[0];
    engine.snapshot(SHARD);
    let point = |action| if let NodeAction::WriteSnapshot { point, .. } = action { Some(point) } else { None };
    let point = node_actions(engine).into_iter().find_map(point).expect("it writes the state before the entry");
    assert_eq!(point.index, engine.replica(SHARD).unwrap().applied());
    engine.snapshot_written(SHARD, &point, 1);
    trio.exchange();
    // Asked again, it moves the entries after the snapshot to the end of the log.
    trio.engines[0].snapshot(SHARD);
    let batch = trio.engines[0].take_batch().expect("there are entries");
    assert!(batch.len() > trio.replica(0).group().entry(point.index.next()).unwrap().1.len());
}

#[test]
fn a_fork_that_exceeds_the_time_limit_is_recorded_and_may_still_finish() {
    let mut trio = with_threshold(0);
    trio.stalled_forks.insert(1);
    trio.write(0, "slow");
    let limit_ticks = APPLY_TIME_MAX.as_secs() as usize * SECOND_TICKS;
    trio.ticks(limit_ticks - 2 * SECOND_TICKS);
    // A pause of the process counts as one second.
    trio.now_ms += 60_000;
    trio.ticks(SECOND_TICKS / 4);
    assert_eq!(trio.stages()[1], PoisonStage::Clear);
    trio.ticks(2 * SECOND_TICKS);
    assert_eq!(trio.stages(), [PoisonStage::Clear, PoisonStage::Overdue, PoisonStage::Clear]);
    assert_eq!(trio.replica(1).log().quarantine().entry().unwrap().failure, ApplyFailure::Timeout);
    trio.stalled_forks.clear();
    trio.ticks(2);
    assert_eq!((trio.stages()[1], trio.saved_record(1).unwrap().entry), (PoisonStage::Clear, None));
}

#[test]
fn x6_sealed_replicas_elect_no_leader_although_their_retries_would_succeed() {
    let mut trio = stopped(SLOW_STEPS);
    trio.stalled_forks.extend(0..3);
    trio.restart_all();
    trio.ticks(SECOND_TICKS);
    assert_eq!(trio.stages(), [PoisonStage::Retrying; 3]);
    let positions =
        |trio: &Trio| [0, 1, 2].map(|node| (trio.replica(node).applied(), trio.replica(node).group().term()));
    let before = positions(&trio);
    (0..3).for_each(|node| assert!(trio.engines[node].replica_mut(SHARD).unwrap().seal().is_sealed));
    failpoint::arm(None);
    trio.stalled_forks.clear();
    trio.ticks(4 * SECOND_TICKS);
    assert_eq!((positions(&trio), trio.leaders()), (before, vec![]));
    assert!(trio.replica(0).poison_report().unwrap().has_state);
}

#[test]
fn x2_a_read_that_panics_fails_alone() {
    for slow_steps in [SLOW_STEPS, 0] {
        let mut trio = with_threshold(slow_steps);
        trio.write(0, "1");
        trio.ticks(2);
        failpoint::arm(Some("panic:bad"));
        let plain = trio.ask(0, &["GET", "bad"], |head| head.level = ReadLevel::Strong);
        let scripted = trio.call(0, "return redis.call('get', 'bad')", RequestKind::Read(ReadKind::default()));
        trio.ticks(2);
        for id in [plain, scripted] {
            assert!(trio.reply(id).unwrap().starts_with("-ERR internal error"), "{:?}", trio.reply(id));
        }
        assert!(request_panics().unwrap().count >= 2);
        let next = trio.call(0, "return redis.call('get', 'k')", WRITE);
        trio.ticks(2);
        assert_eq!((trio.reply(next), trio.leaders()), (Some("$1\r\n1\r\n"), vec![0]));
    }
}
