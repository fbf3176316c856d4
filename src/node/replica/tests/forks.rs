//! Slow commands on forks: whom they delay, and the rules C9 and C10.

use super::*;
use crate::node::actions::{EngineAction, Job};

const SLOW_READ: &[&str] = &["LRANGE", "l", "0", "-1"];
const SLOW_WRITE: &[&str] = &["LREM", "l", "0", "x"];

pub(super) fn with_threshold(slow_steps: u64) -> Trio {
    let mut trio = Trio::new(second(), true);
    trio.slow_steps = slow_steps;
    trio.engines = (0..3).map(|node| trio.engine(node, HardState::default(), Vec::new())).collect();
    trio.engines.iter_mut().for_each(|engine| engine.adopt_level(Level::NEWEST));
    trio.ticks(60);
    trio
}

/// A shard with a long list `l`, and `k` set to `old`. The leader's forks do not run.
fn stalled() -> Trio {
    let mut trio = with_threshold(2_000);
    trio.ask(0, &[&["RPUSH", "l"][..], &["x"; 10_000]].concat(), |head| head.kind = WRITE);
    trio.write(0, "old");
    trio.ticks(2);
    trio.stalled_forks.insert(0);
    trio
}

fn release(trio: &mut Trio) {
    trio.stalled_forks.clear();
    trio.ticks(2);
}

#[test]
fn c9_a_slow_read_delays_only_its_client() {
    let mut trio = stalled();
    let slow = trio.ask(0, SLOW_READ, |_| {});
    trio.exchange();
    let later = trio.read(0, ReadLevel::Session);
    let other = trio.ask(0, &["SET", "k", "new"], |head| (head.kind, head.client) = (WRITE, 2));
    trio.ticks(2);
    assert_eq!([slow, later, other].map(|id| trio.reply(id)), [None, None, Some("+OK\r\n")]);
    release(&mut trio);
    assert!(trio.reply(slow).unwrap().starts_with("*10000\r\n"));
    assert_eq!(trio.reply(later), Some("$3\r\nnew\r\n"));
    assert_eq!(trio.replica(0).counts().slow_reads, 1);
}

#[test]
fn c9_a_refused_slow_read_takes_the_requests_behind_it_along() {
    let mut trio = stalled();
    let running = [2, 3].map(|client| trio.ask(0, SLOW_READ, |head| (head.client, head.remaining_ms) = (client, 1)));
    trio.exchange();
    let waiting = trio.ask(0, SLOW_READ, |head| head.remaining_ms = 1);
    trio.exchange();
    let parked = trio.write(0, "new");
    trio.ticks(40);
    assert!(trio.refusal(waiting).is_some() && trio.refusal(parked).is_some());
    release(&mut trio);
    assert!(running.iter().all(|id| trio.reply(*id).is_some()) && trio.reply(parked).is_none());
}

#[test]
fn c10_nothing_changes_beside_a_slow_write_and_the_leader_stays() {
    let mut trio = stalled();
    let term = trio.replica(0).group().term();
    let slow = trio.ask(0, SLOW_WRITE, |head| head.kind = WRITE);
    let later = trio.write(0, "new");
    trio.ticks(80);
    assert_eq!((trio.leaders(), trio.replica(0).group().term()), (vec![0], term));
    assert_eq!([slow, later].map(|id| trio.reply(id)), [None, None]);
    assert!(trio.engines[0].replica_mut(SHARD).unwrap().log.keyspace_mut().is_none());
    release(&mut trio);
    assert_eq!([slow, later].map(|id| trio.reply(id)), [Some(":10000\r\n"), Some("+OK\r\n")]);
    let digest = |node| trio.replica(node).keyspace().unwrap().freeze().digest(LogIndex(0));
    assert_eq!(digest(0), digest(1));
}

