//! Two leaders, and messages that are lost, late or misdirected: each rule with the interleaving that it prevents.

mod batches;
mod forks;
mod groups;
mod lanes;
mod lulls;
mod memory;
mod once;
#[cfg(debug_assertions)]
mod panics;
mod rounds;

use super::*;
use crate::keyspace::{Applied, Entry, ExecutionStart, Read, ReadAt};
use crate::protocol::internal::frame::{REQUEST_HEAD_BYTES, RequestHead};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::batch;
use crate::protocol::reports::verification::MarkId;
use crate::protocol::resp::request::{Args, parse_array, write_array};
use crate::topology::{ClusterId, Epoch, Level, LogTime, Selection, SessionId, ShardsConfig, WriteId};

const FILE: &str = "version = 1\n[[node]]\nname = 'n'\naddr = 'n:1'\n[[shard]]\nname = 'a'\nnodes = ['n']\n\
                    [[shard]]\nname = 'b'\nnodes = ['n']\n";
const A: ShardId = ShardId(1);
const B: ShardId = ShardId(2);
const TIME: LogTime = LogTime(1000);

struct Leader {
    shard: ShardId,
    term: Term,
    keyspace: Keyspace,
    catalog: Catalog,
    now: Moment,
    /// The time of its next entries.
    time: LogTime,
    round_trip: Duration,
    txn: TwoPhaseCommit,
    /// Entries that are not applied.
    log: Vec<Vec<u8>>,
    /// The ids of the requests that wait for a `Decide` among them, by its bytes.
    deciding: BTreeMap<Vec<u8>, u64>,
    /// The replies, by request id.
    replies: BTreeMap<u64, String>,
    /// Messages for the other shard.
    sent: Vec<Vec<u8>>,
    /// The ids of requests that have waited.
    resumed: Vec<u64>,
    refused: Vec<RefusalReason>,
    level: Level,
    /// How many `Freeze` steps were released after waiting.
    freezes: usize,
    is_disk_full: bool,
    shortage: Option<Shortage>,
    full_databases: crate::topology::DatabaseSet,
    memory: NodeMemory,
    slow_steps: u64,
    is_stalled: bool,
    /// Forks that have not run.
    forks: Vec<TxnFork>,
    is_delayed: bool,
    /// The number of requests about rounds so far, and of the shards that its rounds have.
    requests: u64,
    shards: usize,
}

fn request(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    write_array(&mut out, words.iter().map(|word| word.as_bytes()));
    out
}

const fn ticket(client: u64, id: u64) -> Ticket {
    Ticket { connection: 0, connection_generation: 0, id, client, generation: 0, shard: B }
}

impl Leader {
    fn new(shard: ShardId, term: u64) -> Self {
        let catalog = Catalog::found(ClusterId(1), 1, &ShardsConfig::parse(FILE, "test").unwrap(), &BTreeMap::new());
        let (mut keyspace, mut txn) = (Keyspace::new(1), TwoPhaseCommit::default());
        Slot::all().filter(|slot| catalog.owner(*slot).id == shard).for_each(|slot| keyspace.own(slot, Epoch(1)));
        keyspace.rise(Level::NEWEST);
        txn.reset(Some(LogIndex(0)), false);
        let (term, now, log, sent, resumed) = (Term(term), Moment::default(), Vec::new(), Vec::new(), Vec::new());
        let mut leader = Self {
            shard,
            term,
            keyspace,
            catalog,
            now,
            time: TIME,
            round_trip: Duration::ZERO,
            txn,
            log,
            sent,
            resumed,
            deciding: BTreeMap::new(),
            replies: BTreeMap::new(),
            refused: Vec::new(),
            level: Level::NEWEST,
            freezes: 0,
            is_disk_full: false,
            shortage: None,
            full_databases: Default::default(),
            memory: NodeMemory::default(),
            slow_steps: u64::MAX,
            is_stalled: false,
            forks: Vec::new(),
            is_delayed: false,
            requests: 0,
            shards: 2,
        };
        leader.commit();
        leader
    }

    fn key_of(&self, shard: ShardId) -> String {
        self.keys_of(shard).next().unwrap()
    }

    /// Keys of a shard, each in a slot of its own.
    fn keys_of(&self, shard: ShardId) -> impl Iterator<Item = String> {
        let mut slots = std::collections::BTreeSet::new();
        (0..).map(|it| format!("k{it}")).filter(move |key| {
            let slot = Slot::of_key(key.as_bytes());
            self.catalog.owner(slot).id == shard && slots.insert(slot)
        })
    }

