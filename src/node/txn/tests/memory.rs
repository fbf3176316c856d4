//! Participants that are short of memory.

use super::*;
use crate::node::memory::permits::{Lane, Permit, Permits};
use crate::protocol::errors;
use crate::protocol::internal::txn::LockName;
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
    fill(&b);
    (Leader::new(A, 2), b)
}

fn fill(leader: &Leader) {
    leader.memory.share_cgroup(Some(CgroupShare::new(256 << 20, 1)));
    leader.memory.use_up();
}

/// Takes all that a node without free memory has for prepares.
fn exhaust(permits: &Permits) -> [Permit; 2] {
    [Lane::Prepares, Lane::Passing].map(|lane| permits.force(lane, 20 << 20))
}

#[test]
fn m19_a_refused_prepare_keeps_younger_attempts_out_until_it_is_decided() {
    // The shorter operation travels with the request for its lock, and the longer one after it.
    for value_bytes in [2000, 100_000] {
        let (mut a, mut b) = pair_without_free_memory(true);
        let permits = b.memory.permits().clone();
        let holders = b.memory.prepare_permits().clone();
        let younger = LockName { coordinator: ShardId(9), term: Term(1), attempt: 1, part: 0 };
        let claim = |now| holders.claim(&permits, younger, 5 << 20, now);
        let of_others = claim(b.now).unwrap();
        let passing = permits.force(Lane::Passing, 20 << 20);
        let lines = [A, B].map(|shard| format!("SET {} {} NX", a.key_of(shard), "v".repeat(value_bytes)));
        a.txn.coordinate(a.transaction(1, &lines));
        run(&mut a, &mut b);
        drop((of_others, passing));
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
        let of_others = exhaust(&permits);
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
fn m18_a_short_request_that_moves_a_large_value_waits_for_permits_at_both_ends() {
    for (is_remote, is_at_coordinator) in [(true, false), (false, false), (true, true)] {
        let (mut a, mut b) = pair_without_free_memory(is_remote);
        fill(&a);
        let [near, far] = [A, B].map(|shard| a.key_of(shard));
        a.txn.coordinate(a.transaction(1, &[format!("GET {near}"), format!("SETRANGE {far} 999999 x")]));
        run(&mut a, &mut b);

        let permits = if is_at_coordinator { &a } else { &b }.memory.permits().clone();
        let of_others = exhaust(&permits);
        a.txn.coordinate(a.transaction(2, &[format!("INCR {near}"), format!("GET {far}")]));
        run(&mut a, &mut b);
        assert_eq!(a.replies.len(), 1, "remote: {is_remote}, at the coordinator: {is_at_coordinator}");
        drop(of_others);
        run(&mut a, &mut b);
        assert!(a.replies[&2].starts_with("*2 :1 $1000000"), "it has run once");
        assert_eq!([&a, &b].map(|leader| leader.memory.permits().held_bytes()), [0, 0]);
    }
}

#[test]
fn m19_a_request_that_its_coordinator_has_refused_keeps_its_turn_and_takes_no_lock() {
    let (mut a, mut b) = pair_without_free_memory(true);
    fill(&a);
    let [near, far] = [A, B].map(|shard| a.key_of(shard));
    a.txn.coordinate(a.transaction(1, &[format!("GET {near}"), format!("SETRANGE {far} 1999999 x")]));
    run(&mut a, &mut b);

    let permits = a.memory.permits().clone();
    let holders = a.memory.prepare_permits().clone();
    let younger = LockName { coordinator: ShardId(9), term: Term(1), attempt: 1, part: 0 };
    let claim = |now| holders.claim(&permits, younger, 1 << 20, now);
    let of_others = claim(a.now).unwrap();
    a.txn.coordinate(a.transaction(2, &[format!("INCR {near}"), format!("GET {far}")]));
    run(&mut a, &mut b);
    let last_lock = b.keyspace.ledger().last_lock();
    run(&mut a, &mut b);
    assert_eq!((a.replies.len(), b.keyspace.ledger().last_lock()), (1, last_lock));
    drop(of_others);
    assert!(claim(a.now).is_none(), "its turn is renewed while it waits");
    run(&mut a, &mut b);
    assert!(a.replies[&2].starts_with("*2 :1 $2000000"));
}

/// The participant has a large value, and refuses to return it until the permits are dropped.
fn pair_refusing() -> (Leader, Leader, [Permit; 2]) {
    let (mut a, mut b) = pair_without_free_memory(true);
    fill(&a);
    let [near, far] = [A, B].map(|shard| a.key_of(shard));
    a.txn.coordinate(a.transaction(1, &[format!("GET {near}"), format!("SETRANGE {far} 99999 x")]));
    run(&mut a, &mut b);
    let of_others = exhaust(b.memory.permits());
    (a, b, of_others)
}

#[test]
fn a_participant_without_memory_holds_up_only_the_members_that_need_it() {
    let (mut a, mut b, _of_others) = pair_refusing();
    let [near, far] = [A, B].map(|shard| a.key_of(shard));
    for (id, second) in [(2, &far), (3, &near)] {
        let mut request = a.transaction(id, &[format!("INCR {near}"), format!("GET {second}")]);
        request.is_light = true;
        a.txn.coordinate(request);
    }
    run(&mut a, &mut b);
    assert_eq!(Vec::from_iter(a.replies.into_keys()), [1, 3]);
}

#[test]
fn a_retry_that_waits_for_a_silent_shard_keeps_no_permit() {
    let (mut a, mut b, _of_others) = pair_refusing();
    let [near, far] = [A, B].map(|shard| a.key_of(shard));
    a.txn.coordinate(a.transaction(2, &[format!("INCR {near}"), format!("GET {far}")]));
    run(&mut a, &mut b);
    let held_bytes = Vec::from_iter((0..100).map(|_| {
        a.commit();
        a.tick(PATIENCE / 10);
        a.memory.permits().held_bytes()
    }));
    assert!(held_bytes[..10].iter().any(|bytes| *bytes > 100_000), "{held_bytes:?}");
    assert_eq!(held_bytes.last(), Some(&0));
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

#[test]
fn a_silent_coordinator_keeps_its_lock_but_not_its_permits_and_can_still_commit() {
    let (mut a, mut b) = pair_without_free_memory(true);
    let permits = b.memory.permits().clone();
    let lines = [A, B].map(|shard| format!("SET {} {} NX", a.key_of(shard), "v".repeat(2000)));
    a.txn.coordinate(a.transaction(1, &lines));
    let prepares = |_: &u32| {
        a.commit();
        a.tell(&mut b);
        b.commit();
        a.tick(PATIENCE / 10);
        permits.held_bytes() > 0
    };
    (0..10).find(prepares).expect("the participant prepares");
    // The coordinator of a slow attempt answers the participant's queries like this.
    let name = b.keyspace.ledger().locks().values().next().unwrap().name;
    for _ in 0..4 {
        b.with(|txn, context| {
            let body = TxnBody::Waiting { name };
            txn.hear(&TxnMessage { to: B, from: A, replica: ReplicaId(A.0), body }, context);
        });
        b.tick(crate::protocol::deadlines::SHORT / 2);
    }
    assert!(permits.held_bytes() > 0);
    b.tick(crate::protocol::deadlines::SHORT);
    assert_eq!((permits.held_bytes(), b.keyspace.ledger().locks().len()), (0, 1));

    run(&mut a, &mut b);
    assert_eq!(a.replies[&1], "*2 +OK +OK");
    assert!(b.keyspace.ledger().locks().is_empty());
}
