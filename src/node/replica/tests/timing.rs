//! Log time across leader changes.

use super::*;
use crate::keyspace::{QueueStep, Step, unpack};
use crate::protocol::internal::migration::SlotSeal;
use crate::protocol::wire::Wire;
use crate::topology::{Level, MoveId, SlotEpoch};

impl Trio {
    /// The first node leads, and all have just heard its log time.
    fn in_time() -> Self {
        let mut trio = Self::led(second(), true);
        trio.write(0, "1");
        trio.exchange();
        trio
    }

    fn hand_over(&mut self, from: usize, to: usize) {
        let id = self.replica(to).id();
        self.engines[from].replica_mut(SHARD).unwrap().group_mut().transfer(id);
        self.ticks(40);
        assert_eq!(self.leaders(), [to]);
    }

    /// Makes the first node propose the import of an empty slot, from a shard whose log time is `log_time`.
    fn propose_import(&mut self, number: u16, log_time: LogTime) {
        let time = self.replica(0).log().clock_at(self.now(), self.wall());
        let id = MoveId { source: ShardId(9), number: number.into() };
        let slots = vec![SlotEpoch { slot: Slot::new(number).unwrap(), epoch: Epoch(50) }];
        let seals = vec![SlotSeal { version: 0, last_removal_version: 0, digest: 0 }];
        for step in [
            Step::ImportStart { id, slots },
            Step::ImportFinish { id, sequence: 0, log_time, seals, body: vec![0; 8].into() },
        ] {
            let mut entry = Vec::new();
            Entry::Move { time, step }.encode(Level::NEWEST, &mut entry);
            self.engines[0].replica_mut(SHARD).unwrap().group_mut().propose([entry.into()]).unwrap();
        }
    }

    /// How far log time has advanced since then, and how much time has really passed.
    fn counted_ms(&self, leader: usize, since_ms: u64, before: LogTime) -> (u64, u64) {
        (self.told_time(leader).0 - before.0, self.now_ms - since_ms)
    }
}

#[test]
fn r8_leaders_whose_clocks_are_apart_do_not_drive_log_time_forward() {
    let mut trio = Trio::in_time();
    trio.off_ms = [0, 4_000, 0];
    trio.ticks(40);
    let (since_ms, before) = (trio.now_ms, trio.told_time(0));
    for (from, to) in [(0, 1), (1, 0), (0, 1), (1, 0), (0, 1)] {
        trio.hand_over(from, to);
    }
    let (counted_ms, took_ms) = trio.counted_ms(1, since_ms, before);
    assert!(counted_ms.abs_diff(took_ms) <= 200 + took_ms / 100, "{took_ms} ms, of which {counted_ms} were counted");
}

#[test]
fn r8_who_leads_next_goes_on_with_log_time_though_all_clocks_were_set() {
    for set_ms in [-300_000, 300_000] {
        let mut trio = Trio::in_time();
        trio.ticks(40);
        let (since_ms, before) = (trio.now_ms, trio.told_time(0));
        trio.off_ms = [set_ms; 3];
        let to = trio.replica(1).id();
        trio.engines[0].replica_mut(SHARD).unwrap().group_mut().transfer(to);
        trio.ticks(200);
        assert_eq!(trio.leaders(), [1]);
        let (took_ms, counted_ms) = (trio.now_ms - since_ms, trio.told_time(1).0 - before.0);
        assert!(
            counted_ms.abs_diff(took_ms) <= took_ms / 50,
            "{set_ms}: {took_ms} ms, of which {counted_ms} were counted"
        );
        let distance_ms = trio.replica(1).keyspace().unwrap().wall_distance_ms();
        assert!(distance_ms.abs_diff(set_ms) < 1000, "{set_ms}: the log says {distance_ms}");
    }
}

