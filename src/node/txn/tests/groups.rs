//! Group commit and overload: who shares a group, what a group's failure costs the others, and who is refused early.

use super::*;
use crate::keyspace::WaiterLink;
use crate::node::txn::queue::MEMBERS_MAX;
use crate::protocol::internal::txn::{LockName, SlotList};
use crate::protocol::script::{CallHead, Sha};

/// A coordinator and a participant, with some keys of each.
pub(super) struct Pair {
    pub(super) a: Leader,
    pub(super) b: Leader,
    pub(super) of_a: Vec<String>,
    pub(super) of_b: Vec<String>,
}

impl Pair {
    pub(super) fn new() -> Self {
        let (a, b) = (Leader::new(A, 2), Leader::new(B, 2));
        let [of_a, of_b] = [A, B].map(|shard| a.keys_of(shard).take(40).collect());
        Self { a, b, of_a, of_b }
    }

    /// A transaction that increments one key of each shard.
    fn increment(&self, id: u64, (in_a, in_b): (usize, usize)) -> TxnRequest {
        self.a.transaction(id, &[format!("INCR {}", self.of_a[in_a]), format!("INCR {}", self.of_b[in_b])])
    }

    pub(super) fn send(&mut self, id: u64, keys: (usize, usize)) {
        let request = self.increment(id, keys);
        self.a.txn.coordinate(request);
    }

    /// One commit on each shard, and one exchange of messages.
    fn step(&mut self, time: Duration) {
        self.a.commit();
        self.a.tell(&mut self.b);
        self.b.commit();
        self.b.tell(&mut self.a);
        self.a.tick(time);
        self.b.tick(time);
    }

    pub(super) fn run(&mut self, steps: usize) {
        (0..steps).for_each(|_| self.step(Duration::from_millis(10)));
    }

    fn run_until_a_group_is_deciding(&mut self) {
        let is_group = |step: &Vec<u8>| matches!(TxnStep::decoded(step), Some(TxnStep::DecideGroup { .. }));
        for _ in 0..20 {
            if self.a.log.iter().any(is_group) {
                return;
            }
            self.step(Duration::ZERO);
        }
        panic!("no group is formed");
    }

    /// Locks a key of the participant for a coordinator that never answers.
    pub(super) fn jam(&mut self, in_b: usize) -> LockName {
        // All messages go to the other leader here, which is silent about later terms.
        let name = LockName { coordinator: ShardId(9), term: Term(9), attempt: 1, part: 0 };
        let mut room = Vec::new();
        let slots = SlotList::new(&[Slot::of_key(self.of_b[in_b].as_bytes())], &mut room);
        self.b.hear(name.coordinator, &[TxnBody::Lock { name, slots, patience_ms: 0, operations: &[] }.encoded()]);
        self.b.commit();
        self.b.sent.clear();
        name
    }

    /// Blocks a client on a list of the participant.
    pub(super) fn block_on(&mut self, list: &str) {
        let identity = Identity { id: WriteId { session: SessionId(2), sequence: 1 }, low: 0, born: TIME };
        let (link, selection, request) = (WaiterLink(1), Selection::DEFAULT, &request(&["BLPOP", list, "0"]));
        let block = Entry::Block { time: TIME, seed: 0, resp3: false, identity, link, seen: 0, selection, request };
        self.b.keyspace.apply(&block, &mut Vec::new()).unwrap();
    }

    fn answered(&self) -> Vec<u64> {
        self.a.replies.keys().copied().collect()
    }

    #[track_caller]
    pub(super) fn assert_idle(&mut self) {
        self.run(20);
        assert!(!self.a.txn.is_busy() && !self.b.txn.is_busy() && self.a.keyspace.ledger().decisions().is_empty());
    }
}

#[test]
fn transactions_on_a_hot_key_commit_in_groups_and_in_order_wherever_the_key_is() {
    for is_first in [true, false] {
        let mut pair = Pair::new();
        let own = |id: u64| 1 + id as usize % 39;
        (1..=600).for_each(|id| pair.send(id, if is_first { (0, own(id)) } else { (own(id), 0) }));
        pair.run(12);
        assert_eq!(pair.a.replies.len(), 600);
        for (id, reply) in &pair.a.replies {
            assert_eq!(reply.split(' ').nth(if is_first { 1 } else { 2 }), Some(&*format!(":{id}")));
        }
        let counts = pair.a.txn.counts();
        assert_eq!((counts.decided, counts.grouped, counts.restarts), (600, 599, 0));
        assert_eq!(pair.b.keyspace.ledger().last_lock(), 4, "the first alone, then three groups");
        pair.assert_idle();
    }
}

