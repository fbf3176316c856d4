//! Eviction across nodes and engines: which keys count as used, whose limit applies, and what writers see.

use super::*;
use crate::topology::EvictionPolicy::{self, *};

fn under(policy: EvictionPolicy) -> Cluster {
    with_policy(Cluster::trio(), policy)
}

fn with_policy(mut cluster: Cluster, policy: EvictionPolicy) -> Cluster {
    cluster.edit_catalog(|catalog| catalog.memory.config.policy = policy);
    cluster
}

/// Sets each node's limit, given its usage.
fn limit(cluster: &Cluster, of_usage: impl Fn(u64) -> u64) {
    let memories = cluster.nodes.iter().map(|node| node.supervisor.memory());
    memories.for_each(|memory| memory.limit(of_usage(memory.used_bytes())));
}

/// Writes the keys in one turn, 1000 bytes each.
fn fill(trio: &mut Cluster, prefix: &str, count: usize, options: &[&str]) -> Vec<u64> {
    let (leader, value) = (*trio.leaders(A).last().unwrap(), "v".repeat(1000));
    let set = |number| {
        let key = format!("{prefix}{number}");
        trio.write(leader, &[&["SET", &key, &value], options].concat())
    };
    let asked = (0..count).map(set).collect();
    trio.exchange();
    trio.ticks(4);
    asked
}

fn hits(trio: &mut Cluster, node: usize, prefix: &str, count: usize) -> usize {
    let asked: Vec<u64> = (0..count).map(|at| trio.ask(node, &["GET", &format!("{prefix}{at}")], |_| {})).collect();
    trio.exchange();
    trio.ticks(1);
    asked.into_iter().filter(|id| trio.reply(*id).unwrap() != "$-1\r\n").count()
}

fn keys(trio: &Cluster) -> [u64; 3] {
    [0, 1, 2].map(|node| trio.replica(node, A).machine().usage().keys)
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
        limit(&trio, |used| used / 2);
        trio.ticks(4);
        assert_eq!([hits(&mut trio, 1, "hot", 50), hits(&mut trio, 1, "cold", 150)], [50, 50], "{policy:?} {reader}");
    }
}

#[test]
fn a_full_follower_has_its_leader_evict_what_is_needed_and_no_more() {
    let mut trio = under(AllkeysRandom);
    fill(&mut trio, "old", 100, &[]);
    let memory = trio.nodes[2].supervisor.memory();
    memory.limit(memory.used_bytes());
    fill(&mut trio, "new", 300, &[]);
    trio.ticks(100);
    assert_eq!((keys(&trio), trio.replica(0, A).counts().evicted), ([100; 3], 300));
}

#[test]
fn writes_in_flight_are_taken_and_evict_only_for_what_they_add() {
    let mut trio = under(AllkeysLru);
    fill(&mut trio, "k", 20, &[]);
    limit(&trio, |used| used);
    for (count, evicted) in [(20, 0), (500, 480)] {
        let asked = fill(&mut trio, "k", count, &[]);
        assert!(asked.iter().all(|id| trio.reply(*id) == Some("+OK\r\n")));
        assert_eq!((keys(&trio), trio.replica(0, A).counts().evicted), ([20; 3], evicted));
    }
}

#[test]
fn a_volatile_policy_takes_what_it_can_make_up_for_and_is_out_of_memory_then() {
    let mut trio = under(VolatileLru);
    fill(&mut trio, "expiring", 20, &["EX", "100"]);
    limit(&trio, |used| used);
    let asked = fill(&mut trio, "kept", 500, &[]);
    assert_eq!(trio.refusal(asked[499]), Some(RefusalReason::Busy));
    fill(&mut trio, "more", 500, &[]);
    let asked = fill(&mut trio, "last", 1, &[]);
    assert!(trio.reply(asked[0]).unwrap().starts_with("-OOM "));
    assert_eq!((hits(&mut trio, 0, "expiring", 20), keys(&trio)), (0, [22; 3]));
}

#[test]
fn an_eviction_target_that_arrives_late_is_not_met_twice() {
    let mut trio = under(AllkeysLru);
    fill(&mut trio, "old", 100, &[]);
    let target = trio.replica(1, A).share().target(trio.replica(1, A).log());
    let message = [A.0, target.held_bytes / 2, target.held_bytes, target.index.0].map(u64::to_le_bytes);
    for prefix in ["one", "two"] {
        trio.nodes[0].engine(A).peer_eviction_target(message.as_flattened());
        fill(&mut trio, prefix, 50, &[]);
    }
    assert_eq!(keys(&trio), [150; 3]);
}

/// One node with 16 engines, each with 50 keys of the same size.
fn sixteen_engines() -> Cluster {
    let mut cluster = with_policy(Cluster::new(1, 16, EngineOptions::default()), AllkeysRandom);
    for shard in (1..=16).map(ShardId) {
        let prefix = cluster.key_of(shard);
        fill(&mut cluster, &prefix, 50, &[]);
    }
    cluster
}

fn evicted(cluster: &Cluster) -> Vec<u64> {
    (1..=16).map(|shard| cluster.replica(0, ShardId(shard)).counts().evicted).collect()
}

