//! Snapshot transfers that outlive the term of their sender.

use super::*;

/// The first replica is sending a snapshot to the third. Returns that message.
fn transferring() -> (Trio, Message) {
    let mut trio = Trio::led();
    trio.snapshots = Some(Vec::new());
    trio.cut_off = Some(3);
    write(&mut trio, 1);
    (1..=2).for_each(|number| trio.of(number).compact(0));
    trio.cut_off = None;
    trio.tick(LEASE_TICKS);
    let [snapshot] = <[Message; 1]>::try_from(offers(&mut trio)).unwrap();
    let index = LogIndex(snapshot.get_snapshot().get_metadata().index);
    trio.of(3).begin_receiving(index);
    (trio, snapshot)
}

fn write(trio: &mut Trio, leader: u64) -> LogIndex {
    let (last, _) = trio.of(leader).propose([WRITE]).unwrap();
    trio.exchange();
    last
}

fn offers(trio: &mut Trio) -> Vec<Message> {
    std::mem::take(trio.snapshots.as_mut().unwrap())
}

fn deliver(trio: &mut Trio, snapshot: Message) {
    trio.of(3).stop_receiving();
    trio.of(3).step(snapshot);
    trio.tick(LEASE_TICKS);
}

#[test]
fn a_new_leader_waits_for_the_transfer_that_its_predecessor_began() {
    let (mut trio, snapshot) = transferring();
    hand_to(&mut trio, 1, 2);
    let last = write(&mut trio, 2);
    trio.tick(ELECTION);
    assert!(offers(&mut trio).is_empty());

    deliver(&mut trio, snapshot);
    assert!(offers(&mut trio).is_empty());
    assert_eq!(trio.of(3).applied().index, last);
}

#[test]
fn a_late_acknowledgment_from_before_a_snapshot_causes_no_second_one() {
    let (mut trio, snapshot) = transferring();
    // A slow disk has held back the acknowledgment of the follower's last entry.
    let index = trio.of(3).last_index().0;
    trio.of(1).raw.raft.mut_prs().get_mut(3).unwrap().matched = index - 1;
    let mut late = Message { from: 3, to: 1, term: snapshot.term, index, ..Message::default() };
    late.set_msg_type(MessageType::MsgAppendResponse);
    trio.of(1).raw.report_snapshot(3, raft::SnapshotStatus::Finish);
    trio.of(1).step(late);
    deliver(&mut trio, snapshot);
    assert!(offers(&mut trio).is_empty());
    let last = write(&mut trio, 1);
    assert_eq!(trio.of(3).last_index(), last);
}

#[test]
fn a_request_that_crosses_a_snapshot_causes_no_second_one() {
    let (mut trio, snapshot) = transferring();
    trio.of(3).stop_receiving();
    trio.of(3).request_snapshot();
    trio.exchange();
    deliver(&mut trio, snapshot);
    assert!(offers(&mut trio).is_empty());
    let last = write(&mut trio, 1);
    assert_eq!(trio.of(3).last_index(), last);
}

#[test]
fn a_late_acknowledgment_that_ends_an_inherited_transfer_causes_no_second_snapshot() {
    let (mut trio, _) = transferring();
    let index = trio.of(3).last_index().0;
    hand_to(&mut trio, 1, 2);
    trio.tick(LEASE_TICKS);
    assert!(trio.of(2).transfers.is_inherited(id(3)));

    let term = trio.of(2).raw.raft.term;
    let mut late = Message { from: 3, to: 2, term, index, ..Message::default() };
    late.set_msg_type(MessageType::MsgAppendResponse);
    trio.of(2).step(late);
    assert!(!trio.of(2).transfers.is_inherited(id(3)));
    assert!(trio.of(2).raw.raft.msgs.iter().all(|queued| queued.get_msg_type() != MessageType::MsgSnapshot));
}

#[test]
fn a_snapshot_is_installed_while_no_leader_is_known() {
    let (mut trio, snapshot) = transferring();
    let index = LogIndex(snapshot.get_snapshot().get_metadata().index);
    trio.of(3).raw.raft.become_follower(snapshot.term + 1, raft::INVALID_ID);
    trio.of(3).stop_receiving();
    trio.of(3).step(snapshot);
    trio.exchange();
    assert_eq!(trio.of(3).last_index(), index);
}

#[test]
fn an_inherited_transfer_counts_for_nothing_and_is_replaced_if_it_breaks() {
    let (mut trio, _) = transferring();
    let held = trio.of(3).last_index();
    hand_to(&mut trio, 1, 2);
    trio.tick(LEASE_TICKS);
    assert!(trio.of(2).transfers.is_inherited(id(3)));
    assert!(trio.of(2).raw.raft.prs().get(3).unwrap().matched <= held.0);

    trio.of(3).stop_receiving();
    let last = write(&mut trio, 2);
    trio.tick(LEASE_TICKS);
    let [second] = <[Message; 1]>::try_from(offers(&mut trio)).unwrap();
    assert_eq!(second.from, 2);
    deliver(&mut trio, second);
    assert_eq!(trio.of(3).applied().index, last);
}

