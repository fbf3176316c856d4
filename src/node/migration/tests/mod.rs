//! Slots move between two shards on three nodes while leaders change, messages are lost and the catalog's plan changes.

mod expiry;
mod nodes;
mod stuck;

use std::collections::BTreeSet;

use crate::keyspace::{Entry, Step};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::migration::SlotSeal;
use crate::topology::{Epoch, Level, LogTime, MoveId, NodeName, ShardId, Slot, SlotEpoch, SlotLocation};
use nodes::{A, Answer, B, NODES, Nodes};

fn slots_of(keys: &[(String, Slot)]) -> Vec<Slot> {
    let slots: BTreeSet<Slot> = keys.iter().map(|(_, slot)| *slot).collect();
    slots.into_iter().collect()
}

#[test]
fn slots_go_where_the_catalog_wants_them_with_all_that_is_in_them() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(300);
    let slots = slots_of(&keys);
    nodes.want(slots.clone(), B);
    nodes.until_served(B, &slots);
    nodes.check(B, &keys);
    let went = nodes.read(A, 0, &["GET", &keys[0].0]);
    assert_eq!(went, Answer::Elsewhere(Some(SlotLocation { slot: keys[0].1, owner: B, epoch: Epoch(2) })));
    assert_eq!(nodes.catalog.range_of(keys[0].1).owner, B);
    assert!((0..NODES).all(|node| nodes.keyspace(A, node).location(slots[0]).is_some()));
}

#[test]
fn r10_the_new_owner_of_its_first_slot_tells_a_retry_that_it_was_not_executed() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(2);
    nodes.want(vec![keys[0].1], B);
    nodes.until_served(B, &[keys[0].1]);
    let retry = nodes.send_attempt((B, 1), &["RENAME", &keys[0].0, &keys[1].0], Some(900), Epoch(0), true);
    nodes.ticks(4);
    assert_eq!(nodes.told.answers[&retry], Answer::Elsewhere(None));
}

#[test]
fn slots_move_between_leaders_of_one_node() {
    let mut nodes = Nodes::led();
    nodes.lead(B, 0);
    let keys = nodes.fill(20);
    let slots = slots_of(&keys);
    nodes.want(slots.clone(), B);
    nodes.until_served(B, &slots);
    nodes.check(B, &keys);
}

#[test]
fn a_new_leader_on_either_side_goes_on_at_every_step() {
    for both in [false, true] {
        for shard in [A, B] {
            // In a sample, each step gets one of the four combinations.
            let first_step = crate::test_size::sampled_or(4 * usize::from(both) + 2 * usize::from(shard == B), 0);
            for step in (first_step..24).step_by(crate::test_size::sampled_or(8, 2)) {
                let mut nodes = Nodes::led();
                let keys = nodes.fill(40);
                let slots = slots_of(&keys);
                nodes.want(slots.clone(), B);
                nodes.rounds_pass(step);
                nodes.isolate(nodes.leader(shard).unwrap());
                nodes.ticks(80);
                if both {
                    nodes.cut.clear();
                    let other = if shard == A { B } else { A };
                    nodes.isolate(nodes.leader(other).unwrap());
                    nodes.ticks(80);
                }
                nodes.cut.clear();
                nodes.until_served(B, &slots);
                nodes.ticks(80);
                nodes.check(B, &keys);
            }
        }
    }
}

#[test]
fn messages_are_lost_and_come_twice_and_late() {
    for seed in (1..30_u64).step_by(crate::test_size::sampled_or(4, 1)) {
        let mut nodes = Nodes::led();
        nodes.random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (nodes.lost, nodes.doubled) = (seed * 10, seed * 15);
        let keys = nodes.fill(60);
        let slots = slots_of(&keys);
        nodes.want(slots.clone(), B);
        nodes.until_served(B, &slots);
        nodes.check(B, &keys);
        assert_eq!(nodes.write(&["INCR", "{k0}n"]), ":1\r\n");
    }
}