#[test]
fn c10_a_fork_does_not_replace_a_snapshot_that_was_installed_meanwhile() {
    let mut trio = stalled();
    trio.ask(0, SLOW_WRITE, |head| head.kind = WRITE);
    trio.ticks(2);
    let (state, now, wall) = (Keyspace::new(1), trio.now(), trio.wall());
    let expected = state.freeze().digest(LogIndex(0));
    trio.install(0, state);
    assert!(!trio.replica(0).log().backlog().is_on_fork(), "the fork would be taken for the next entry's");
    assert!(trio.engines[0].run_forks(now, wall, &mut trio.told));
    assert_eq!(trio.replica(0).keyspace().unwrap().freeze().digest(LogIndex(0)), expected);
}

#[test]
fn c9_a_later_write_holds_up_its_shard_only_until_the_slow_read_has_a_thread() {
    for running in [0, 2] {
        let mut trio = stalled();
        (0..running).for_each(|client| _ = trio.ask(0, SLOW_READ, |head| head.client = 10 + client));
        let slow = trio.ask(0, SLOW_READ, |head| head.level = ReadLevel::Strong);
        let writes =
            [1, 2].map(|client| trio.ask(0, &["SET", "k", "1"], |head| (head.kind, head.client) = (WRITE, client)));
        trio.ticks(2);
        assert_eq!(writes.map(|id| trio.reply(id).is_some()), [running == 0; 2]);
        release(&mut trio);
        assert!(writes.iter().chain([&slow]).all(|id| trio.reply(*id).is_some()));
    }
}

#[test]
fn requests_wait_beyond_their_deadlines_for_a_slow_write() {
    let mut trio = stalled();
    let is_delayed = |trio: &Trio| trio.replica(0).status(trio.now(), trio.wall()).delayed;
    let slow = trio.ask(0, SLOW_WRITE, |head| (head.kind, head.remaining_ms) = (WRITE, 500));
    trio.exchange();
    let write = trio.ask(0, &["SET", "j", "1"], |head| (head.kind, head.client, head.remaining_ms) = (WRITE, 2, 500));
    let read =
        trio.ask(0, &["LLEN", "l"], |head| (head.level, head.client, head.remaining_ms) = (ReadLevel::Strong, 3, 500));
    trio.ticks(200);
    assert!(is_delayed(&trio) && trio.told.refusals.is_empty());
    release(&mut trio);
    assert_eq!([slow, write, read].map(|id| trio.reply(id)), [":10000\r\n", "+OK\r\n", ":0\r\n"].map(Some));
    trio.ticks(40);
    assert!(!is_delayed(&trio));
}

#[test]
fn writes_that_fill_a_turn_continue_in_the_next_without_a_fork() {
    let mut trio = with_threshold(2_000);
    trio.ask(0, &[&["RPUSH", "l"][..], &["y"; 200]].concat(), |head| head.kind = WRITE);
    trio.ticks(2);
    let forks = trio.replica(0).counts().slow_writes;
    let writes = Vec::from_iter((0..300).map(|_| trio.ask(0, SLOW_WRITE, |head| head.kind = WRITE)));
    trio.exchange();
    assert!(writes.iter().all(|id| trio.reply(*id) == Some(":0\r\n")));
    assert_eq!(trio.replica(0).counts().slow_writes, forks);
}

#[test]
fn with_a_threshold_of_zero_every_command_forks_and_keeps_its_place() {
    let mut trio = with_threshold(0);
    let pair = |_| {
        [trio.ask(0, &["INCR", "k"], |head| head.kind = WRITE), trio.ask(0, &["GET", "k"], |head| head.kind = FOLLOWS)]
    };
    let pairs = Vec::from_iter((0..9).map(pair));
    trio.ticks(4);
    for (ids, count) in pairs.into_iter().zip(1..) {
        assert_eq!(ids.map(|id| trio.reply(id).unwrap()), [format!(":{count}\r\n"), format!("$1\r\n{count}\r\n")]);
    }
    assert_eq!((trio.replica(0).counts().slow_reads, trio.replica(2).counts().slow_writes), (9, 9));
    let digest = |node| trio.replica(node).keyspace().unwrap().freeze().digest(LogIndex(0));
    assert_eq!(digest(0), digest(2));
}