#[test]
fn without_a_conflict_only_light_requests_share_a_group() {
    let mut pair = Pair::new();
    for id in 1..=10 {
        let request = TxnRequest { is_light: id <= 8, ..pair.increment(id, (id as usize, id as usize)) };
        pair.a.txn.coordinate(request);
    }
    pair.run(3);
    assert_eq!((pair.a.replies.len(), pair.a.txn.counts().grouped, pair.b.keyspace.ledger().last_lock()), (10, 8, 3));
}

#[test]
fn two_copies_of_a_request_take_effect_once_and_get_the_same_reply() {
    let mut pair = Pair::new();
    (1..=3).for_each(|id| pair.send(id, (0, 0)));
    // One copy of a decided request, and one of a request in the same group.
    for (id, sequence) in [(11, 1), (12, 2)] {
        let copy = TxnRequest { ticket: ticket(1, id), ..pair.increment(sequence, (0, 0)) };
        pair.a.txn.coordinate(copy);
    }
    pair.assert_idle();
    assert_eq!([pair.a.count(), pair.b.count()], ["3"; 2]);
    assert_eq!([&pair.a.replies[&11], &pair.a.replies[&12]], [&pair.a.replies[&1], &pair.a.replies[&2]]);
}

#[test]
fn a_group_with_a_member_that_is_no_longer_new_commits_nothing_and_the_others_are_retried() {
    let mut pair = Pair::new();
    (1..=4).for_each(|id| pair.send(id, (0, 0)));
    pair.run_until_a_group_is_deciding();
    // An earlier entry stores another reply for the third.
    let identity = pair.increment(3, (0, 0)).identity;
    let slot = Slot::of_key(pair.of_a[1].as_bytes());
    pair.a.log.insert(0, TxnStep::Decide { attempt: 0, identity, slot, reply: b"+other", decisions: &[] }.encoded());
    pair.assert_idle();
    assert_eq!([pair.a.count(), pair.b.count()], ["3"; 2]);
    assert_eq!(Vec::from_iter(pair.a.replies.values()), ["*2 :1 :1", "*2 :2 :2", "+other", "*2 :3 :3"]);
}

#[test]
fn a_member_that_its_sender_has_given_up_is_not_executed() {
    let mut pair = Pair::new();
    (1..=2).for_each(|id| pair.send(id, (0, 0)));
    let mut last = pair.increment(3, (0, 0));
    last.identity.low = 3;
    pair.a.txn.coordinate(last);
    pair.assert_idle();
    assert_eq!((pair.answered(), &pair.a.refused[..]), (vec![1, 3], &[RefusalReason::Forgotten][..]));
    assert_eq!(pair.b.count(), "2");
}

#[test]
fn a_deposed_leader_does_not_know_what_becomes_of_a_group_in_its_log() {
    let mut pair = Pair::new();
    (1..=3).for_each(|id| pair.send(id, (0, 0)));
    pair.run_until_a_group_is_deciding();
    pair.send(4, (0, 0));
    pair.a.txn.reset(None, false);
    pair.a.commit();
    assert_eq!(pair.a.refused, [RefusalReason::Unknown, RefusalReason::Unknown, RefusalReason::NotLeader]);

    pair.a = Leader { keyspace: pair.a.keyspace, ..Leader::new(A, 3) };
    pair.a.txn.reset(Some(LogIndex(0)), true);
    (2..=4).for_each(|id| pair.send(id, (0, 0)));
    pair.assert_idle();
    assert_eq!(Vec::from_iter(pair.a.replies.values()), ["*2 :2 :2", "*2 :3 :3", "*2 :4 :4"]);
}

#[test]
fn a_stuck_lock_delays_only_the_members_that_need_it() {
    let mut pair = Pair::new();
    let name = pair.jam(7);
    // All share the coordinator's key, and every tenth needs the jammed one.
    (1..=30).for_each(|id| pair.send(id, (0, id as usize % 10)));
    pair.run(20);
    (31..=40).for_each(|id| pair.send(id, (0, id as usize % 10)));
    pair.run(10);
    assert_eq!(pair.answered(), Vec::from_iter((1..=40).filter(|id| id % 10 != 7)));

    pair.b.hear(name.coordinator, &[TxnBody::Withdraw { name }.encoded()]);
    pair.assert_idle();
    assert_eq!((pair.a.replies.len(), pair.a.count()), (40, "40".to_owned()));
}

