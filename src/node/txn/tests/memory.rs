//! Participants that are short of memory.

use super::*;
use crate::net::gauge::Anchor;
use crate::node::limits::permits::Lane;
use crate::protocol::errors;
use crate::protocol::reports::memory::CgroupShare;

/// Runs for half a second without losses.
fn run(a: &mut Leader, b: &mut Leader) {
    for _ in 0..50 {
        a.commit();
        b.commit();
        a.tell(b);
        b.tell(a);
        a.tick(PATIENCE / 10);
        b.tick(PATIENCE / 10);
    }
}

/// A coordinator, and a participant that has no free memory.
fn pair_without_free_memory(is_remote: bool) -> (Leader, Leader) {
    let far = ShardsConfig::parse(&FILE.replace("'n'", "'far'"), "test").unwrap().nodes[0].name.clone();
    let mut b = Leader::new(B, 2);
    for shard in b.catalog.shards.iter_mut().filter(|shard| [A, B].contains(&shard.id)) {
        shard.replicas[0].id = ReplicaId(shard.id.0);
        if is_remote && shard.id == A {
            shard.replicas[0].node = far.clone();
        }
    }
    b.memory.share_cgroup(Some(CgroupShare::new(256 << 20, 1)));
    b.memory.permits().gauge().record(b.memory.plan().unwrap().tight_bytes(), Anchor::default());
    (Leader::new(A, 2), b)
}

#[test]
fn m19_a_refused_prepare_keeps_younger_attempts_out_until_it_is_decided() {
    // The shorter operation travels with the request for its lock, and the longer one after it.
    for value_bytes in [2000, 100_000] {
        let (mut a, mut b) = pair_without_free_memory(true);
        let permits = b.memory.permits().clone();
        let holders = b.memory.prepare_permits().clone();
        let younger = LockName { coordinator: ShardId(9), term: Term(1), attempt: 1, part: 0 };
        let claim = |now| holders.claim(&permits, younger, 5 << 20, Level::NEWEST, now);
        let of_others = claim(b.now).unwrap();
        let lines = [A, B].map(|shard| format!("SET {} {} NX", a.key_of(shard), "v".repeat(value_bytes)));
        a.txn.coordinate(a.transaction(1, &lines));
        run(&mut a, &mut b);
        drop(of_others);
        assert!(a.replies.is_empty());
        assert!(claim(b.now).is_none(), "it is the turn of the refused request of {value_bytes} bytes");
        let now = b.now;
        run(&mut a, &mut b);
        assert_eq!(a.replies[&1], "*2 +OK +OK");
        assert!(claim(now).is_some(), "the turn has ended without having to expire");
    }
}

#[test]
fn m18_a_long_prepare_needs_a_permit_unless_its_coordinator_is_on_the_same_node() {
    for is_remote in [true, false] {
        let (mut a, mut b) = pair_without_free_memory(is_remote);
        let permits = b.memory.permits().clone();
        let of_others = permits.force(Lane::Prepares, 20 << 20);
        let lines = [A, B].map(|shard| format!("SET {} {} NX", a.key_of(shard), "v".repeat(2000)));
        a.txn.coordinate(a.transaction(1, &lines));
        run(&mut a, &mut b);
        assert_eq!(a.replies.is_empty(), is_remote);
        drop(of_others);
        run(&mut a, &mut b);
        assert_eq!((&*a.replies[&1], permits.held_bytes()), ("*2 +OK +OK", 0));
    }
}

#[test]
fn m20_a_critical_participant_fails_a_command_that_is_not_known_to_free_memory() {
    let (mut a, mut b) = pair_deciding();
    settle(&mut a, &mut b, "1");
    let keys = [A, B].map(|shard| a.key_of(shard));
    let mut reply_with = |shortage, id, command| {
        b.shortage = Some(shortage);
        let mut lone = a.transaction(id, &keys.clone().map(|key| format!("GET {key}")));
        lone.start.body = request(&[command, &keys[0], &keys[1]]).into();
        lone.start.is_transaction = false;
        a.txn.coordinate(lone);
        run(&mut a, &mut b);
        a.replies[&id].clone()
    };
    assert_eq!(reply_with(Shortage::CriticalMemory, 2, "RENAME"), format!("-{}", errors::OUT_OF_MEMORY));
    assert_eq!(reply_with(Shortage::Memory, 3, "RENAME"), "+OK");
    assert_eq!(reply_with(Shortage::CriticalMemory, 4, "DEL"), ":1");
}
