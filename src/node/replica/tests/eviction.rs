//! Eviction across nodes: which keys count as used, whose limit applies, and what writers see.

use super::*;
use crate::topology::EvictionPolicy::{self, *};

fn under(policy: EvictionPolicy) -> Trio {
    let mut trio = Trio::led(second(), true);
    let mut catalog = Catalog::clone(&trio.catalog);
    (catalog.revision, catalog.memory.config.policy) = (catalog.revision.next(), policy);
    for engine in &mut trio.engines {
        engine.take_on(Level(1));
        engine.adopt_catalog(Arc::new(catalog.clone()));
    }
    trio
}

/// Writes the keys in one turn, 1000 bytes each.
fn fill(trio: &mut Trio, prefix: &str, count: usize, options: &[&str]) -> Vec<u64> {
    let (leader, value) = (*trio.leaders().last().unwrap(), "v".repeat(1000));
    let set = |number| {
        let key = format!("{prefix}{number}");
        trio.ask(leader, &[&["SET", &key, &value], options].concat(), |head| head.kind = WRITE)
    };
    let asked = (0..count).map(set).collect();
    trio.ticks(4);
    asked
}

fn hits(trio: &mut Trio, node: usize, prefix: &str, count: usize) -> usize {
    let asked: Vec<u64> = (0..count).map(|at| trio.ask(node, &["GET", &format!("{prefix}{at}")], |_| {})).collect();
    trio.tick();
    asked.into_iter().filter(|id| trio.reply(*id).unwrap() != "$-1\r\n").count()
}

fn keys(trio: &Trio) -> [u64; 3] {
    [0, 1, 2].map(|node| trio.replica(node).machine().usage().keys)
}

#[test]
fn keys_that_were_read_at_a_follower_or_at_the_last_leader_stay() {
    for (policy, reader) in [(AllkeysLru, 2), (AllkeysLru, 0), (AllkeysLfu, 2), (AllkeysLfu, 0)] {
        let mut trio = under(policy);
        fill(&mut trio, "hot", 50, &[]);
        fill(&mut trio, "cold", 150, &[]);
        hits(&mut trio, reader, "hot", 50);
        if reader == 0 {
            [1, 2].into_iter().for_each(|other| trio.separate(0, other));
            trio.ticks(100);
        }
        trio.engines.iter().for_each(|engine| engine.memory().limit(engine.memory().used_bytes() / 2));
        trio.ticks(4);
        assert_eq!([hits(&mut trio, 1, "hot", 50), hits(&mut trio, 1, "cold", 150)], [50, 50], "{policy:?} {reader}");
    }
}

#[test]
fn a_full_follower_has_its_leader_evict_what_is_needed_and_no_more() {
    let mut trio = under(AllkeysRandom);
    fill(&mut trio, "old", 100, &[]);
    let memory = trio.engines[2].memory();
    memory.limit(memory.used_bytes());
    fill(&mut trio, "new", 300, &[]);
    trio.ticks(100);
    assert_eq!((keys(&trio), trio.replica(0).counts().evicted), ([100; 3], 300));
}

#[test]
fn writes_in_flight_are_taken_and_evict_only_for_what_they_add() {
    let mut trio = under(AllkeysLru);
    fill(&mut trio, "k", 20, &[]);
    trio.engines.iter().for_each(|engine| engine.memory().limit(engine.memory().used_bytes()));
    for (count, evicted) in [(20, 0), (500, 480)] {
        let asked = fill(&mut trio, "k", count, &[]);
        assert!(asked.iter().all(|id| trio.reply(*id) == Some("+OK\r\n")));
        assert_eq!((keys(&trio), trio.replica(0).counts().evicted), ([20; 3], evicted));
    }
}

#[test]
fn a_volatile_policy_takes_what_it_can_make_up_for_and_is_out_of_memory_then() {
    let mut trio = under(VolatileLru);
    fill(&mut trio, "expiring", 20, &["EX", "100"]);
    trio.engines.iter().for_each(|engine| engine.memory().limit(engine.memory().used_bytes()));
    let asked = fill(&mut trio, "kept", 500, &[]);
    assert_eq!(trio.refusal(asked[499]), Some(RefusalReason::Busy));
    fill(&mut trio, "more", 500, &[]);
    let asked = fill(&mut trio, "last", 1, &[]);
    assert!(trio.reply(asked[0]).unwrap().starts_with("-OOM "));
    assert_eq!((hits(&mut trio, 0, "expiring", 20), keys(&trio)), (0, [21; 3]));
}

#[test]
fn an_eviction_target_that_arrives_late_is_not_met_twice() {
    let mut trio = under(AllkeysLru);
    fill(&mut trio, "old", 100, &[]);
    let mut target = trio.replica(1).share().target(trio.replica(1).log());
    target.bytes = target.held_bytes / 2;
    for prefix in ["one", "two"] {
        trio.engines[0].replica_mut(SHARD).unwrap().adopt_target(target);
        fill(&mut trio, prefix, 50, &[]);
    }
    assert_eq!(keys(&trio), [150; 3]);
}