#[test]
fn the_newest_edit_wins_however_often_the_catalog_changes_its_mind() {
    for step in (0..16).step_by(crate::test_size::sampled_or(3, 1)) {
        let mut nodes = Nodes::led();
        (nodes.lost, nodes.doubled) = (50, 50);
        let keys = nodes.fill(40);
        let slots = slots_of(&keys);
        for turn in 0..4 {
            nodes.want(slots.clone(), if turn % 2 == 0 { B } else { A });
            nodes.rounds_pass(step);
            nodes.ticks(turn);
        }
        nodes.until_served(A, &slots);
        nodes.check(A, &keys);
        assert_eq!(nodes.write(&["INCR", "{k0}n"]), ":1\r\n");
        nodes.want(slots.clone(), B);
        nodes.until_served(B, &slots);
        nodes.check(B, &keys);
    }
}

#[test]
fn counters_count_each_increment_once_while_their_slots_go_to_and_fro() {
    let mut nodes = Nodes::led();
    (nodes.lost, nodes.doubled) = (100, 100);
    let keys: Vec<(String, Slot)> = nodes.fill(30);
    let slots = slots_of(&keys);
    for round in 1..=40_u32 {
        if round % 5 == 0 {
            nodes.want(slots.clone(), if (round / 5) % 2 == 1 { B } else { A });
        }
        if round % 7 == 0 {
            let shard = if round % 2 == 0 { A } else { B };
            let next = nodes.leader(shard).map_or(0, |leader| (leader + 1) % NODES);
            nodes.lead(shard, next);
        }
        for (key, _) in keys.iter().take(8) {
            assert_eq!(nodes.write(&["INCR", &format!("{{{key}}}n")]), format!(":{round}\r\n"), "{key}");
        }
    }
}

/// Runs until the slot is frozen at the leader of `a`, with its owner still undecided.
fn until_frozen(nodes: &mut Nodes, slot: Slot) -> usize {
    nodes.lost_once_frozen = Some(slot);
    for _ in 0..400 {
        let leader = nodes.leader(A).unwrap();
        if nodes.replica(A, leader).migration().is_frozen(slot) {
            return leader;
        }
        nodes.rounds_pass(1);
    }
    panic!("the slot is never frozen");
}

#[test]
fn r13_without_a_word_of_the_target_a_frozen_slot_stays_frozen_and_goes_on_later() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(10);
    let slots = slots_of(&keys);
    nodes.want(slots.clone(), B);
    let leader = until_frozen(&mut nodes, keys[0].1);
    let (key, held) = (keys[0].0.clone(), |nodes: &Nodes, id| nodes.told.held.contains(&id));
    let write = nodes.send(A, leader, &["SET", &key, "new"], Some(900), Epoch(0));
    let read = nodes.send(A, leader, &["GET", &key], None, Epoch(0));
    // The catalog assigns them back, but the decision is the target's, which is unreachable.
    nodes.want(slots.clone(), A);
    nodes.ticks(120);
    assert!(held(&nodes, write) && held(&nodes, read), "{:?}", nodes.told.answers.get(&write));
    assert!(nodes.keyspace(A, leader).owns(keys[0].1).is_none());
    let reports = nodes.replica(A, leader).moves(&nodes.catalog, nodes.now().0);
    assert!(reports.iter().any(|report| report.frozen > 0 && report.stall.is_some()), "{reports:?}");
    nodes.lost = 0;
    nodes.ticks(40);
    let went = Answer::Elsewhere(Some(SlotLocation { slot: keys[0].1, owner: B, epoch: Epoch(2) }));
    assert_eq!((&nodes.told.answers[&write], &nodes.told.answers[&read]), (&went, &went));
    nodes.until_served(A, &slots);
    nodes.check(A, &keys);
}

#[test]
fn r13_a_frozen_slot_comes_back_when_the_target_has_refused_it_and_requests_are_sent_here_again() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(10);
    let slots = slots_of(&keys);
    nodes.want(slots.clone(), B);
    let leader = until_frozen(&mut nodes, keys[0].1);
    let write = nodes.send(A, leader, &["SET", &keys[0].0, "new"], Some(900), Epoch(0));
    assert!(nodes.told.held.contains(&write));
    let export = nodes.keyspace(A, leader).exports().next().unwrap();
    let message = crate::protocol::internal::migration::MoveMessage {
        stamps: None,
        to: B,
        from: A,
        replica: nodes.replica(A, leader).id(),
        id: export.id(A),
        body: crate::protocol::internal::migration::MoveBody::Refuse { slots: export.slots.clone() },
    };
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    let ((now, wall), target) = (nodes.now(), nodes.leader(B).unwrap());
    nodes.engines[target].peer_move(&bytes, now, wall, &mut nodes.told);
    nodes.exchange();
    assert!(nodes.told.held.contains(&write), "that it was refused has not been heard");
    nodes.lost = 0;
    nodes.want(slots.clone(), A);
    nodes.until_served(A, &slots);
    let here = SlotLocation { slot: keys[0].1, owner: A, epoch: Epoch(3) };
    let answer = &nodes.told.answers[&write];
    assert_eq!(answer, &Answer::Elsewhere(Some(here)));
    nodes.check(A, &keys);
}