#[test]
fn thousands_wait_for_a_silent_shard_without_messages_of_their_own_and_are_refused_at_their_deadline() {
    let mut pair = Pair::new();
    for id in 1..=2000 {
        let request = TxnRequest { deadline: pair.a.now + Duration::from_secs(1), ..pair.increment(id, (0, 0)) };
        pair.a.txn.coordinate(request);
    }
    for _ in 0..39 {
        pair.a.commit();
        pair.a.tick(TICK);
    }
    assert!(pair.a.refused.is_empty() && pair.a.sent.len() < 40, "{} messages", pair.a.sent.len());
    assert!(pair.a.keyspace.ledger().locks().is_empty());
    pair.a.tick(TICK);
    assert_eq!(pair.a.refused, [RefusalReason::ShardSilent; 2000]);
}

#[test]
fn a_member_that_runs_out_of_time_does_not_take_its_group_along() {
    let mut pair = Pair::new();
    pair.send(1, (0, 0));
    let hurried = TxnRequest { deadline: pair.a.now + TICK, ..pair.increment(2, (0, 0)) };
    pair.a.txn.coordinate(hurried);
    pair.send(3, (0, 0));
    while pair.a.replies.is_empty() {
        pair.step(Duration::ZERO);
    }
    pair.a.tick(TICK);
    pair.assert_idle();
    assert_eq!((pair.answered(), pair.a.refused.len(), pair.b.count()), (vec![1, 3], 1, "2".to_owned()));
}

#[test]
fn what_cannot_meet_its_deadline_is_refused_on_arrival_and_the_rest_is_answered() {
    let mut pair = Pair::new();
    let backlog = MEMBERS_MAX as u64 * 12;
    (1..=backlog).for_each(|id| pair.send(id, (0, 0)));
    while (pair.a.replies.len() as u64) < backlog * 2 / 3 {
        pair.run(1);
    }
    // Three groups of 20 ms are ahead.
    for (id, ms, is_retry) in [(10_001, 50, false), (10_002, 500, false), (10_003, 50, true)] {
        let deadline = pair.a.now + Duration::from_millis(ms);
        let request = TxnRequest { deadline, is_retry, ..pair.increment(id, (0, 0)) };
        pair.a.txn.coordinate(request);
    }
    pair.a.with(|txn, context| txn.work(LogIndex(0), context));
    assert_eq!((&pair.a.refused[..], pair.a.txn.counts().shed), (&[RefusalReason::Shed][..], 1));
    pair.assert_idle();
    assert_eq!((pair.a.replies.len() as u64, pair.a.refused.len()), (backlog + 1, 2));
    assert!(pair.a.replies.contains_key(&10_002));
}

#[test]
fn a_lane_whose_head_is_always_about_to_expire_sheds_it_and_commits_the_rest() {
    for is_retry in [false, true] {
        let mut pair = Pair::new();
        pair.send(1, (0, 0));
        // A group takes longer than the interval between these deadlines.
        for id in 2..=200 {
            let deadline = pair.a.now + Duration::from_millis(5 * id);
            let request = TxnRequest { deadline, is_retry, ..pair.increment(id, (0, 0)) };
            pair.a.txn.coordinate(request);
        }
        pair.run(110);
        pair.assert_idle();
        assert!(pair.a.replies.len() > 100, "{} replies", pair.a.replies.len());
        assert_eq!(pair.a.replies.len() + pair.a.refused.len(), 200);
        assert_eq!(pair.a.refused.contains(&RefusalReason::Shed), !is_retry, "a retry is never refused for good");
        assert_eq!(pair.b.count(), pair.a.replies.len().to_string());
    }
}

/// Sends three light requests that declare only a key of the coordinator. The script in the middle also uses a key of the participant.
fn send_group_with_straying_script(pair: &mut Pair) {
    let (key, source) = (&pair.of_a[0], format!("return redis.call('INCR', '{}')", pair.of_b[0]));
    let (eval, mut spans, mut call) = (request(&["EVAL", "", "1", key]), Vec::new(), Vec::new());
    parse_array(&eval, &mut spans).unwrap();
    let head = CallHead { sha: Sha::of(source.as_bytes()), source: Some(source.as_bytes()), ..CallHead::default() };
    head.write(Args::new(&eval, &spans), &mut call);
    for id in 1..=3 {
        let mut request = TxnRequest { is_light: true, ..pair.a.transaction(id, &[format!("INCR {key}")]) };
        if id == 2 {
            (request.start.body, request.start.is_transaction) = (call[..].into(), false);
        }
        pair.a.txn.coordinate(request);
    }
}

