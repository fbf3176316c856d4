//! Rounds at their leaders: what a stage takes, who waits for its keys, and how a round ends without its proxy.

use super::*;
use crate::protocol::internal::round::{Choice, FENCED, Item, Receipt, RoundRequest, Settled, Stage, Staged};
use crate::protocol::internal::txn::{LockName, SlotList};
use crate::topology::Database;

const SECOND: Duration = Duration::from_secs(1);

const fn round(worker: u128) -> Identity {
    Identity { id: WriteId { session: SessionId(100 + worker), sequence: 1 }, low: 0, born: TIME }
}

/// A verdict that chooses the first item of the first part of both shards.
fn verdict() -> Vec<u8> {
    [A, B].map(|shard| Choice { shard, lock: 1, chosen: &[1] }.encoded()).concat()
}

impl Leader {
    /// Passes on a worker's request, and returns its ID.
    fn ask(&mut self, worker: u128, body: Vec<u8>, stage: Option<StageArrival>) -> u64 {
        self.requests += 1;
        let (ticket, deadline) = (ticket(worker as u64, self.requests), self.now + SECOND);
        self.txn.take_round_request(RoundArrival { ticket, deadline, body, stage });
        self.with(|txn, context| txn.work(LogIndex(0), context));
        ticket.id
    }

    /// Sends a stage whose items belong to different clients.
    fn send_stage(&mut self, worker: u128, lines: &[String]) -> u64 {
        let mut items = Vec::new();
        for (number, line) in (0..).zip(lines) {
            let words = Vec::from_iter(line.split(' '));
            let (slot, selection) = (Slot::of_key(words[1].as_bytes()), Selection::DEFAULT);
            Item { number, flags: 0, slot, selection, request: &request(&words) }.put(&mut items);
        }
        let (shards, settled) =
            (&[A, B, C].map(|shard| shard.encoded())[..self.shards].concat(), Settled { from: 0, until: 0 });
        let stage = Stage { identity: round(worker), shards, settled, reply_bytes_max: 1 << 20, items: &items };
        self.ask(
            worker,
            stage.encoded(),
            Some(StageArrival { openness: Openness::All, seed: 0, permit: Default::default() }),
        )
    }

    fn stage(&mut self, worker: u128, lines: &[String]) -> Vec<Receipt> {
        let id = self.send_stage(worker, lines);
        self.commit();
        Staged::decoded(self.replies[&id].as_bytes()).unwrap().receipts
    }

    /// Stages an increment of its own key.
    fn stage_increment(&mut self, worker: u128) -> Receipt {
        self.stage(worker, &[format!("INCR {}", self.key_of(self.shard))])[0]
    }

    fn send_verdict(&mut self, worker: u128) -> u64 {
        self.ask(
            worker,
            RoundRequest::Verdict { identity: round(worker), counts: false, verdict: &verdict() }.encoded(),
            None,
        )
    }

    /// Whether the verdict has run.
    fn decide(&mut self, worker: u128) -> bool {
        let id = self.send_verdict(worker);
        self.commit();
        self.replies[&id].as_bytes() != FENCED
    }

    /// Another leader takes over, with the applied state.
    fn replace(&mut self) {
        self.log.clear();
        self.txn.reset(Some(LogIndex(0)), true);
        self.commit();
    }

    fn has_part(&self) -> bool {
        self.keyspace.ledger().rounds().has_parts()
    }
}

const C: ShardId = ShardId(3);

fn staged_pair() -> (Leader, Leader) {
    let (mut a, mut b) = (Leader::new(A, 2), Leader::new(B, 2));
    assert_eq!([a.stage_increment(1), b.stage_increment(1)], [Receipt::Staged; 2]);
    (a, b)
}

#[test]
fn a_stage_leaves_out_what_it_cannot_lock_or_run() {
    use Receipt::{Conflict, Staged, Unfit};
    let mut a = Leader::new(A, 2);
    let ([written, read], foreign) = (std::array::from_fn(|at| a.keys_of(A).nth(at).unwrap()), a.key_of(B));
    assert_eq!(a.stage(1, &[format!("SET {written} 1"), format!("GET {read}")]), [Staged; 2]);
    let long = format!("{{{read}}}{}", "x".repeat(1 << 20));
    let lines = [
        format!("GET {written}"),
        format!("GET {read}"),
        format!("DEL {read}"),
        format!("DEL {{{written}}}other"),
        format!("DEL {foreign}"),
        format!("DEL {long}"),
        format!("SORT {read}"),
    ];
    assert_eq!(a.stage(2, &lines), [Conflict, Staged, Conflict, Staged, Unfit, Unfit, Unfit]);
    a.full_databases = a.full_databases.with(0);
    assert_eq!(a.stage(4, &[format!("DEL {{{read}}}a"), format!("SET {{{read}}}b 1")]), [Staged, Unfit]);
    a.shortage = Some(Shortage::Memory);
    assert_eq!(a.stage(3, &[format!("GET {read}")]), [Unfit]);
}

#[test]
fn the_next_stage_can_follow_a_verdict_in_the_same_commit_even_on_a_full_disk() {
    let (mut a, _) = staged_pair();
    a.send_verdict(1);
    assert_eq!(a.stage_increment(2), Receipt::Staged);
    a.is_disk_full = true;
    assert!(a.decide(2));
    assert_eq!(a.count(), "2");
}