#[test]
fn who_waits_for_a_frozen_slot_of_a_replica_that_fails_is_told() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(1);
    nodes.want(slots_of(&keys), B);
    let leader = until_frozen(&mut nodes, keys[0].1);
    let read = nodes.send(A, leader, &["GET", &keys[0].0], None, Epoch(0));
    assert!(nodes.told.held.contains(&read));
    let unreadable = vec![bytes::Bytes::from_static(b"?")];
    nodes.engines[leader].replica_mut(A).unwrap().group_mut().propose(unreadable).unwrap();
    nodes.exchange();
    nodes.tick();
    assert!(nodes.replica(A, leader).failure().is_some());
    assert_eq!(nodes.told.answers.get(&read), Some(&Answer::Refused(RefusalReason::NotLeader)));
}

#[test]
fn an_old_answer_that_knows_nothing_of_it_does_not_end_a_frozen_move() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(10);
    let slots = slots_of(&keys);
    nodes.want(slots.clone(), B);
    let leader = until_frozen(&mut nodes, keys[0].1);
    let export = nodes.keyspace(A, leader).exports().next().unwrap();
    let target = nodes.leader(B).unwrap();
    let message = crate::protocol::internal::migration::MoveMessage {
        stamps: None,
        to: A,
        from: B,
        replica: nodes.replica(B, target).id(),
        id: export.id(A),
        body: crate::protocol::internal::migration::MoveBody::State {
            leads: true,
            state: crate::protocol::internal::migration::ImportState::Unknown,
        },
    };
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    nodes.lost = 0;
    for _ in 0..2 {
        let (now, wall) = nodes.now();
        nodes.engines[leader].peer_move(&bytes, now, wall, &mut nodes.told);
    }
    nodes.until_served(B, &slots);
    nodes.check(B, &keys);
    let epoch = nodes.keyspace(B, nodes.leader(B).unwrap()).owns(keys[0].1);
    assert_eq!(epoch, Some(Epoch(2)), "the first attempt is the one that succeeded");
}

#[test]
fn r1_what_was_refused_at_the_freeze_is_not_overtaken_when_the_slot_comes_back() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(4);
    let slots = slots_of(&keys);
    let key = keys[0].0.clone();
    nodes.want(slots.clone(), B);
    let leader = until_frozen(&mut nodes, keys[0].1);
    // Proposed before the freeze was seen and applied after it, as if the log had them in this order.
    let first = nodes.send(A, leader, &["APPEND", &key, "1"], Some(900), Epoch(0));
    let second = nodes.send(A, leader, &["APPEND", &key, "2"], Some(901), Epoch(0));
    nodes.lost = 0;
    nodes.ticks(40);
    let went = Answer::Elsewhere(Some(SlotLocation { slot: keys[0].1, owner: B, epoch: Epoch(2) }));
    assert_eq!((&nodes.told.answers[&first], &nodes.told.answers[&second]), (&went, &went), "in order");
}

#[test]
fn a_follower_that_is_behind_what_a_proxy_knows_does_not_answer() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(4);
    let slots = slots_of(&keys);
    nodes.want(slots.clone(), B);
    nodes.until_served(B, &slots);
    // Followers learn from a heartbeat that it is committed.
    nodes.ticks(4);
    nodes.isolate(2);
    nodes.want(slots.clone(), A);
    nodes.until_served(A, &slots);
    let epoch = nodes.keyspace(A, nodes.leader(A).unwrap()).owns(keys[0].1).unwrap();
    let ask = |nodes: &mut Nodes, node, epoch| {
        let id = nodes.send(A, node, &["GET", &keys[0].0], None, epoch);
        nodes.told.answers[&id].clone()
    };
    assert_eq!(ask(&mut nodes, 2, epoch), Answer::Refused(RefusalReason::Behind));
    let older = Epoch(epoch.0 - 1);
    assert!(matches!(ask(&mut nodes, 2, older), Answer::Elsewhere(Some(went)) if went.owner == B));
    nodes.cut.clear();
    nodes.ticks(80);
    assert!(matches!(ask(&mut nodes, 2, epoch), Answer::Reply(_)));
}