#[test]
fn a_full_disk_fails_only_the_member_that_needs_its_shard() {
    let mut pair = Pair::new();
    pair.b.is_disk_full = true;
    send_group_with_straying_script(&mut pair);
    pair.assert_idle();
    assert_eq!((pair.answered(), &pair.a.refused[..]), (vec![1, 3], &[RefusalReason::DiskFull][..]));
}

#[test]
fn a_shard_that_refuses_a_discovered_key_and_dies_delays_only_the_member_that_needs_it() {
    let mut pair = Pair::new();
    pair.jam(0);
    send_group_with_straying_script(&mut pair);
    for _ in 0..10 {
        if pair.a.txn.counts().restarts == 0 {
            pair.step(Duration::ZERO);
        }
    }
    assert_eq!((pair.a.txn.counts().restarts, pair.a.replies.len()), (1, 0));
    for _ in 0..60 {
        pair.a.commit();
        pair.a.tick(TICK);
    }
    assert_eq!(pair.answered(), [1, 3]);
}

#[test]
fn members_with_large_replies_are_spread_over_several_groups_in_order() {
    let mut pair = Pair::new();
    let (hot, large) = (pair.of_a[0].clone(), pair.of_b[1].clone());
    for id in 1..=8 {
        let second = if id == 1 { format!("SETRANGE {large} 2000000 x") } else { format!("GET {large}") };
        let request = pair.a.transaction(id, &[format!("INCR {hot}"), second]);
        pair.a.txn.coordinate(request);
    }
    pair.run(30);
    pair.assert_idle();
    assert_eq!(pair.answered(), Vec::from_iter(1..=8));
    assert!(pair.a.replies.iter().all(|(id, reply)| reply.starts_with(&format!("*2 :{id} "))));
    assert!(pair.b.keyspace.ledger().last_lock() > 3 && pair.a.txn.counts().restarts == 0);
}

#[test]
fn a_blocked_client_is_served_before_a_later_member_can_take_its_element() {
    for (second, reply, grouped) in [("LPOP", "*2 :3 $-1", 0), ("TYPE", "*2 :3 +list", 2)] {
        let mut pair = Pair::new();
        let (hot, list) = (pair.of_a[0].clone(), pair.of_b[1].clone());
        pair.block_on(&list);
        pair.send(1, (0, 0));
        for (id, line) in [(2, format!("RPUSH {list} job")), (3, format!("{second} {list}"))] {
            let request = pair.a.transaction(id, &[format!("INCR {hot}"), line]);
            pair.a.txn.coordinate(request);
        }
        pair.assert_idle();
        assert_eq!((&*pair.a.replies[&3], pair.a.txn.counts().grouped), (reply, grouped));
        assert_eq!(pair.b.keyspace.waiter_count(), 0);
    }
}

#[test]
fn a_held_request_keeps_its_other_slots_from_new_locks_until_its_lock_is_stuck() {
    let mut pair = Pair::new();
    pair.jam(7);
    let slots = Vec::from([0, 7].map(|at| Slot::of_key(pair.of_b[at].as_bytes())));
    let (head, ticket) = (RequestHead::decode(&[0; REQUEST_HEAD_BYTES]).unwrap().0, ticket(1, 99));
    let deadline = pair.b.now + Duration::from_millis(500);
    let held = || ParkedRequest { head, body: Vec::new(), ticket, deadline, seed: 0, permit: Default::default() };
    assert_eq!(
        pair.b.txn.admit(
            &pair.b.keyspace,
            (ticket, false),
            slots.iter().map(|slot| KeyLock::of_slot(*slot, true)).collect(),
            held
        ),
        Ok(false)
    );
    pair.b.commit();
    pair.send(1, (0, 0));
    pair.run(9);
    assert!(pair.a.replies.is_empty());
    pair.run(11);
    assert_eq!((pair.answered(), pair.b.resumed.len()), (vec![1], 0));
    pair.run(30);
    assert_eq!(pair.b.resumed, [99], "to be refused at its deadline");
}