#[test]
fn r8_a_transfer_to_a_starting_replica_keeps_log_time_though_all_clocks_were_set() {
    let mut trio = Trio::in_time();
    trio.ticks(40);
    let (since_ms, before) = (trio.now_ms, trio.told_time(0));
    trio.restart(1);
    trio.exchange();
    assert!(trio.replica(1).reads().is_starting());
    trio.off_ms = [300_000; 3];
    trio.hand_over(0, 1);
    let (counted_ms, took_ms) = trio.counted_ms(1, since_ms, before);
    assert!(counted_ms <= took_ms + 200, "{took_ms} ms, of which {counted_ms} were counted");
}

#[test]
fn r8_a_starting_replica_takes_log_time_from_its_voters() {
    for (set_ms, is_transfer) in [(10_000, true), (10_000, false), (300_000, false), (-300_000, false)] {
        let mut trio = Trio::in_time();
        trio.ticks(40);
        let (since_ms, before) = (trio.now_ms, trio.told_time(0));
        trio.restart(1);
        trio.exchange();
        assert!(trio.replica(1).reads().is_starting());
        trio.off_ms = [set_ms; 3];
        if is_transfer {
            trio.hand_over(0, 1);
        } else {
            (1..3).for_each(|other| trio.separate(0, other));
            trio.ticks(80);
            assert_eq!(trio.leaders(), [1]);
        }
        let (counted_ms, took_ms) = trio.counted_ms(1, since_ms, before);
        assert!(counted_ms.abs_diff(took_ms) <= 100, "{set_ms}: {took_ms} ms, of which {counted_ms} were counted");
    }
}

#[test]
fn r8_an_import_that_is_applied_late_loses_no_time() {
    const AHEAD_MS: u64 = 3_600_000;
    // A second import is proposed before the first has made log time jump, and must not make the clocks jump again.
    for (is_new, imports) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
        let mut trio = Trio::new(second(), true);
        for engine in &mut trio.engines {
            let mut keyspace = Keyspace::new(1);
            if !is_new {
                keyspace.own(Slot::of_key(b"k"), Epoch(1));
            }
            *engine.replica_mut(SHARD).unwrap().log_mut().machine_mut() = Machine::Data(keyspace.into());
            engine.adopt_level(Level::NEWEST);
        }
        trio.ticks(100);
        (1..3).for_each(|other| trio.separate(0, other));
        for number in 1..=imports {
            trio.propose_import(number, LogTime(trio.wall().0 + AHEAD_MS));
            trio.ticks(6);
        }
        trio.cut.clear();
        trio.ticks(8);
        for node in 0..3 {
            let time = trio.replica(node).log().clock_at(trio.now(), trio.wall());
            let off_ms = time.0.abs_diff(trio.wall().0 + AHEAD_MS);
            // The first estimate of a follower may be 100 ms late, and the leader has slewed since.
            assert!(off_ms <= 130, "node {node} is off by {off_ms} ms after {imports} imports; a new shard: {is_new}");
        }
    }
}

#[test]
fn the_catalog_has_no_time_to_be_logged() {
    let mut trio = Trio::new(second(), true);
    let catalog = Arc::clone(&trio.catalog);
    for (node, engine) in trio.engines.iter_mut().enumerate() {
        engine.add_replica(members::of_catalog(&catalog, node));
        engine.adopt_level(Level::NEWEST);
    }
    trio.ticks(100);
    let replicas = || trio.engines.iter().map(|engine| engine.replica(ShardId::CATALOG).unwrap());
    assert_eq!(replicas().filter(|replica| replica.group().leads_surely()).count(), 1);
    assert_eq!(replicas().find_map(|replica| replica.failure().map(str::to_owned)), None);
}