#[test]
fn a_request_waits_for_a_locked_key_and_goes_before_the_next_stage() {
    let (mut a, _) = staged_pair();
    let (head, deadline) = (RequestHead::decode(&[0; REQUEST_HEAD_BYTES]).unwrap().0, a.now + SECOND);
    let key = a.key_of(A);
    let admitted = [(1, key.clone()), (2, format!("{{{key}}}other"))].map(|(client, key)| {
        let (ticket, access) = (ticket(client, client), KeyLock::of_key(Database::FIRST, key.as_bytes(), false));
        let held = || ParkedRequest { head, body: Vec::new(), ticket, deadline, seed: 0, permit: Default::default() };
        a.txn.admit(&a.keyspace, (ticket, true), vec![access], held).unwrap()
    });
    assert_eq!(admitted, [false, true]);
    a.send_verdict(1);
    assert_eq!(a.resumed, [1]);
}

#[test]
fn a_slot_lock_without_patience_waits_for_a_round_and_keeps_the_next_ones_out() {
    let (_, mut b) = staged_pair();
    let (key, mut room) = (b.key_of(B), Vec::new());
    let name = LockName { coordinator: A, term: Term(2), attempt: 1, part: 0 };
    let slots = SlotList::new(&[Slot::of_key(key.as_bytes())], &mut room);
    b.hear(A, &[TxnBody::Lock { name, slots, patience_ms: 0, operations: &[] }.encoded()]);
    assert_eq!(b.stage(2, &[format!("DEL {{{key}}}other")]), [Receipt::Later]);
    assert!(b.keyspace.ledger().locks().is_empty() && b.sent.is_empty());
    assert!(b.decide(1));
    assert_eq!(b.keyspace.ledger().locks().len(), 1);
}

#[test]
fn a_pause_stages_nothing_and_waits_for_the_parts_that_there_are() {
    let ((mut a, _), pause) = (staged_pair(), (MarkId(1), &[][..]));
    assert_eq!(a.txn.begin_pause(pause, &a.keyspace, a.now, Duration::ZERO), Some(false));
    assert_eq!(a.stage(2, &[format!("DEL {}", a.keys_of(A).nth(1).unwrap())]), [Receipt::Later]);
    assert!(a.decide(1));
    assert_eq!(a.txn.begin_pause(pause, &a.keyspace, a.now, Duration::ZERO), Some(true));
}

#[test]
fn a_round_ends_alike_on_both_shards_whenever_its_proxy_dies_and_leaders_change() {
    for (verdicts, count) in [(0, "$-1"), (1, "1"), (2, "1")] {
        for change_at in 0..80 {
            let (mut a, mut b) = staged_pair();
            [&mut a, &mut b].into_iter().take(verdicts).for_each(|leader| assert!(leader.decide(1)));
            for step in 0..80 {
                for leader in [&mut a, &mut b] {
                    if step == change_at {
                        leader.replace()
                    } else {
                        leader.commit()
                    }
                    leader.tick(TICK);
                }
                let of_b = std::mem::take(&mut b.sent);
                a.tell(&mut b);
                a.hear(B, &of_b);
            }
            settle(&mut a, &mut b, count);
        }
    }
}

#[test]
fn a_verdict_behind_a_fence_runs_only_if_another_shard_has_committed_it() {
    for (is_elsewhere, count) in [(false, "$-1"), (true, "1")] {
        let (mut a, mut b) = staged_pair();
        a.tick(SECOND);
        assert!(!a.decide(1) && a.has_part());
        assert!(!is_elsewhere || b.decide(1));
        settle(&mut a, &mut b, count);
        assert_eq!([a.decide(1), b.decide(1)], [is_elsewhere; 2]);
    }
}

#[test]
fn a_stage_that_arrives_after_its_round_was_dropped_elsewhere_is_left_out() {
    let (mut a, mut b) = (Leader::new(A, 2), Leader::new(B, 2));
    a.stage_increment(1);
    settle(&mut a, &mut b, "$-1");
    assert_eq!(b.stage_increment(1), Receipt::Later);
    assert!(!b.has_part() && !b.txn.is_busy());
}

#[test]
fn a_part_waits_for_every_other_shard_until_an_operator_releases_it() {
    let (mut a, mut b) = (Leader::new(A, 2), Leader::new(B, 2));
    a.shards = 3;
    a.stage_increment(1);
    for _ in 0..5 {
        a.tick(SECOND);
        a.commit();
        a.tell(&mut b);
        b.commit();
        b.tell(&mut a);
    }
    let (reports, slots) = (a.txn.lock_reports(&a.keyspace, TIME, a.now), vec![Slot::of_key(a.key_of(A).as_bytes())]);
    assert_eq!(reports, [LockReport { coordinator: C, slots: slots.clone(), oldest_ms: 5000 }]);
    a.with(|txn, context| assert_eq!(txn.release(C, context), Some(slots)));
    a.commit();
    assert_eq!(a.count(), "$-1");
}

#[test]
fn a_verdict_is_dropped_only_after_the_other_shard_has_run_it() {
    let (mut a, mut b) = staged_pair();
    assert!(a.decide(1));
    for is_kept in [true, false] {
        for _ in 0..4 {
            a.tick(SECOND * 20);
            a.commit();
            a.tell(&mut b);
            b.tell(&mut a);
        }
        assert_eq!(a.keyspace.ledger().rounds().verdicts().len(), usize::from(is_kept));
        assert!(b.decide(1));
    }
}

#[test]
fn workers_get_their_turns_in_order_even_if_one_keeps_silent() {
    let mut a = Leader::new(A, 2);
    let ids = [1, 2, 3].map(|worker| a.ask(worker, RoundRequest::BeginTurn.encoded(), None));
    let answered = |a: &Leader| ids.map(|id| a.replies.contains_key(&id));
    assert_eq!(answered(&a), [true, false, false]);
    a.ask(1, RoundRequest::EndTurn.encoded(), None);
    assert_eq!(answered(&a), [true, true, false]);
    a.tick(TICK * 2);
    assert_eq!(answered(&a), [true; 3]);
}
