//! A replica that was cut off for more than the window catches up from the spool or by a snapshot, whatever happens to the link or the
//! spool's disk.

use super::*;
use crate::consensus::SpoolTask;
use crate::keyspace::{ExportEndHow, Step};
use crate::node::engine::{Conditions, DiskSpace};
use crate::protocol::internal::offer::{Offer, Pressure};
use crate::storage::{SimulatedDisk, SpoolDir};
use crate::topology::Revision;

const AWAY: usize = 2;

struct Story {
    trio: Trio,
    disk: SimulatedDisk,
    snapshots: usize,
    reads: usize,
}

impl Story {
    /// The third replica has missed 54 MB.
    fn new(prepare: impl FnOnce(&mut Self)) -> Self {
        Self::with_keys(1, prepare)
    }

    /// The same, with the writes going to so many keys in turn.
    fn with_keys(keys: usize, prepare: impl FnOnce(&mut Self)) -> Self {
        let mut trio = Trio::new(second(), true);
        trio.engines.iter_mut().for_each(|engine| engine.adopt_level(Level::NEWEST));
        trio.ticks(60);
        (0..2).for_each(|other| trio.separate(AWAY, other));
        let mut story = Self { trio, disk: SimulatedDisk::new(1), snapshots: 0, reads: 0 };
        prepare(&mut story);
        story.trio.tick();
        let value = "x".repeat(900_000);
        for number in 0..60 {
            story.trio.engines[0].peer_lost(&name(AWAY), false);
            let key = format!("k{}", number % keys);
            let write = story.trio.ask(0, &["SET", &key, &value], |head| head.kind = WRITE);
            story.work();
            assert_eq!(story.trio.reply(write), Some("+OK\r\n"));
        }
        story.trio.engines[0].peer_connected(&name(AWAY), false);
        story
    }

    /// Runs the leader's spool jobs once.
    fn work(&mut self) {
        self.trio.exchange();
        for action in node_actions(&mut self.trio.engines[0]) {
            match action {
                NodeAction::Spool(job) => {
                    self.reads += usize::from(matches!(job.task, SpoolTask::Read(_)));
                    let done = job.run(&SpoolDir::new(&self.disk.disk(), "/spool".into()));
                    self.trio.engines[0].spool_job_done(done);
                }
                NodeAction::SendSnapshot { .. } => self.snapshots += 1,
                _ => {}
            }
        }
    }

    fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            self.trio.tick();
            self.work();
        }
    }

    fn files(&self) -> Vec<String> {
        self.disk.disk().list_dir("/spool".as_ref()).unwrap().unwrap_or_default()
    }
}

#[test]
fn blocks_that_are_lost_on_their_way_are_sent_again_and_only_so_many_are_in_flight() {
    let mut story = Story::new(|_| ());
    let (blocks, before) = (story.files().len(), story.trio.replica(AWAY).applied());
    story.trio.cut.clear();
    while story.trio.replica(AWAY).applied() == before {
        story.ticks(1);
        assert_eq!(story.snapshots, 0);
    }
    story.trio.separate(0, AWAY);
    story.ticks(12);
    assert!((16..blocks).contains(&story.reads), "{} of {blocks} blocks were read", story.reads);
    story.trio.cut.clear();
    story.ticks(30);
    assert_eq!(story.trio.replica(AWAY).applied(), story.trio.replica(0).applied());
    assert_eq!((story.snapshots, story.files().len()), (0, 0));
}

#[test]
fn m28_a_follower_that_grows_on_an_overfull_node_requests_a_snapshot() {
    for (keys, pressure, is_reelected, snapshots) in [
        (60, Pressure::Short, false, 1),
        (60, Pressure::Short, true, 1),
        (1, Pressure::Short, false, 0),
        (60, Pressure::None, false, 0),
    ] {
        let mut story = Story::with_keys(keys, |_| ());
        if is_reelected {
            for (from, to) in [(0, 1), (1, 0)] {
                let successor = story.trio.replica(to).id();
                story.trio.engines[from].replica_mut(SHARD).unwrap().group_mut().transfer(successor);
                story.ticks(3);
                assert_eq!(story.trio.leaders(), [to]);
            }
        }
        story.trio.cut.clear();
        while story.trio.replica(AWAY).share().accounted_bytes() == 0 {
            story.ticks(1);
        }
        let offer = Offer { pressure, ..Offer::UNLIMITED };
        story.trio.engines[AWAY].set_conditions(Arc::new(Conditions { offer, ..Conditions::default() }));
        story.ticks(40);
        assert_eq!(story.snapshots, snapshots, "{keys} keys, {pressure:?}, {is_reelected}");
        let has_replayed_all = story.trio.replica(AWAY).applied() == story.trio.replica(0).applied();
        assert_eq!(has_replayed_all, snapshots == 0);
    }
}

