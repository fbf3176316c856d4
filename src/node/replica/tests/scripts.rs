//! Long scripts share a time budget, and a replica whose scripts diverged gets a snapshot from the leader.

use super::*;
use crate::node::machine::MachineLoader;
use crate::node::memory::reclaiming::Reclaiming;
use crate::node::replica::{Context, TurnBuffers};
use crate::protocol::internal::request_kind::TxnKind;
use crate::protocol::internal::transaction;
use crate::protocol::reports::memory::{CgroupShare, OwnLimits};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::script::{CallHead, Sha};

/// Exceeds one tick's step budget but takes no time: each log line costs 2,000 steps.
pub(super) const LONG: &str = "for i = 1, 2500 do redis.log(redis.LOG_NOTICE, '') end return redis.call('get', 'k')";
const READS: &str = "return redis.call('get', 'k')";

fn call_of(head: CallHead<'_>) -> Vec<u8> {
    let (asked, mut spans, mut body) =
        (b"*4\r\n$4\r\nEVAL\r\n$0\r\n\r\n$1\r\n1\r\n$1\r\nk\r\n", Vec::new(), Vec::new());
    parse_array(asked, &mut spans).unwrap();
    head.write(Args::new(asked, &spans), &mut body);
    body
}

impl Trio {
    /// No script moves to a fork, so all of them share the time budget of their engine.
    pub(super) fn with_scripts() -> Self {
        let mut trio = super::forks::with_threshold(u64::MAX);
        trio.write(0, "1");
        trio.exchange();
        trio
    }

    pub(super) fn call(&mut self, node: usize, source: &str, kind: RequestKind) -> u64 {
        let (sha, source) = (Sha::of(source.as_bytes()), Some(source.as_bytes()));
        let body = call_of(CallHead { sha, source, read_only: !kind.is_write(), ..CallHead::default() });
        self.ask_body(node, &body, Slot::of_key(b"k"), |head| head.kind = kind)
    }

    /// Corrupts the state, as a flipped bit would.
    fn damage(&mut self, node: usize) {
        let Machine::Data(keyspace) = self.engines[node].replica_mut(SHARD).unwrap().log_mut().machine_mut() else {
            panic!("a shard")
        };
        let request = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nx\r\n";
        let entry = Entry::of_write(&WriteKind::Command(None), request, LogTime(0), 0, false, 0, Selection::DEFAULT);
        keyspace.apply(&entry, &mut Vec::new()).unwrap();
    }

    pub(super) fn carry_states(&mut self, from: usize) {
        for action in node_actions(&mut self.engines[from]) {
            let NodeAction::SendSnapshot { to, node, message, state, .. } = action else { continue };
            let receiver = &mut self.engines[(0..3).find(|other| name(*other) == node).unwrap()];
            receiver.begin_receiving(SHARD, &message).unwrap();
            let mut loader = MachineLoader::new(SHARD);
            state.pieces().for_each(|piece| loader.push(&piece).unwrap());
            receiver.snapshot_received(SHARD, *message, loader.finish().unwrap(), 0);
            let sender = self.replica(from).id();
            self.engines[from].snapshot_sent((SHARD, sender), to, true);
        }
        self.exchange();
    }
}

#[test]
fn a_leader_drops_its_logged_sources_when_memory_is_scarce_and_logs_them_again() {
    let mut trio = Trio::with_scripts();
    let source = format!("{READS} --{}", "x".repeat(100_000));
    let plan = OwnLimits::new(0, Some(CgroupShare::new(256 << 20, 1))).plan(0);
    let mut scarce = Reclaiming::default();
    scarce.tick(plan, 256 << 20);
    for _ in 0..2 {
        let call = trio.call(0, &source, WRITE);
        trio.ticks(4);
        assert_eq!(trio.reply(call), Some("$1\r\n1\r\n"));
        assert_eq!(trio.replica(1).keyspace().unwrap().logged_source_bytes(), source.len());

        let (now, wall) = (trio.now(), trio.wall());
        let mut buffers = TurnBuffers::default();
        let turn = &mut buffers.turn(now, wall, &mut trio.told);
        let leader = trio.engines[0].replica_mut(SHARD).unwrap();
        leader.admission.shard_memory_mut().follow(Default::default(), scarce);
        leader.admission.reclaim_sources(context!(leader, turn));
        leader.admission.shard_memory_mut().follow(Default::default(), Reclaiming::default());
        trio.ticks(4);
        assert_eq!(trio.replica(1).keyspace().unwrap().logged_source_bytes(), 0);
    }
}

#[test]
fn long_scripts_run_one_a_tick_and_each_request_keeps_its_place() {
    let mut trio = Trio::with_scripts();
    let mut calls = Vec::new();
    for (value, kind) in [("2", WRITE), ("3", WRITE), ("4", FOLLOWS), ("5", FOLLOWS), ("6", WRITE)] {
        trio.write(0, value);
        calls.push((trio.call(0, LONG, kind), format!("$1\r\n{value}\r\n")));
    }
    trio.exchange();
    let strong = trio.read(0, ReadLevel::Strong);
    for kind in [WRITE, RequestKind::Read(ReadKind::default())] {
        let more = trio.call(0, READS, kind);
        assert_eq!(trio.refusal(more), Some(RefusalReason::Busy));
    }
    trio.engines[0].snapshot(SHARD);
    let writes_state = |action: &NodeAction| matches!(action, NodeAction::WriteSnapshot { .. });
    assert!(!node_actions(&mut trio.engines[0]).iter().any(writes_state), "it stands in the middle of a pack");
    for done in 1..=calls.len() {
        assert_eq!(calls.iter().filter(|(id, reply)| trio.reply(*id) == Some(reply)).count(), done);
        trio.tick();
    }
    assert_eq!(trio.reply(strong), Some("$1\r\n6\r\n"));
    let sums = [0, 1, 2].map(|node| trio.replica(node).keyspace().unwrap().script_sum());
    assert_eq!(sums, [sums[0]; 3]);
}