#[test]
fn writers_that_outrun_the_copy_wait_and_it_ends() {
    let mut nodes = Nodes::led();
    let value = "x".repeat(300_000);
    let slot = Slot::of_key(b"k0");
    assert!(slot.number() < 8192);
    for n in 0..4 {
        nodes.write(&["SET", &format!("{{k0}}{n}"), &value]);
    }
    nodes.want([slot], B);
    for turn in 0..4000_u64 {
        if nodes.serves(B, &[slot]) {
            return;
        }
        let Some(leader) = nodes.leader(A) else { continue };
        for n in 0..4 {
            nodes.send(A, leader, &["APPEND", &format!("{{k0}}{n}"), "y"], Some(10_000 + turn * 4 + n), Epoch(0));
        }
        nodes.now_ms += 5;
        nodes.round();
        if turn % 5 == 0 {
            nodes.run_timers();
        }
    }
    panic!("it never ends");
}

#[test]
fn a_slot_moves_though_a_long_reply_is_remembered_in_it() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(1);
    let (key, slots) = (format!("{{{}}}big", keys[0].0), slots_of(&keys));
    nodes.write(&["SET", &key, &"x".repeat(17 << 20)]);
    nodes.write(&["GETDEL", &key]);
    nodes.want(slots.clone(), B);
    nodes.until_served(B, &slots);
}

#[test]
fn leaders_that_are_to_leave_a_node_stay_where_their_shard_has_no_other() {
    let mut nodes = Nodes::led();
    let last = nodes.replica(A, 2).id();
    nodes.catalog.nodes.get_mut(&NodeName::new("n3")).unwrap().evicted = true;
    let record = nodes.catalog.shards.iter_mut().find(|shard| shard.id == A).unwrap();
    let (wanted, leaving) = record.replicas.drain(..).partition(|replica| replica.id == last);
    (record.replicas, record.leaving) = (wanted, leaving);
    nodes.spread();
    nodes.ticks(200);
    assert_eq!(nodes.leader(A), Some(2));
    assert_eq!(nodes.replica(A, 2).group().members().voters, [last]);
}

#[test]
fn r14_a_shard_that_is_closing_gives_all_away_and_may_retire_once_the_catalog_knows() {
    let mut nodes = Nodes::led();
    let keys = nodes.fill(5);
    nodes.catalog.shards.iter_mut().find(|shard| shard.id == A).unwrap().closing = true;
    nodes.want(Slot::all(), B);
    for _ in 0..4000 {
        let leader = nodes.leader(A).unwrap();
        if nodes.replica(A, leader).may_retire(&nodes.catalog) {
            assert!(nodes.keyspace(A, leader).is_closing() && nodes.keyspace(A, leader).owned().is_empty());
            assert_eq!(nodes.catalog.slot_count(B), 16384);
            return nodes.check(B, &keys);
        }
        nodes.tick();
    }
    panic!("it is never done");
}

#[test]
fn r14_nor_before_its_decisions_are_carried_out_and_its_verdicts_have_run() {
    (0..2).for_each(retires_after_both_are_forgotten);
}