/// The third replica has the whole log of 40 bitmaps of 1 MB, and its node becomes short before it applies them.
fn with_unapplied_bitmaps() -> Story {
    let mut trio = Trio::led(second(), true);
    trio.engines.iter_mut().for_each(|engine| engine.adopt_level(Level::NEWEST));
    let mut story = Story { trio, disk: SimulatedDisk::new(1), snapshots: 0, reads: 0 };
    story.trio.engines[AWAY].replica_mut(SHARD).unwrap().log.backlog_mut().pause_after_entry();
    for number in 0..40 {
        story.trio.ask(0, &["SETBIT", &format!("k{number}"), "8000000", "1"], |head| head.kind = WRITE);
        story.ticks(1);
    }
    assert_eq!(story.trio.replica(AWAY).group().last_index(), story.trio.replica(0).applied());
    let follower = story.trio.engines[AWAY].replica_mut(SHARD).unwrap();
    follower.admission.memory().share_machine(1000 << 20);
    follower.admission.memory().become_short();
    follower.log.backlog_mut().resume();
    let offer = Offer { pressure: Pressure::Short, ..Offer::UNLIMITED };
    story.trio.engines[AWAY].set_conditions(Arc::new(Conditions { offer, ..Conditions::default() }));
    story
}

#[test]
fn m32_a_follower_whose_own_log_does_not_fit_gives_up_its_state_for_a_snapshot() {
    let mut story = with_unapplied_bitmaps();
    story.ticks(20_000 / TICK.as_millis() as usize);
    let bytes = story.trio.replica(AWAY).share().accounted_bytes();
    assert!((1..4 << 20).contains(&bytes), "{bytes}");
    assert_eq!(story.snapshots, 1);

    let (index, times) = (story.trio.replica(0).applied(), (story.trio.now(), story.trio.wall()));
    let logged = story.trio.replica(AWAY).group().last_index();
    assert!(logged > story.trio.replica(AWAY).applied());
    let declined = story.trio.engines[AWAY].reserve_for_snapshot((SHARD, index), None, times, &mut story.trio.told);
    assert!(declined.unwrap_err().contains("free its outdated state"));
    assert!(story.trio.replica(AWAY).keyspace().is_none());
    assert_eq!(story.trio.replica(AWAY).group().last_index(), logged, "it keeps its log");
    story.trio.install(AWAY, Keyspace::new(1));
    assert!(story.trio.replica(AWAY).log().backlog().is_empty());
}

#[test]
fn a_follower_that_has_no_leader_to_ask_replays_its_log_after_all() {
    let mut story = with_unapplied_bitmaps();
    let committed = story.trio.replica(AWAY).group().applied().index;
    let follower = story.trio.engines[AWAY].replica_mut(SHARD).unwrap();
    follower.log.backlog_mut().pause_after_entry();
    (0..2).for_each(|other| story.trio.separate(AWAY, other));
    story.ticks(5_000 / TICK.as_millis() as usize);
    story.trio.engines[AWAY].replica_mut(SHARD).unwrap().log.backlog_mut().resume();
    story.ticks(5_000 / TICK.as_millis() as usize);
    assert!(story.trio.replica(AWAY).applied() < committed);
    story.ticks(10_000 / TICK.as_millis() as usize);
    assert_eq!(story.trio.replica(AWAY).applied(), committed);
}

#[test]
fn a_follower_that_has_caught_up_after_all_no_longer_wants_a_snapshot() {
    let mut trio = Trio::led(second(), true);
    // A change of leader withdraws a request, and the follower may then get the rest of the log.
    let growth = &mut trio.engines[AWAY].replica_mut(SHARD).unwrap().snapshots.growth;
    assert_eq!([0, 1 << 20].map(|bytes| growth.observe(bytes, true, Moment::default())), [false, true]);
    trio.ticks(5);
    assert!(!trio.replica(AWAY).group().has_requested(LogIndex(u64::MAX)));
}

#[test]
fn a_damaged_block_costs_a_snapshot() {
    let mut story = Story::new(|_| ());
    story.disk.flip(&std::path::Path::new("/spool").join(&story.files()[3]), 1000, 1);
    story.trio.cut.clear();
    story.ticks(30);
    let usage = story.trio.replica(0).group().spool_usage();
    assert_eq!((story.snapshots, usage.failures, usage.bytes, story.files().len()), (1, 1, 0, 0));
}