    /// The value of its own key.
    fn count(&self) -> String {
        let (get, mut spans, mut out) = (request(&["GET", &self.key_of(self.shard)]), Vec::new(), Vec::new());
        parse_array(&get, &mut spans).unwrap();
        let at = ReadAt::new(TIME, Selection::DEFAULT);
        assert_eq!(self.keyspace.read(Args::new(&get, &spans), at, &mut out), Read::Answered, "it is locked");
        String::from_utf8(out).unwrap().lines().last().unwrap().to_owned()
    }

    fn with(&mut self, work: impl FnOnce(&mut TwoPhaseCommit, &TxnContext<'_>)) {
        let context = TxnContext {
            subscribers: &|_, _| 0,
            shard: self.shard,
            replica: ReplicaId(self.shard.0),
            term: self.term,
            level: self.level,
            keyspace: &self.keyspace,
            catalog: &self.catalog,
            now: self.now,
            round_trip: self.round_trip,
            clock: TIME,
            is_awaited: &|_| true,
            shortage: self.shortage,
            full_databases: self.full_databases,
            stopwatch: &Moment::default,
            memory: &self.memory,
            kept_bytes_max: usize::MAX,
            room_bytes: u64::MAX,
            slack_bytes: None,
            may_lock: !self.is_disk_full,
            is_disk_full: self.is_disk_full,
            may_run_scripts: true,
            slow_steps: self.slow_steps,
            is_stalled: self.is_stalled,
        };
        work(&mut self.txn, &context);
        let mut own = Vec::new();
        for action in std::mem::take(&mut self.txn.actions.0) {
            match action {
                TxnAction::Log(step, waiting) => {
                    self.deciding.extend(waiting.map(|(ticket, _)| (step.clone(), ticket.id)));
                    self.log.push(step);
                }
                TxnAction::Repeat(ticket, reply) | TxnAction::Reply(ticket, reply) => {
                    note_reply(&mut self.replies, ticket.id, &reply)
                }
                TxnAction::Send(to, _, message) if to == self.shard => own.push(message.body().to_vec()),
                TxnAction::Send(.., message) => self.sent.push(message.body().to_vec()),
                TxnAction::Resume(line) => self.resumed.extend(line.iter().map(|held| held.ticket.id)),
                TxnAction::Refuse(_, reason) => self.refused.push(reason),
                TxnAction::Freeze(_) => self.freezes += 1,
                TxnAction::Fork(fork) => self.forks.push(fork),
                TxnAction::Discard(_) | TxnAction::Charge(..) => {}
                TxnAction::Delayed => self.is_delayed = true,
                other @ TxnAction::Elsewhere(..) => panic!("{other:?}"),
            }
        }
        self.hear(self.shard, &own);
    }

    fn hear(&mut self, from: ShardId, bodies: &[Vec<u8>]) {
        for body in bodies.iter().map(|body| TxnBody::decoded(body).unwrap()) {
            let message = TxnMessage { to: self.shard, from, replica: ReplicaId(from.0), body };
            self.with(|txn, context| txn.hear(&message, context));
        }
    }

    fn tell(&mut self, other: &mut Self) {
        other.hear(self.shard, &std::mem::take(&mut self.sent));
    }

    fn commit(&mut self) {
        for step in std::mem::take(&mut self.log) {
            let mut out = Vec::new();
            let applied = self.keyspace.apply(&Entry::CrossShard { time: self.time, step: &step }, &mut out).unwrap();
            self.deciding.remove(&step).into_iter().for_each(|id| note_reply(&mut self.replies, id, &out));
            let reply = |ticket: Ticket, reply: &[u8]| note_reply(&mut self.replies, ticket.id, reply);
            self.txn.applied(&step, applied == Applied::Reply, reply);
        }
        self.with(|txn, context| txn.work(LogIndex(0), context));
    }

    fn tick(&mut self, time: Duration) {
        self.now = self.now + time;
        self.with(TwoPhaseCommit::tick);
    }

    /// Starts a transaction that increments its own key and the other shard's.
    fn add(&mut self, amount: u64) {
        self.arrive(amount);
        self.commit();
    }

    /// The same, without beginning it.
    fn arrive(&mut self, amount: u64) {
        let keys = [self.shard, if self.shard == A { B } else { A }].map(|shard| self.key_of(shard));
        let lines = keys.map(|key| format!("INCRBY {key} {amount}"));
        let request = self.transaction(amount, &lines);
        self.txn.coordinate(request);
    }

    /// A transaction of commands with one key each. `id` is both its request id and its sequence number.
    fn transaction(&self, id: u64, lines: &[String]) -> TxnRequest {
        let commands: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
        let (requests, mut body) = (Vec::from_iter(commands.iter().flat_map(|words| request(words))), Vec::new());
        transaction::put(&mut body, std::iter::empty(), &requests);
        let (body, slots) = (body.into(), commands.iter().map(|words| Slot::of_key(words[1].as_bytes())).collect());
        let selection = Selection::DEFAULT;
        let start = ExecutionStart { body, is_transaction: true, selection, resp3: false, slots, seed: 0, date_us: 0 };
        let identity = Identity { id: WriteId { session: SessionId(1), sequence: id }, low: 0, born: TIME };
        TxnRequest::new(identity, ticket(0, id), self.now, self.now + Duration::from_secs(60), start)
    }
}

fn note_reply(replies: &mut BTreeMap<u64, String>, id: u64, reply: &[u8]) {
    let of_batch =
        batch::decode_reply(reply).map(|(pace, items)| [format!("{pace:?} ").into(), items.concat()].concat());
    let reply = of_batch.as_deref().unwrap_or(reply);
    let words = Vec::from_iter(std::str::from_utf8(reply).unwrap().lines()).join(" ");
    assert_eq!(replies.insert(id, words), None, "request {id} is answered twice");
}

/// Runs until the decision is in the coordinator's log.
fn deciding(a: &mut Leader, b: &mut Leader, amount: u64) {
    a.add(amount);
    a.commit();
    a.tell(b);
    b.commit();
    b.tell(a);
    assert!(matches!(TxnStep::decoded(&a.log[0]), Some(TxnStep::Decide { .. })));
}

fn pair_deciding() -> (Leader, Leader) {
    let (mut a, mut b) = (Leader::new(A, 2), Leader::new(B, 2));
    deciding(&mut a, &mut b, 1);
    (a, b)
}

/// Runs for a second without losses. Both keys must then have this count, and no lock or decision may remain.
#[track_caller]
fn settle(a: &mut Leader, b: &mut Leader, count: &str) {
    for _ in 0..100 {
        [&mut *a, &mut *b].into_iter().for_each(Leader::commit);
        let of_b = std::mem::take(&mut b.sent);
        a.tell(b);
        a.hear(B, &of_b);
        [&mut *a, &mut *b].into_iter().for_each(|leader| leader.tick(PATIENCE / 10));
    }
    assert_eq!([a.count(), b.count()], [count; 2]);
    assert!(a.refused.iter().chain(&b.refused).all(|reason| *reason == RefusalReason::DiskFull), "{:?}", a.refused);
    assert!(a.keyspace.ledger().decisions().is_empty() && !a.txn.is_busy() && !b.txn.is_busy());
}

#[test]
fn keys_with_one_expiry_are_seen_together_or_not_at_all() {
    let (mut a, mut b) = (Leader::new(A, 2), Leader::new(B, 2));
    let keys = [A, B].map(|shard| a.key_of(shard));
    let expiry = TIME.get() + 5;
    let writes = a.transaction(1, &keys.clone().map(|key| format!("SET {key} 1 PXAT {expiry}")));
    a.txn.coordinate(writes);
    a.commit();
    settle(&mut a, &mut b, "1");
    let reads = a.transaction(2, &keys.map(|key| format!("GET {key}")));
    a.txn.coordinate(reads);
    a.commit();
    a.commit();
    (a.time, b.time) = (LogTime(expiry + 1), LogTime(expiry + 1));
    for _ in 0..10 {
        a.tell(&mut b);
        b.commit();
        b.tell(&mut a);
        a.commit();
    }
    assert_eq!(a.replies[&2], "*2 $-1 $-1");
}

#[test]
fn a_decision_in_the_log_is_not_taken_back() {
    let (mut a, mut b) = pair_deciding();
    b.tick(PATIENCE);
    b.tell(&mut a);
    settle(&mut a, &mut b, "1");
}

#[test]
fn a_deposed_coordinator_says_nothing_of_later_attempts() {
    let ((mut a, mut b), mut deposed) = (pair_deciding(), Leader::new(A, 1));
    b.tick(PATIENCE);
    b.tell(&mut deposed);
    deposed.tell(&mut b);
    settle(&mut a, &mut b, "1");
}

#[test]
fn the_next_coordinator_ends_what_was_not_decided_and_finishes_what_was() {
    for (is_committed, count) in [(false, "$-1"), (true, "1")] {
        let (mut a, mut b) = pair_deciding();
        if is_committed {
            a.commit();
        }
        let mut next = Leader { keyspace: a.keyspace, ..Leader::new(A, 3) };
        next.txn.reset(Some(LogIndex(0)), true);
        settle(&mut next, &mut b, count);
    }
}

#[test]
fn a_decision_outlasts_its_lost_message() {
    let (mut a, mut b) = pair_deciding();
    a.commit();
    a.sent.clear();
    settle(&mut a, &mut b, "1");
}

#[test]
fn a_late_finish_is_not_for_the_next_lock() {
    let (mut a, mut b) = pair_deciding();
    a.commit();
    let late = a.sent.clone();
    settle(&mut a, &mut b, "1");
    deciding(&mut a, &mut b, 10);
    b.hear(A, &late);
    settle(&mut a, &mut b, "11");
}

#[test]
fn a_deposed_participant_confirms_no_work() {
    let ((mut a, mut b), mut deposed) = (pair_deciding(), Leader::new(B, 1));
    a.commit();
    a.tell(&mut deposed);
    deposed.tell(&mut a);
    settle(&mut a, &mut b, "1");
}

#[test]
fn only_the_locks_of_a_coordinator_that_was_known_end_with_it() {
    let (mut a, mut b) = pair_deciding();
    let known = b.catalog.clone();
    b.catalog.shards.retain(|shard| shard.id != A);
    b.catalog.next_shard = A;
    b.tick(PATIENCE);
    b.catalog = known;
    settle(&mut a, &mut b, "1");

    deciding(&mut a, &mut b, 10);
    b.catalog.shards.retain(|shard| shard.id != A);
    b.tick(PATIENCE);
    b.commit();
    assert!(b.keyspace.ledger().locks().is_empty());
}

#[test]
fn two_that_want_each_others_slots_both_get_them() {
    let (mut a, mut b) = (Leader::new(A, 1), Leader::new(B, 1));
    a.add(1);
    b.add(10);
    settle(&mut a, &mut b, "11");
}

#[test]
fn behind_a_request_that_waits_for_a_lock_all_of_its_client_do() {
    let (mut a, mut b) = pair_deciding();
    let locked = Slot::of_key(b.key_of(B).as_bytes());
    let free = b.keyspace.owned().iter().find(|slot| *slot != locked).unwrap();
    let (head, deadline) = (RequestHead::decode(&[0; REQUEST_HEAD_BYTES]).unwrap().0, b.now + Duration::from_secs(60));
    let taken = [(ticket(1, 1), locked), (ticket(1, 2), free), (ticket(2, 3), free)].map(|(ticket, slot)| {
        let held = || ParkedRequest { head, body: Vec::new(), ticket, deadline, seed: 0, permit: Default::default() };
        b.txn.admit(&b.keyspace, (ticket, false), vec![KeyLock::of_slot(slot, true)], held).unwrap()
    });
    assert_eq!(taken, [false, false, true]);
    settle(&mut a, &mut b, "1");
    assert_eq!(b.resumed, [1, 2]);
}

#[test]
fn who_stands_still_ends_what_it_has_begun_and_begins_nothing() {
    let ((mut a, mut b), id) = (pair_deciding(), MarkId(1));
    assert_eq!(a.txn.begin_pause((id, &[]), &a.keyspace, a.now, Duration::ZERO), Some(false));
    assert_eq!(a.txn.begin_pause((MarkId(2), &[]), &a.keyspace, a.now, Duration::ZERO), None, "for one at a time");
    a.add(10);
    assert_eq!(
        a.txn.begin_pause((id, &[]), &a.keyspace, a.now, Duration::ZERO),
        Some(false),
        "the other's work is not done"
    );
    a.tell(&mut b);
    b.commit();
    b.tell(&mut a);
    assert_eq!(a.txn.begin_pause((id, &[]), &a.keyspace, a.now, Duration::ZERO), Some(true));
    assert_eq!([a.count(), b.count()], ["1"; 2]);
    // Nobody comes back.
    a.tick(Duration::from_secs(1));
    assert!(!a.txn.end_pause(id, a.now));
    settle(&mut a, &mut b, "11");
}

#[test]
fn a_participant_without_room_has_the_request_refused_for_that() {
    let (mut a, mut b) = pair_deciding();
    settle(&mut a, &mut b, "1");
    b.is_disk_full = true;
    a.add(10);
    settle(&mut a, &mut b, "1");
    assert_eq!(a.refused, [RefusalReason::DiskFull]);
}

const TICK: Duration = Duration::from_millis(25);

/// Two leaders that are far from each other, and from their followers.
struct FarPair {
    leaders: [Leader; 2],
    /// For each leader: the messages in flight to it, and the entries that it waits to commit, each with its due time.
    messages: [Vec<(Moment, Vec<u8>)>; 2],
    entries: [Vec<(Moment, Vec<u8>)>; 2],
    round_trip: Duration,
}

impl FarPair {
    fn new(round_trip: Duration, is_measured: bool) -> Self {
        let known = if is_measured { round_trip } else { Duration::ZERO };
        let leaders = [A, B].map(|shard| Leader { round_trip: known, ..Leader::new(shard, 1) });
        Self { leaders, messages: Default::default(), entries: Default::default(), round_trip }
    }