#[test]
fn r9_a_shard_that_never_had_a_slot_tells_no_time_that_writes_would_be_dated_by() {
    let mut trio = Trio::new(second(), true);
    for engine in &mut trio.engines {
        *engine.replica_mut(SHARD).unwrap().log_mut().machine_mut() = Machine::Data(Keyspace::new(1).into());
        engine.adopt_level(Level::NEWEST);
    }
    trio.ticks(60);
    assert_eq!((trio.leaders(), trio.told_time(0)), (vec![0], LogTime(0)));
    trio.engines.iter_mut().for_each(|engine| {
        let Machine::Data(keyspace) = engine.replica_mut(SHARD).unwrap().log_mut().machine_mut() else {
            unreachable!()
        };
        keyspace.own(Slot::of_key(b"k"), Epoch(2));
    });
    assert!(trio.told_time(0) > LogTime(0));
}

#[test]
fn a_leader_answers_any_reads_where_the_round_trip_is_too_long_for_a_state_to_be_fresh() {
    let mut trio = Trio::led(ReadOptions { max_staleness: Duration::from_millis(100), ..second() }, true);
    // The last proof of freshness is one round trip old.
    trio.now_ms += 200;
    let near = trio.read(0, ReadLevel::Any);
    assert_eq!(trio.refusal(near), Some(RefusalReason::Behind));
    trio.engines[0].replica_mut(SHARD).unwrap().set_round_trip(Duration::from_millis(200));
    let far = trio.read(0, ReadLevel::Any);
    assert_eq!(trio.reply(far), None, "it has to be confirmed");
    trio.exchange();
    assert_eq!(trio.reply(far), Some("$-1\r\n"));
}

#[test]
fn idle_replicas_keep_their_leader_and_stay_fresh_without_turns() {
    let mut trio = Trio::led(ReadOptions::default(), true);
    let write = trio.write(0, "v");
    assert!(!trio.replica(0).is_idle(Some(&trio.catalog)));
    trio.ticks(100);
    assert_eq!(trio.reply(write), Some("+OK\r\n"));
    let (term, mut turns) = (trio.replica(0).group().term(), 0);
    for _ in 0..400 {
        trio.now_ms += TICK.as_millis() as u64;
        let (now, wall) = (trio.now(), trio.wall());
        trio.engines.iter_mut().for_each(|engine| engine.tick(1, now, wall, &mut trio.told));
        turns += (0..3).filter(|node| trio.replica(*node).is_scheduled).count();
        trio.exchange();
    }
    assert_eq!(turns, 3 * 10, "one for each staleness probe");
    assert_eq!((trio.leaders(), trio.replica(0).group().term()), (vec![0], term));
    assert!((0..3).all(|node| trio.replica(node).status(trio.now(), trio.wall()).fresh));
}

#[test]
fn leases_pause_while_a_new_shard_catches_up_with_the_wall_clock() {
    for is_transferring in [false, true] {
        let mut trio = Trio::new(second(), true);
        for engine in &mut trio.engines {
            *engine.replica_mut(SHARD).unwrap().log.keyspace_mut().unwrap() = Keyspace::new(1);
            engine.adopt_level(Level::NEWEST);
        }
        trio.ticks(60);
        let arrival = trio.wall();
        trio.propose_import(1, LogTime(arrival.0 - 300));
        let import = trio.replica(0).group().last_index();
        if is_transferring {
            // The group rejects proposals until the transfer is abandoned.
            trio.separate(0, 2);
            let target = trio.replica(2).id();
            trio.engines[0].replica_mut(SHARD).unwrap().group_mut().transfer(target);
            trio.ticks(2);
            assert_eq!(trio.replica(0).log().applied(), import);
            assert_eq!(trio.replica(0).group().last_index(), import);
        }
        trio.ticks(60);
        trio.write(0, "later");
        trio.exchange();
        let (_, next) = trio.replica(0).group().entry(LogIndex(import.0 + 1)).expect("an entry follows the import");
        let next = Entry::decode(unpack(&next).next().unwrap().unwrap()).unwrap();
        let Entry::Queue { time, step } = next else { panic!("{next:?}") };
        assert_eq!(QueueStep::decoded(step), Some(QueueStep::Lead {}));
        assert!(time >= arrival);
    }
}