/// `first` is 0 to forget the decision first, and 1 for the verdict.
fn retires_after_both_are_forgotten(first: usize) {
    use crate::protocol::internal::identity::Identity;
    use crate::protocol::internal::round::{Choice, Settled, StagedPart};
    use crate::protocol::internal::txn::{LockDecision, TxnStep};
    use crate::protocol::wire::Wire;
    use crate::topology::{SessionId, WriteId};

    let mut nodes = Nodes::led();
    let (slot, leader) = (nodes.fill(1)[0].1, nodes.leader(A).unwrap());
    let time = nodes.keyspace(A, leader).log_time();
    let apply = |nodes: &mut Nodes, step: TxnStep<'_>| {
        let mut entry = Vec::new();
        crate::keyspace::Entry::CrossShard { time, step: &step.encoded() }.encode(Level::FIRST, &mut entry);
        nodes.engines[leader].replica_mut(A).unwrap().log_mut().machine_mut().apply(&entry, &mut Vec::new()).unwrap();
    };
    let identity = Identity { id: WriteId { session: SessionId(99), sequence: 0 }, low: 0, born: time };
    let decisions = &LockDecision::There { shard: B, lock: 1, work: &[] }.encoded();
    apply(&mut nodes, TxnStep::Decide { attempt: 1, identity, slot, reply: b"+OK\r\n", decisions });
    let round = Identity { id: WriteId { sequence: 1, ..identity.id }, ..identity };
    let part = &StagedPart { identity: round, seed: 0, others: &B.encoded(), locks: &[], items: &[] }.encoded();
    apply(&mut nodes, TxnStep::Stage { lock: 1, settled: Settled { from: 0, until: 0 }, part });
    let verdict = &Choice { shard: B, lock: 1, chosen: &[1] }.encoded();
    apply(&mut nodes, TxnStep::Run { identity: round, counts: false, chosen: &[1], verdict });
    nodes.catalog.shards.iter_mut().find(|shard| shard.id == A).unwrap().closing = true;
    nodes.want(Slot::all(), B);
    let is_empty =
        |nodes: &Nodes| nodes.catalog.slot_count(A) == 0 && nodes.keyspace(A, leader).exports().next().is_none();
    assert!((0..4000).any(|_| {
        nodes.tick();
        is_empty(&nodes)
    }));
    nodes.ticks(20);
    let mut steps = [TxnStep::Forget { decisions }, TxnStep::ForgetVerdict { round: round.id }];
    steps.rotate_left(first);
    for step in steps {
        assert!(!nodes.replica(A, leader).may_retire(&nodes.catalog));
        apply(&mut nodes, step);
    }
    assert!(nodes.replica(A, leader).may_retire(&nodes.catalog));
}

#[test]
fn a_slot_whose_last_piece_is_sent_again_keeps_its_time_though_log_time_was_raised() {
    let mut nodes = Nodes::led();
    nodes.engines.iter_mut().for_each(|engine| engine.adopt_level(Level::NEWEST));
    nodes.ticks(40);
    let keys = nodes.fill(1);
    let (key, slots) = (keys[0].0.clone(), slots_of(&keys));
    nodes.write(&["SET", &key, "v", "PX", "300000"]);
    let set_ms = nodes.now_ms;
    nodes.want(slots, B);
    let leader = until_frozen(&mut nodes, keys[0].1);
    nodes.ticks(10);
    // Another slot comes, from a shard whose log time is an hour ahead.
    let time = nodes.keyspace(A, leader).log_time();
    let (id, log_time) = (MoveId { source: ShardId(9), number: 1 }, LogTime(time.0 + 3_600_000));
    let slots = vec![SlotEpoch { slot: Slot::new(16_000).unwrap(), epoch: Epoch(50) }];
    let seals = vec![SlotSeal { version: 0, last_removal_version: 0, digest: 0 }];
    for step in [
        Step::ImportStart { id, slots },
        Step::ImportFinish { id, sequence: 0, log_time, seals, body: vec![0; 8].into() },
    ] {
        let mut entry = Vec::new();
        Entry::Move { time, step }.encode(Level::NEWEST, &mut entry);
        nodes.engines[leader].replica_mut(A).unwrap().group_mut().propose(vec![entry.into()]).unwrap();
    }
    nodes.exchange();
    assert!(nodes.keyspace(A, leader).log_time() >= log_time);
    nodes.lost = 0;
    let target = nodes.leader(B).unwrap();
    for _ in 0..200 {
        if nodes.keyspace(B, target).owns(keys[0].1).is_some() {
            break;
        }
        nodes.tick();
    }
    let Answer::Reply(left) = nodes.read(B, target, &["PTTL", &key]) else { panic!("it does not come") };
    let left_ms: u64 = left.trim_matches([':', '\r', '\n']).parse().expect("it is there");
    let expected_ms = set_ms + 300_000 - nodes.now_ms;
    assert!(left_ms.abs_diff(expected_ms) < 1000, "{left_ms} ms are left, not {expected_ms}");
}