#[test]
fn apply_stops_at_the_end_of_an_entry_although_its_backlog_is_never_empty() {
    let mut trio = with_threshold(0);
    trio.stalled_forks.insert(0);
    let log_pack = |trio: &mut Trio| {
        (0..3).for_each(|_| _ = trio.ask(0, &["INCR", "k"], |head| head.kind = WRITE));
        trio.exchange();
        trio.replica(0).group().applied().index
    };
    let [_, index, _] = [(); 3].map(|()| log_pack(&mut trio));
    let (sender, seen) = std::sync::mpsc::channel();
    trio.engines[0].replica_mut(SHARD).unwrap().stop_at(index, move |replica, _| {
        sender.send((replica.log().state_index(), replica.counts().slow_writes)).unwrap();
    });
    trio.ticks(2);
    assert!(seen.try_recv().is_err());
    release(&mut trio);
    assert_eq!((seen.try_recv(), trio.replica(0).counts().slow_writes), (Ok((index, 6)), 9));
}

#[test]
fn a_removed_replica_is_freed_on_another_thread() {
    let mut trio = stalled();
    let (id, now, wall) = (trio.replica(1).id(), trio.now(), trio.wall());
    trio.engines[1].take_actions();
    trio.engines[1].remove_replica((SHARD, id), now, wall, &mut trio.told);
    assert!(trio.engines[1].take_actions().iter().any(|action| matches!(action, EngineAction::Job(Job::Free(_)))));
}

#[test]
fn a_pipeline_waits_beyond_its_deadline_for_its_own_slow_read() {
    let mut trio = stalled();
    let pipeline = [(&["SET", "k", "new"][..], WRITE), (SLOW_READ, FOLLOWS), (&["GET", "k"], FOLLOWS)];
    let ids = pipeline.map(|(words, kind)| trio.ask(0, words, |head| (head.kind, head.remaining_ms) = (kind, 500)));
    trio.ticks(100);
    assert_eq!(trio.told.refusals, []);
    release(&mut trio);
    assert_eq!(trio.reply(ids[2]), Some("$3\r\nnew\r\n"));
}

#[test]
fn a_read_that_waited_for_a_lock_does_not_overtake_one_behind_a_slow_read() {
    let mut trio = stalled();
    trio.ask(0, SLOW_READ, |head| head.level = ReadLevel::Strong);
    let id = trio.read(0, ReadLevel::Strong);
    trio.ticks(2);
    let later = Ticket { connection: 0, connection_generation: 0, id: id + 1, client: 1, generation: 0, shard: SHARD };
    assert!(!trio.engines[0].replica_mut(SHARD).unwrap().reads.resume_after_lock(&later));
}

#[test]
fn no_more_slow_reads_start_for_a_backlogged_connection() {
    let mut trio = stalled();
    let ids = [1, 2, 3].map(|client| trio.ask(0, SLOW_READ, |head| head.client = client));
    trio.exchange();
    trio.told.is_backlogged = true;
    release(&mut trio);
    assert_eq!(ids.map(|id| trio.reply(id).is_some()), [true, true, false]);
    assert_eq!(trio.refusal(ids[2]), Some(RefusalReason::Backpressure));
}

#[test]
fn task_timers_fire_although_every_tick_comes_during_a_slow_write() {
    let mut trio = stalled();
    trio.ask(0, &["TASK.PUT", "q", "data", "ID", "daily", "CRON", "0 0 * * *"], |head| head.kind = WRITE);
    trio.ask(0, SLOW_WRITE, |head| head.kind = WRITE);
    trio.exchange();
    trio.ticks(2);
    let before = trio.replica(0).group().last_index();
    trio.stalled_forks.clear();
    trio.exchange();
    assert!(trio.replica(0).group().last_index() > before, "the task's next run is planned");
}