    fn run(&mut self, time: Duration) {
        for at in (0..time.as_millis() / TICK.as_millis()).flat_map(|_| 0..2) {
            let (leader, round_trip) = (&mut self.leaders[at], self.round_trip);
            let now = leader.now;
            let take_due = |queue: &mut Vec<(Moment, Vec<u8>)>| -> Vec<Vec<u8>> {
                queue.extract_if(.., |(due, _)| *due <= now).map(|(_, bytes)| bytes).collect()
            };
            let proposed = std::mem::replace(&mut leader.log, take_due(&mut self.entries[at]));
            leader.commit();
            leader.hear([B, A][at], &take_due(&mut self.messages[at]));
            leader.tick(TICK);
            self.entries[at].extend(proposed.into_iter().chain(leader.log.drain(..)).map(|it| (now + round_trip, it)));
            self.messages[1 - at].extend(leader.sent.drain(..).map(|it| (now + round_trip / 2, it)));
        }
    }
}

#[test]
fn over_long_links_the_first_attempt_commits_and_without_a_measurement_a_later_one() {
    for (ms, is_measured) in [(50, true), (200, true), (200, false)] {
        let mut pair = FarPair::new(Duration::from_millis(ms), is_measured);
        pair.leaders[0].arrive(1);
        pair.run(pair.round_trip * if is_measured { 7 } else { 15 });
        assert_eq!(pair.leaders.each_ref().map(Leader::count), ["1"; 2], "{ms} ms");
        assert_eq!(pair.leaders[0].txn.counts().restarts == 0, is_measured, "{ms} ms");
    }
}

#[test]
fn a_silent_shard_keeps_the_slots_of_another_locked_for_a_tenth_of_a_second_and_a_few_round_trips() {
    for (round_trip_ms, ticks_max) in [(0, 6), (40, 12), (200, 36)] {
        let mut a = Leader { round_trip: Duration::from_millis(round_trip_ms), ..Leader::new(A, 1) };
        a.add(1);
        a.commit();
        assert!(!a.keyspace.ledger().locks().is_empty());
        (0..ticks_max).for_each(|_| a.tick(TICK));
        a.commit();
        assert!(a.keyspace.ledger().locks().is_empty(), "{round_trip_ms} ms");
    }
}

#[test]
fn over_long_links_a_freeze_keeps_its_place_among_transactions_that_never_leave_its_slot_free() {
    let mut pair = FarPair::new(Duration::from_millis(200), true);
    let (slot, freeze) = (Slot::of_key(pair.leaders[0].key_of(A).as_bytes()), Step::Freeze { number: 1, round: 1 });
    (1..=3).for_each(|amount| pair.leaders[0].arrive(amount));
    pair.run(TICK * 4);
    // The migration retries once a second, and each transaction holds the slot for more than half of that.
    for second in 0..4 {
        let (a, round_trip) = (&mut pair.leaders[0], pair.round_trip);
        if a.freezes == 0 {
            assert!(!a.txn.admit_freeze(&freeze, vec![slot], a.now, round_trip));
        }
        pair.run(Duration::from_millis(500));
        pair.leaders[0].arrive(10 + second);
        pair.run(Duration::from_millis(500));
    }
    assert_eq!(pair.leaders[0].freezes, 1);
}
