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

#[test]
fn m18_a_long_prepare_needs_a_permit_unless_its_coordinator_is_on_the_same_node() {
    let far = ShardsConfig::parse(&FILE.replace("'n'", "'far'"), "test").unwrap().nodes[0].name.clone();
    for is_remote in [true, false] {
        let (mut a, mut b) = (Leader::new(A, 2), Leader::new(B, 2));
        for shard in b.catalog.shards.iter_mut().filter(|shard| [A, B].contains(&shard.id)) {
            shard.replicas[0].id = ReplicaId(shard.id.0);
            if is_remote && shard.id == A {
                shard.replicas[0].node = far.clone();
            }
        }
        b.memory.share_cgroup(Some(CgroupShare::new(256 << 20, 1)));
        let permits = b.memory.permits().clone();
        permits.gauge().record(b.memory.plan().unwrap().tight_bytes(), Anchor::default());
        let of_others = permits.force(Lane::Prepares, 20 << 20);
        let lines = [A, B].map(|shard| format!("SET {} {}", a.key_of(shard), "v".repeat(2000)));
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
