//! A slow move changes no expiry.

use super::*;
use crate::protocol::internal::migration::MoveBody;
use crate::topology::ReplicaId;

const DATE: &str = "9000000";

fn upgraded() -> Nodes {
    let mut nodes = Nodes::led();
    nodes.engines.iter_mut().for_each(|engine| engine.adopt_level(Level::NEWEST));
    nodes.ticks(40);
    nodes
}

fn date_error_ms(nodes: &mut Nodes, key: &str) -> u64 {
    nodes.ticks(80);
    let leader = nodes.leader(B).unwrap();
    let Answer::Reply(date) = nodes.read(B, leader, &["PEXPIRETIME", key]) else { panic!("the slot is not served") };
    date[1..].trim().parse::<u64>().unwrap().abs_diff(DATE.parse().unwrap())
}

#[test]
fn a_last_piece_that_takes_two_seconds_changes_no_expiry() {
    let mut nodes = upgraded();
    let (key, slot) = nodes.fill(1).remove(0);
    nodes.write(&["SET", &key, "v", "PXAT", DATE]);
    nodes.held_finishes = Some(Vec::new());
    nodes.want([slot], B);
    for _ in 0..400 {
        if nodes.held_finishes.as_ref().is_some_and(Vec::is_empty) {
            nodes.tick();
        }
    }
    nodes.ticks(80);
    nodes.late = vec![nodes.held_finishes.take().unwrap().remove(0)];
    nodes.until_served(B, &[slot]);
    assert_eq!(date_error_ms(&mut nodes, &key), 0);
}

#[test]
fn an_import_behind_an_uncommitted_jump_of_log_time_changes_no_expiry() {
    let mut nodes = upgraded();
    let (key, slot) = nodes.fill(1).remove(0);
    nodes.want([slot], B);
    nodes.until_served(B, &[slot]);
    nodes.write(&["SET", &key, "v", "PXAT", DATE]);
    let leader = nodes.leader(B).unwrap();
    let receive = |nodes: &mut Nodes, number: u16, body: MoveBody<'_>| {
        let id = MoveId { source: ShardId(9), number: number.into() };
        nodes.late.push((leader, super::super::encoded(B, (id.source, ReplicaId(99)), id, body)));
        nodes.round();
        nodes.exchange();
    };
    let imported = [1, 2].map(|number| Slot::new(number).unwrap());
    for slot in imported {
        receive(&mut nodes, slot.number(), MoveBody::Start { slots: vec![SlotEpoch { slot, epoch: Epoch(50) }] });
    }
    nodes.isolate(leader);
    for slot in imported {
        let log_time = LogTime(nodes.now().1.0 + 3_600_000);
        let seals = vec![SlotSeal { version: 0, last_removal_version: 0, digest: 0 }];
        receive(&mut nodes, slot.number(), MoveBody::Finish { sequence: 0, log_time, seals, body: &[0; 8] });
        nodes.now_ms += 700;
    }
    nodes.cut.clear();
    nodes.ticks(10);
    assert!(imported.iter().all(|slot| nodes.keyspace(B, leader).past().any(|(known, _)| known == *slot)));
    // Log time is now an hour off the wall clock, and approaches it by 1%.
    assert!(date_error_ms(&mut nodes, &key) < 50);
}