#[test]
fn a_leader_that_lacks_the_entries_after_the_snapshot_sends_its_own() {
    let (mut trio, _) = transferring();
    write(&mut trio, 1);
    trio.tick(2);
    trio.of(2).compact(0);
    hand_to(&mut trio, 1, 2);
    trio.tick(LEASE_TICKS);
    assert!(offers(&mut trio).iter().any(|offer| offer.from == 2));
}

#[test]
fn an_inherited_transfer_ends_when_its_receiver_is_gone_and_resumes_if_it_is_not() {
    let (mut trio, _) = transferring();
    hand_to(&mut trio, 1, 2);
    trio.tick(LEASE_TICKS);
    trio.of(2).report_unreachable(id(3));
    assert!(trio.of(2).lags().all(|lag| lag.stage != crate::consensus::LagStage::Snapshot));
    trio.tick(LEASE_TICKS);
    assert!(trio.of(2).transfers.is_inherited(id(3)) && offers(&mut trio).is_empty());
}

#[test]
fn a_request_for_a_snapshot_from_a_silent_sender_does_not_stop_the_next_leader() {
    let mut trio = Trio::led();
    trio.snapshots = Some(Vec::new());
    trio.of(3).request_snapshot();
    trio.tick(2);
    let index = LogIndex(offers(&mut trio)[0].get_snapshot().get_metadata().index);
    trio.of(3).begin_receiving(index);
    trio.cut_off = Some(1);
    trio.of(3).set_sender_idle(true);
    for _ in 0..2 * ELECTION {
        if trio.of(2).committed() == index {
            trio.of(3).request_snapshot();
        }
        trio.tick(1);
        // A replica declines a second snapshot while the first is open.
        for offer in offers(&mut trio) {
            trio.of(offer.from).report_snapshot(id(3), false);
        }
    }
    assert!(trio.of(2).committed() > index);
}

#[test]
fn a_leader_waits_for_an_inherited_transfer_only_while_its_sender_is_active() {
    let (mut trio, _) = transferring();
    hand_to(&mut trio, 1, 2);
    trio.tick(LEASE_TICKS);
    trio.of(3).set_sender_idle(true);
    trio.tick(LEASE_TICKS);
    assert!(!trio.of(2).transfers.is_inherited(id(3)));
    assert_eq!(offers(&mut trio).len(), 1);

    trio.of(3).set_sender_idle(false);
    trio.of(2).report_snapshot(id(3), false);
    trio.tick(LEASE_TICKS);
    assert!(trio.of(2).transfers.is_inherited(id(3)));
}

/// The second replica is gone. The third has requested a snapshot up to an entry whose acknowledgment was lost.
fn requesting_uncommitted() -> (Trio, LogIndex) {
    let mut trio = Trio::led();
    trio.snapshots = Some(Vec::new());
    trio.cut_off = Some(2);
    trio.slow_disk = Some(3);
    let index = write(&mut trio, 1);
    trio.of(3).request_snapshot();
    trio.sync();
    trio.slow_disk = None;
    trio.tick(4);
    assert!(trio.of(1).committed() < index && offers(&mut trio).is_empty());
    (trio, index)
}

#[test]
fn a_follower_that_requests_a_snapshot_repeats_its_lost_acknowledgment() {
    let (mut trio, index) = requesting_uncommitted();
    // The first duplicate of an acknowledgment is never sent.
    for _ in 0..2 {
        trio.of(3).request_snapshot();
        trio.tick(4);
    }
    assert_eq!(trio.of(1).committed(), index);
    assert_eq!(offers(&mut trio).len(), 1);
}

#[test]
fn a_leader_sends_entries_again_when_a_request_for_a_snapshot_is_withdrawn() {
    let (mut trio, index) = requesting_uncommitted();
    // The leader steps down, and is elected again.
    let term = trio.of(3).term();
    for number in [1, 3] {
        trio.of(number).raw.raft.become_follower(term.0, raft::INVALID_ID);
    }
    trio.of(1).raw.campaign().unwrap();
    trio.tick(4);
    assert!(trio.of(1).leads() && trio.of(3).term() > term);
    assert!(trio.of(1).committed() < index);
    trio.of(3).request_snapshot();
    trio.tick(4);
    assert!(trio.of(1).committed() > index);
}

#[test]
fn no_log_is_kept_for_a_follower_that_dies_during_its_first_snapshot() {
    let (mut trio, _) = transferring();
    trio.of(3).stop_receiving();
    // A new leader knows no match index of the third replica, as with a new learner.
    hand_to(&mut trio, 1, 2);
    trio.tick(LEASE_TICKS);
    assert_eq!(offers(&mut trio).len(), 1);
    trio.cut_off = Some(3);
    trio.of(2).report_snapshot(id(3), false);
    let last = write(&mut trio, 2);
    assert_eq!(trio.of(2).unneeded_by_members(), Some(last));

    trio.cut_off = None;
    trio.tick(LEASE_TICKS);
    let snapshot = offers(&mut trio).pop().unwrap();
    trio.of(2).report_snapshot(id(3), true);
    trio.cut_off = Some(3);
    write(&mut trio, 2);
    assert!(trio.of(2).unneeded_by_members() <= Some(last), "it keeps what follows a snapshot that has arrived");
    trio.cut_off = None;
    deliver(&mut trio, snapshot);
    assert_eq!(trio.of(3).last_index(), trio.of(2).last_index());
}