#[test]
fn a_new_leader_takes_nothing_before_it_has_applied_the_scripts_of_the_old_one() {
    let mut trio = Trio::with_scripts();
    for _ in 0..4 {
        trio.call(0, LONG, WRITE);
    }
    trio.exchange();
    let successor = trio.replica(1).id();
    trio.engines[0].replica_mut(SHARD).unwrap().group_mut().transfer(successor);
    trio.exchange();
    let early = trio.write(1, "2");
    assert_eq!((trio.leaders(), trio.refusal(early)), (vec![1], Some(RefusalReason::NotLeader)));
    trio.ticks(3);
    let late = trio.write(1, "2");
    trio.exchange();
    assert_eq!(trio.reply(late), Some("+OK\r\n"));
}

#[test]
fn replicas_that_differ_from_their_leader_answer_no_reads_until_they_have_its_state() {
    for (damaged, differ, value) in [(2, [false, false, true], "$1\r\n1\r\n"), (0, [false, true, true], "$1\r\nx\r\n")]
    {
        let mut trio = Trio::with_scripts();
        trio.damage(damaged);
        let call = trio.call(0, READS, WRITE);
        trio.ticks(32);
        assert_eq!(
            (trio.reply(call), [0, 1, 2].map(|node| trio.replica(node).log().health().needs_snapshot())),
            (Some(value), differ)
        );
        let read = trio.read(2, ReadLevel::Any);
        assert_eq!(trio.refusal(read), Some(RefusalReason::Loading));
        trio.carry_states(0);
        let call = trio.call(0, READS, WRITE);
        trio.ticks(60);
        let (read, last) = (trio.read(2, ReadLevel::Strong), trio.replica(0).applied());
        trio.ticks(60);
        assert_eq!([trio.reply(call), trio.reply(read)], [Some(value); 2]);
        assert_eq!(
            (trio.replica(2).counts().divergences, trio.replica(2).applied()),
            (1, last),
            "and then it is quiet"
        );
    }
}

#[test]
fn a_missing_source_is_refused_on_arrival_and_needed_only_once() {
    let mut trio = Trio::with_scripts();
    let born = trio.told_time(0);
    let named = |sequence| {
        let identity = Identity { id: WriteId { session: SessionId(1), sequence }, low: 0, born };
        Named { identity, retried: false, after: None }
    };
    let kinds: [&dyn Fn(u64) -> RequestKind; 4] = [
        &|sequence| RequestKind::Write(WriteKind::Transaction(Some(named(sequence)))),
        &|sequence| RequestKind::CrossShard(TxnKind { named: named(sequence), is_transaction: true }),
        &|sequence| RequestKind::Write(WriteKind::Command(Some(named(sequence)))),
        &|_| FOLLOWS,
    ];
    for (at, kind) in (0_u64..).zip(kinds) {
        let (source, is_transaction) = (format!("{READS} --{at}{}", " ".repeat(1000)), at < 2);
        let by_hash = CallHead { sha: Sha::of(source.as_bytes()), read_only: !is_transaction, ..CallHead::default() };
        let ask = |trio: &mut Trio, sequence: u64, head| {
            let mut body = call_of(head);
            if is_transaction {
                let requests = [&b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n"[..], &std::mem::take(&mut body)].concat();
                transaction::put(&mut body, std::iter::empty(), &requests);
            }
            trio.ask_body(0, &body, Slot::of_key(b"k"), |head| head.kind = kind(2 * at + sequence))
        };
        trio.write(0, "1");
        let refused = ask(&mut trio, 0, by_hash);
        assert_eq!(trio.refusal(refused), Some(RefusalReason::NoSource), "{at}");
        // The retry has the same write ID.
        for (sequence, head) in [(0, CallHead { source: Some(source.as_bytes()), ..by_hash }), (1, by_hash)] {
            let id = ask(&mut trio, sequence, head);
            trio.ticks(4);
            let count = sequence + 2;
            let expected = if is_transaction { &format!("*2\r\n:{count}\r\n$1\r\n{count}\r\n") } else { "$1\r\n1\r\n" };
            assert_eq!(trio.reply(id), Some(expected), "{at}: {:?}", trio.refusal(id));
        }
    }
    let sums = [0, 1, 2].map(|node| trio.replica(node).keyspace().unwrap().script_sum());
    assert_eq!(sums, [sums[0]; 3]);
}

#[test]
fn all_replicas_see_the_subscribers_that_the_leader_has_counted() {
    let mut trio = Trio::with_scripts();
    let source = br"return redis.call('incrby', 'k', redis.call('PubLish', 'ne\119s', ''))";
    let body = call_of(CallHead { sha: Sha::of(source), source: Some(source), ..CallHead::default() });
    let id = trio.ask_body(0, &body, Slot::of_key(b"k"), |head| head.kind = WRITE);
    trio.ticks(4);
    let sums = [0, 1, 2].map(|node| trio.replica(node).keyspace().unwrap().script_sum());
    assert_eq!(sums, [sums[0]; 3]);
    assert_eq!(trio.reply(id), Some(":4\r\n"));
}