#[test]
fn c7_an_excess_is_divided_once_among_the_engines() {
    let mut cluster = sixteen_engines();
    limit(&cluster, |used| used - used / 20);
    cluster.ticks(8);
    let (evicted, memory) = (evicted(&cluster), cluster.nodes[0].supervisor.memory());
    assert!(memory.used_bytes() <= memory.limit_bytes());
    // Each shard rounds its share up to whole keys.
    assert!((40..=40 + 16).contains(&evicted.iter().sum::<u64>()), "{evicted:?}");
    assert!(evicted.iter().filter(|keys| **keys > 0).count() > 4, "{evicted:?}");
}

#[test]
fn c7_an_engine_that_does_not_answer_is_left_out_of_the_division() {
    let mut cluster = sixteen_engines();
    cluster.nodes[0].stall(A);
    limit(&cluster, |used| used - used / 20);
    cluster.ticks(8);
    let (before, memory) = (evicted(&cluster), cluster.nodes[0].supervisor.memory());
    assert!(memory.used_bytes() <= memory.limit_bytes(), "{before:?}");
    cluster.nodes[0].resume();
    cluster.ticks(8);
    assert_eq!((before[0], evicted(&cluster)), (0, before), "its late samples start no second division");
}

/// Adds keys with values of `bytes` to a shard, while no time passes.
fn fill_shard(cluster: &mut Cluster, shard: ShardId, count: u64, bytes: usize) {
    let leader = cluster.leaders(shard)[0];
    let prefix = cluster.key_of(shard);
    let first = cluster.replica(leader, shard).machine().usage().keys;
    for number in first..first + count {
        cluster.write(leader, &["SET", &format!("{prefix}{number:03}"), &"v".repeat(bytes)]);
    }
    cluster.exchange();
}

#[test]
fn nodes_agree_among_equal_victims_whichever_engine_answers_first() {
    let mut cluster = with_policy(Cluster::new(2, 2, EngineOptions::default()), AllkeysLru);
    fill_shard(&mut cluster, A, 10, 1000);
    fill_shard(&mut cluster, B, 10, 1000);
    cluster.ticks(4);
    cluster.nodes[0].stall(A);
    cluster.nodes[1].stall(B);
    limit(&cluster, |used| used - 4000);
    cluster.ticks(1);
    cluster.nodes.iter_mut().for_each(|node| node.resume());
    cluster.exchange();
    cluster.ticks(8);
    assert_eq!(cluster.replica(0, A).counts().evicted + cluster.replica(1, B).counts().evicted, 4);
}

#[test]
fn a_shard_keeps_its_small_hot_keys_while_large_cold_keys_cover_the_excess() {
    let mut cluster = with_policy(Cluster::new(1, 2, EngineOptions::default()), AllkeysLru);
    fill_shard(&mut cluster, A, 10, 10_000);
    cluster.ticks(4);
    fill_shard(&mut cluster, B, 200, 500);
    limit(&cluster, |used| used - 40_000);
    cluster.ticks(8);
    assert_eq!([A, B].map(|shard| cluster.replica(0, shard).counts().evicted), [4, 0]);
}

#[test]
fn a_follower_counts_the_reads_of_keys_that_it_receives_only_later() {
    for policy in [AllkeysLru, AllkeysLfu] {
        let mut cluster = with_policy(Cluster::new(3, 2, EngineOptions::default()), policy);
        let hot = cluster.key_of(A);
        cluster.separate(0, 2);
        fill(&mut cluster, &hot, 20, &[]);
        fill_shard(&mut cluster, B, 20, 1000);
        cluster.ticks(4);
        assert_eq!(hits(&mut cluster, 1, &hot, 20), 20);
        assert_eq!(keys(&cluster), [20, 20, 0]);
        cluster.cut.clear();
        cluster.ticks(8);
        // A new entry sets the follower's clock, by which the late keys would otherwise look recent.
        fill_shard(&mut cluster, A, 1, 1000);
        cluster.ticks(4);
        assert_eq!(keys(&cluster), [21; 3]);

        let memory = cluster.nodes[2].supervisor.memory();
        memory.limit(memory.used_bytes() - 4000);
        cluster.ticks(8);
        let kept = [A, B].map(|shard| cluster.replica(2, shard).machine().usage().keys);
        assert_eq!(kept, [21, 16], "{policy:?}");
    }
}

#[test]
fn an_excess_that_grows_during_a_round_is_not_divided_by_its_samples() {
    let mut cluster = with_policy(Cluster::new(1, 2, EngineOptions::default()), AllkeysLru);
    for (shard, count) in [(B, 1), (A, 10), (B, 10)] {
        fill_shard(&mut cluster, shard, count, 1000);
        cluster.ticks(4);
    }
    cluster.nodes[0].stall(B);
    limit(&cluster, |used| used - 500);
    cluster.ticks(1);
    fill_shard(&mut cluster, A, 8, 1000);
    cluster.nodes[0].resume();
    cluster.exchange();
    cluster.ticks(8);
    let evicted = [A, B].map(|shard| cluster.replica(0, shard).counts().evicted);
    // B's old key can count in two rounds, because the first needs only half of it.
    assert!(matches!(evicted, [8, 1] | [7, 2]), "{evicted:?}");
}