#[test]
fn a_disk_without_room_for_the_spool_costs_a_snapshot_and_no_write() {
    let fills_up: fn(&mut Story) = |story| story.disk.limit_bytes(Some(5 << 20));
    let is_nearly_full: fn(&mut Story) = |story| {
        let disk = DiskSpace { free_bytes: Some(95 << 20), wanted_bytes: 32 << 20, ..DiskSpace::default() };
        story.trio.engines[0].set_conditions(Arc::new(Conditions { disk, ..Conditions::default() }));
    };
    for (prepare, failures) in [(fills_up, 1), (is_nearly_full, 0)] {
        let mut story = Story::new(prepare);
        story.trio.cut.clear();
        story.ticks(10);
        let usage = story.trio.replica(0).group().spool_usage();
        assert_eq!((story.snapshots, usage.failures, story.files().len()), (1, failures, 0));
    }
}

#[test]
fn r12_a_state_comes_as_a_whole_and_who_waits_for_what_was_before_it_asks_again() {
    let mut trio = Trio::led(second(), true);
    let wait = trio.wait_for_list();
    trio.exchange();
    trio.separate(0, 1);
    trio.separate(0, 2);
    let born = trio.wall();
    let (asked, other) = (trio.write_named(0, 1, born, &["INCR", "n"]), trio.write_named(0, 2, born, &["INCR", "n"]));
    trio.exchange();
    // The entries that the others committed meanwhile, including the first of the two writes.
    let mut state = Keyspace::new(1);
    Slot::all().for_each(|slot| state.own(slot, Epoch(1)));
    let id = WriteId { session: SessionId(1), sequence: 1 };
    let (mut request, time) = (Vec::new(), LogTime(born.0 + 7));
    write_array(&mut request, ["INCR", "n"].into_iter().map(str::as_bytes));
    let identity = Some(Identity { id, low: 1, born });
    let entry = Entry::Write {
        seen: 0,
        time,
        seed: 1,
        selection: Selection::DEFAULT,
        resp3: false,
        identity,
        request: &request,
    };
    state.apply(&entry, &mut Vec::new()).unwrap();
    let expected = state.freeze().digest(LogIndex(0));
    let index = trio.install(0, state);
    let replica = trio.replica(0);
    let keyspace = replica.keyspace().unwrap();
    assert_eq!(keyspace.freeze().digest(LogIndex(0)), expected, "data, records, lows and log time");
    assert!(keyspace.knows_write(id) && replica.log().state_index() == index);
    assert_eq!([asked, other].map(|id| trio.refusal(id)), [Some(RefusalReason::Unknown); 2]);
    assert_eq!(trio.refusal(wait), Some(RefusalReason::NotLeader));
}

#[test]
fn a_shard_whose_initial_slots_have_left_may_have_published_messages() {
    let slot = Slot::of_key(b"k");
    let steps = [
        Step::ExportStart { to: ShardId(2), revision: Revision(1), slots: vec![slot] },
        Step::Freeze { number: 1, round: 1 },
        Step::ExportEnd { number: 1, how: ExportEndHow::Gone },
    ];
    for had_slot in [false, true] {
        let mut state = Keyspace::new(1);
        if had_slot {
            state.own(slot, Epoch(1));
        }
        for step in steps.clone() {
            state.apply(&Entry::Move { time: LogTime(700), step }, &mut Vec::new()).unwrap();
        }
        assert!(state.owned().is_empty());
        let mut trio = Trio::led(second(), true);
        trio.install(1, state);
        // Only an unused shard's feed continues from a snapshot without a gap.
        assert_eq!(trio.replica(1).log().progress().unwrap().is_unused, !had_slot);
    }
}

#[test]
fn a_backup_that_reads_the_log_counts_as_running_before_it_has_stored_anything() {
    const TICKS_PER_SECOND: usize = 40;
    let mut trio = Trio::led(ReadOptions::default(), true);
    for _ in 0..8 {
        let now = trio.now();
        trio.engines[0].replica_mut(SHARD).unwrap().hold_for(7, LogIndex(1), now);
        trio.ticks(TICKS_PER_SECOND);
        assert!(trio.replica(0).backups.is_awaited(), "only then does the spool keep its entries");
    }
    trio.ticks(6 * TICKS_PER_SECOND);
    assert!(!trio.replica(0).backups.is_awaited());
}
