//! Three in-memory nodes with manual message delivery: the read guarantees under partitions and restarts.

mod all_keys;
mod arrival;
mod catch_up;
mod forks;
mod health;
mod hung;
mod members;
mod memory;
mod packs;
mod pinned;
#[cfg(debug_assertions)]
mod poison;
mod proposers;
mod restart;
mod scripts;
mod spread;
mod sweeping;
mod tier;
mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Replica, Turn};
use crate::consensus::{Group, GroupOptions, HardState, LogEntry, Restored, SnapshotPoint};
use crate::keyspace::{Entry, Keyspace, NEWS_AHEAD_MS};
use crate::net::Moment;
use crate::node::TICK;
use crate::node::actions::{EngineAction, NodeAction};
use crate::node::answers::{Answers, Ticket};
use crate::node::engine::long::join_piece;
use crate::node::engine::{Engine, Resources};
use crate::node::machine::Machine;
use crate::node::options::{EngineOptions, ReadOptions};
use crate::protocol::internal::frame::{Assembler, Kind, ReadLevel, RefusalReason, RequestHead, split_frame};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::pubsub::{TopicKind, Topics};
use crate::protocol::internal::request_kind::{Named, ReadKind, RequestKind, WriteKind};
use crate::protocol::resp::request::write_array;
use crate::storage::WriteBatch;
use crate::topology::{
    Catalog, ClusterId, Epoch, Level, LogIndex, LogTime, NodeName, ReplicaId, Selection, SessionId, ShardId,
    ShardsConfig, Slot, SlotLocation, Term, WriteId,
};

const SHARD: ShardId = ShardId(1);
const WRITE: RequestKind = RequestKind::Write(WriteKind::Command(None));
const FOLLOWS: RequestKind = RequestKind::Read(ReadKind { after_writes: true, covers: false, is_checked: false });
const LEASE_TICKS: usize = 18;

#[derive(Default)]
struct Told {
    replies: BTreeMap<u64, (LogIndex, String)>,
    refusals: Vec<(u64, RefusalReason)>,
    is_backlogged: bool,
}

impl Answers for Told {
    fn read_topics(&self, read: &mut dyn FnMut(&Topics<u32>)) {
        let mut topics = Topics::default();
        topics.insert(TopicKind::Channel, b"news", 0, 3);
        read(&topics);
    }
    fn reply(&mut self, ticket: Ticket, index: LogIndex, reply: &[u8]) {
        let reply = String::from_utf8_lossy(reply).into_owned();
        assert!(self.replies.insert(ticket.id, (index, reply)).is_none(), "answered twice");
    }
    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason, _leader: Option<ReplicaId>) {
        self.refusals.push((ticket.id, reason));
    }
    fn redirect(&mut self, ticket: Ticket, _moved: Option<SlotLocation>) {
        self.refusals.push((ticket.id, RefusalReason::NotOwner));
    }
    fn takes_read(&mut self, _ticket: Ticket) -> bool {
        !self.is_backlogged
    }
    fn hold_line(&mut self, _ticket: Ticket) {}
    fn is_awaited(&self, _ticket: Ticket, _now: Moment) -> bool {
        true
    }
}

struct Trio {
    engines: Vec<Engine>,
    catalog: Arc<Catalog>,
    reads: ReadOptions,
    /// Whether the followers honour the leases that they announce.
    honest: bool,
    now_ms: u64,
    /// How far each node's clock is off.
    off_ms: [i64; 3],
    cut: BTreeSet<(usize, usize)>,
    told: Told,
    next_id: u64,
    /// Nodes whose disk hangs, and the batch that it is writing.
    hanging: BTreeMap<usize, Option<WriteBatch>>,
    slow_steps: u64,
    /// Nodes whose forks stay among their actions instead of running.
    stalled_forks: BTreeSet<usize>,
}

fn name(node: usize) -> NodeName {
    NodeName::new(&format!("n{}", node + 1))
}

/// Takes an engine's actions, and returns those for the main thread.
fn node_actions(engine: &mut Engine) -> Vec<NodeAction> {
    let of_node = |action| if let EngineAction::Node(action) = action { Some(action) } else { None };
    engine.take_actions().into_iter().filter_map(of_node).collect()
}

impl Trio {
    fn new(reads: ReadOptions, honest: bool) -> Self {
        let nodes: String = (1..=3).map(|n| format!("[[node]]\nname = 'n{n}'\naddr = 'h:{n}'\n")).collect();
        let text = format!("version = 1\n{nodes}[[shard]]\nname = 'a'\nnodes = ['n1', 'n2', 'n3']\n");
        let config = ShardsConfig::parse(&text, "test").unwrap();
        let catalog = Arc::new(Catalog::found(ClusterId(7), 1, &config, &BTreeMap::new()));
        let (cut, told) = (BTreeSet::new(), Told::default());
        let (engines, now_ms, off_ms) = (Vec::new(), 10_000, [0; 3]);
        let hanging = BTreeMap::new();
        let (slow_steps, stalled_forks) = (crate::keyspace::SLOW_STEPS, BTreeSet::new());
        let mut trio = Self {
            engines,
            catalog,
            reads,
            honest,
            now_ms,
            off_ms,
            cut,
            told,
            next_id: 1,
            hanging,
            slow_steps,
            stalled_forks,
        };
        for node in 0..3 {
            let engine = trio.engine(node, HardState::default(), Vec::new());
            trio.engines.push(engine);
        }
        trio
    }

    /// The first node leads, and all replicas are fresh.
    fn led(reads: ReadOptions, honest: bool) -> Self {
        let mut trio = Self::new(reads, honest);
        trio.ticks(60);
        assert_eq!(trio.leaders(), [0]);
        trio
    }

    fn engine(&self, node: usize, hard_state: HardState, entries: Vec<LogEntry>) -> Engine {
        let record = self.catalog.shard(SHARD).unwrap();
        let id = record.replica_on(&name(node)).unwrap().id;
        let lease = self.reads.lease && (self.honest || node == 0);
        let started = hard_state.term > Term(0);
        let options = GroupOptions {
            heartbeat_ticks: 2,
            lease_ticks: LEASE_TICKS,
            election_ticks: 24 + 4 * node,
            append_bytes_max: 1 << 20,
            appends_in_flight_max: 256,
            uncommitted_bytes_max: 1 << 20,
            committed_bytes_max: 1 << 20,
            quiet_ticks: if lease && started { LEASE_TICKS + 1 } else { 0 },
            keeps_leases: lease,
            boot_nonce: self.now_ms * 10 + node as u64,
        };
        let restored = Restored { start: SnapshotPoint::birth(record.birth.iter().map(|r| r.id)), hard_state, entries };
        let group = Group::restore(id, options, restored).unwrap();
        let mut keyspace = Keyspace::new(1);
        Slot::all().filter(|slot| *slot != arrival::elsewhere()).for_each(|slot| keyspace.own(slot, Epoch(1)));
        let reads = ReadOptions { lease, ..self.reads };
        let (gathered_bytes_max, slow_steps) = (1 << 20, self.slow_steps);
        let options = EngineOptions { reads, gathered_bytes_max, slow_steps, ..EngineOptions::default() };
        let mut engine = Engine::new(name(node), options, &Resources::new(&options), self.now_ms);
        engine.adopt_catalog(Arc::clone(&self.catalog));
        engine.add_replica(Replica::new(SHARD, id, group, Machine::Data(keyspace.into()), 0));
        for other in (0..3).filter(|other| *other != node) {
            engine.peer_connected(&name(other), self.reads.lease);
        }
        engine
    }

    /// Restarts a node from what is on its disk.
    fn restart(&mut self, node: usize) {
        let group = self.replica(node).group();
        let hard_state = HardState { term: group.term(), vote: group.leader().unwrap(), commit: group.committed() };
        let indexes = (6..=group.last_index().0).map(LogIndex);
        let entry = |index| {
            let (term, data) = group.entry(index).unwrap();
            LogEntry { index, term, kind: 0, data }
        };
        let entries = indexes.map(entry).collect();
        self.engines[node] = self.engine(node, hard_state, entries);
    }

    /// Replaces a node's state with a snapshot from beyond the end of its log. Returns the snapshot's index.
    fn install(&mut self, node: usize, state: Keyspace) -> LogIndex {
        let (now, wall) = (self.now(), self.wall());
        let mut turn =
            Turn { now, wall, answers: &mut self.told, scratch: &mut Vec::new(), spans: &mut Vec::new(), seed: 0 };
        let replica = self.engines[node].replica_mut(SHARD).unwrap();
        let point =
            SnapshotPoint { index: LogIndex(replica.group().last_index().0 + 5), ..replica.group().applied().clone() };
        replica.snapshots_mut().stage(point.index, Machine::Data(state.into()), 0);
        replica.install_snapshot(&point, &mut turn);
        point.index
    }

    fn now(&self) -> Moment {
        Moment::at(Duration::from_millis(self.now_ms))
    }

    fn wall(&self) -> LogTime {
        LogTime(1_000_000 + self.now_ms)
    }

    fn replica(&self, node: usize) -> &Replica {
        self.engines[node].replica(SHARD).unwrap()
    }

    fn leaders(&self) -> Vec<usize> {
        (0..3).filter(|node| self.replica(*node).group().leads_surely()).collect()
    }

    fn separate(&mut self, one: usize, other: usize) {
        self.cut.extend([(one, other), (other, one)]);
    }

    /// Delivers messages until there are none.
    fn exchange(&mut self) {
        let (now, wall) = (self.now(), self.wall());
        while self.deliver_once(now, wall) {}
    }

    /// Gives each node a turn, and delivers what it has sent. Returns whether anything happened.
    fn deliver_once(&mut self, now: Moment, wall: LogTime) -> bool {
        let (mut carried, mut has_forked) = (Vec::new(), false);
        for (node, engine) in self.engines.iter_mut().enumerate() {
            let wall = LogTime(wall.0.saturating_add_signed(self.off_ms[node]));
            engine.turn(now, wall, &mut self.told);
            if let Some(batch) = self.hanging.get_mut(&node) {
                *batch = batch.take().or_else(|| engine.take_batch());
            }
            while let Some(batch) = engine.take_batch() {
                engine.batch_written(batch);
                engine.turn(now, wall, &mut self.told);
            }
            has_forked |= !self.stalled_forks.contains(&node) && engine.run_forks(now, wall, &mut self.told);
            has_forked |= engine.wants_turn();
            engine.read_ahead(now, wall, &mut self.told);
            for (to, outbox) in engine.peers_mut() {
                let mut frames = std::mem::take(&mut outbox.frames);
                while outbox.long.take_piece(&mut frames) {}
                // An edit may name a fourth node, which does not exist.
                carried.extend((0..3).find(|n| name(*n) == *to).map(|to| (node, to, frames)));
            }
        }
        carried.retain(|(from, to, frames)| !frames.is_empty() && !self.cut.contains(&(*from, *to)));
        if carried.is_empty() && !has_forked {
            return false;
        }
        for (_, to, frames) in carried {
            let (mut rest, mut assembler, mut long) = (frames.as_slice(), Assembler::new(usize::MAX), Vec::new());
            while let Some(frame) = split_frame(rest).unwrap() {
                rest = &rest[frame.consumed..];
                let Some(message) = assembler.push(frame).unwrap() else { continue };
                let (engine, payload) = (&mut self.engines[to], message.payload);
                match message.kind {
                    Kind::LongRaft => {
                        let whole = join_piece(&mut long, payload, usize::MAX).unwrap();
                        whole.into_iter().for_each(|whole| engine.peer_message(whole));
                    }
                    Kind::TermChecks => engine.peer_term_checks(payload, now, wall, &mut self.told),
                    _ => engine.peer_message(Bytes::copy_from_slice(payload)),
                }
            }
        }
        true
    }

    fn tick(&mut self) {
        self.now_ms += TICK.as_millis() as u64;
        let (now, wall) = (self.now(), self.wall());
        for (engine, off_ms) in self.engines.iter_mut().zip(self.off_ms) {
            engine.tick(1, now, LogTime(wall.0.saturating_add_signed(off_ms)), &mut self.told);
        }
        self.exchange();
    }

    fn ticks(&mut self, count: usize) {
        (0..count).for_each(|_| self.tick());
    }

    /// Sends a request to a node. Returns the number under which its outcome appears in `told`.
    fn ask(&mut self, node: usize, words: &[&str], set: impl FnOnce(&mut RequestHead)) -> u64 {
        let mut body = Vec::new();
        write_array(&mut body, words.iter().map(|w| w.as_bytes()));
        self.ask_body(node, &body, Slot::of_key(words[1].as_bytes()), set)
    }

    fn ask_body(&mut self, node: usize, body: &[u8], slot: Slot, set: impl FnOnce(&mut RequestHead)) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let mut head = RequestHead {
            id,
            shard: SHARD,
            client: 1,
            generation: 0,
            selection: Selection::DEFAULT,
            resp3: false,
            level: ReadLevel::Session,
            slot: Some(slot),
            epoch: Epoch(1),
            remaining_ms: 10_000,
            floor: LogIndex(0),
            kind: RequestKind::Read(ReadKind::default()),
        };
        set(&mut head);
        let ticket = Ticket {
            connection: node as u32,
            connection_generation: 0,
            id,
            client: head.client,
            generation: head.generation,
            shard: SHARD,
        };
        let (now, wall) = (self.now(), self.wall());
        self.engines[node].request(&head, body, ticket, now, wall, &mut self.told);
        id
    }

    fn read(&mut self, node: usize, level: ReadLevel) -> u64 {
        self.ask(node, &["GET", "k"], |head| head.level = level)
    }

    fn write(&mut self, node: usize, value: &str) -> u64 {
        self.ask(node, &["SET", "k", value], |head| head.kind = WRITE)
    }

    fn write_named(&mut self, node: usize, sequence: u64, born: LogTime, words: &[&str]) -> u64 {
        let id = WriteId { session: SessionId(1), sequence };
        let named = Named { identity: Identity { id, low: sequence, born }, retried: false, after: None };
        self.ask(node, words, |head| head.kind = RequestKind::Write(WriteKind::Command(Some(named))))
    }

    /// The log time that is reported to proxies.
    fn told_time(&self, node: usize) -> LogTime {
        self.replica(node).status(self.now(), self.wall()).log_time
    }

    fn reply(&self, id: u64) -> Option<&str> {
        self.told.replies.get(&id).map(|(_, reply)| reply.as_str())
    }

    fn refusal(&self, id: u64) -> Option<RefusalReason> {
        self.told.refusals.iter().find(|(refused, _)| *refused == id).map(|(_, reason)| *reason)
    }

    /// Whether a replica holds a lease while another leads in a later term, so that its `strong` reads may be stale.
    fn overlaps(&self) -> bool {
        let group = |node: usize| self.replica(node).group();
        let holds = |node: usize| self.replica(node).reads().lease().holds(group(node).reign(), self.now());
        let later = |one: usize, other: usize| group(other).leads_surely() && group(other).term() > group(one).term();
        (0..3).any(|one| holds(one) && (0..3).any(|other| later(one, other)))
    }
}

fn second() -> ReadOptions {
    ReadOptions { max_staleness: Duration::from_secs(1), ..ReadOptions::default() }
}

fn leases() -> ReadOptions {
    ReadOptions { lease: true, ..ReadOptions::default() }
}

#[test]
fn r2_a_read_behind_writes_is_answered_after_them_and_by_the_leader_alone() {
    let mut trio = Trio::led(second(), true);
    let write = trio.write(0, "1");
    let read = trio.ask(0, &["GET", "k"], |head| head.kind = FOLLOWS);
    assert!(trio.reply(read).is_none());
    trio.exchange();
    assert_eq!(trio.reply(read), Some("$1\r\n1\r\n"));
    assert!(trio.told.replies[&read].0 >= trio.told.replies[&write].0);
    let elsewhere = trio.ask(1, &["GET", "k"], |head| head.kind = FOLLOWS);
    assert_eq!(trio.refusal(elsewhere), Some(RefusalReason::NotLeader));
}

#[test]
fn a_strong_read_at_a_follower_needs_no_third() {
    let mut trio = Trio::led(second(), true);
    (0..2).for_each(|other| trio.separate(2, other));
    let write = trio.write(0, "1");
    trio.exchange();
    assert!(trio.reply(write).is_some());
    let read = trio.read(1, ReadLevel::Strong);
    trio.exchange();
    assert_eq!(trio.reply(read), Some("$1\r\n1\r\n"));
}

#[test]
fn r1_a_read_that_waits_for_a_tick_is_not_overtaken_by_the_next_one_of_its_client() {
    for level in [ReadLevel::Session, ReadLevel::Strong] {
        let mut trio = Trio::led(second(), true);
        trio.ask(0, &["SET", "{k}short", "v", "PX", "100"], |head| head.kind = WRITE);
        trio.write(0, "1");
        trio.exchange();
        // Nothing may be swept before it is read.
        trio.now_ms += 150;
        let first = trio.ask(0, &["GET", "{k}short"], |head| head.level = level);
        let second = trio.read(0, level);
        let other = trio.ask(0, &["GET", "k"], |head| head.client = 2);
        assert_eq!((trio.reply(first), trio.reply(second)), (None, None));
        assert_eq!(trio.reply(other), Some("$1\r\n1\r\n"), "others do not wait");
        trio.exchange();
        assert_eq!((trio.reply(first), trio.reply(second)), (Some("$-1\r\n"), Some("$1\r\n1\r\n")));
        assert!(trio.told.replies[&second].0 >= trio.told.replies[&first].0);
        let later = trio.read(0, ReadLevel::Session);
        assert!(trio.reply(later).is_some(), "that is over");
    }
}

#[test]
fn r3_a_read_is_answered_at_its_floor_or_above_and_says_where() {
    let mut trio = Trio::led(second(), true);
    trio.separate(0, 2);
    let write = trio.write(0, "1");
    trio.exchange();
    let floor = trio.told.replies[&write].0;
    let at_floor = |trio: &mut Trio, node| trio.ask(node, &["GET", "k"], |head| head.floor = floor);
    let behind = at_floor(&mut trio, 2);
    assert_eq!(trio.refusal(behind), Some(RefusalReason::Behind));
    trio.ticks(4);
    let there = at_floor(&mut trio, 1);
    assert_eq!(trio.told.replies[&there], (trio.replica(1).applied(), "$1\r\n1\r\n".to_owned()));
    assert!(trio.told.replies[&there].0 >= floor);
}

#[test]
fn r4_any_is_answered_only_as_long_as_an_answered_question_is_young_and_never_at_start() {
    let mut trio = Trio::new(second(), true);
    let at_start = trio.read(2, ReadLevel::Any);
    assert_eq!(trio.refusal(at_start), Some(RefusalReason::Behind));
    trio.ticks(60);
    let fresh = trio.read(2, ReadLevel::Any);
    assert!(trio.reply(fresh).is_some());
    let cut_at = trio.now_ms;
    trio.separate(0, 2);
    trio.separate(1, 2);
    let last = loop {
        let read = trio.read(2, ReadLevel::Any);
        if trio.reply(read).is_none() {
            assert_eq!(trio.refusal(read), Some(RefusalReason::Behind));
            break trio.now_ms;
        }
        trio.tick();
    };
    // Its last ReadIndex request was sent at most one probe interval before the partition.
    assert!((cut_at + 800..=cut_at + 1025).contains(&last), "{}", last - cut_at);
    trio.restart(1);
    let restarted = trio.read(1, ReadLevel::Any);
    assert_eq!(trio.refusal(restarted), Some(RefusalReason::Behind));
    trio.ticks(4);
    let again = trio.read(1, ReadLevel::Any);
    assert!(trio.reply(again).is_some(), "the leader answered it");
}

#[test]
fn r4_a_small_staleness_is_kept_without_a_break() {
    let reads = ReadOptions { max_staleness: Duration::from_millis(200), ..ReadOptions::default() };
    let mut trio = Trio::led(reads, true);
    for _ in 0..100 {
        trio.tick();
        let read = trio.read(2, ReadLevel::Any);
        assert!(trio.reply(read).is_some());
        assert!(trio.replica(2).status(trio.now(), trio.wall()).fresh, "the proxies are told so");
    }
}

#[test]
fn a_strong_read_at_a_follower_has_all_that_was_acknowledged_before_it() {
    let mut trio = Trio::led(second(), true);
    for round in 0..20 {
        let value = round.to_string();
        let write = trio.write(0, &value);
        trio.exchange();
        assert_eq!(trio.reply(write), Some("+OK\r\n"));
        let read = trio.read(1 + round % 2, ReadLevel::Strong);
        assert_eq!(trio.reply(read), None, "nobody was asked yet");
        trio.exchange();
        assert_eq!(trio.reply(read), Some(format!("${}\r\n{value}\r\n", value.len()).as_str()));
    }
}

#[test]
fn r1_a_follower_that_is_cut_off_hands_strong_reads_back_with_all_behind_them() {
    let mut trio = Trio::led(second(), true);
    trio.separate(0, 2);
    trio.separate(1, 2);
    let first = trio.read(2, ReadLevel::Strong);
    trio.ticks(10);
    let (later, other) =
        (trio.read(2, ReadLevel::Strong), trio.ask(2, &["GET", "k"], |h| (h.level, h.client) = (ReadLevel::Strong, 2)));
    trio.ticks(10);
    assert_eq!(trio.refusal(first), Some(RefusalReason::Behind));
    assert_eq!(trio.refusal(later), Some(RefusalReason::Superseded), "it would be answered before the one before it");
    assert_eq!(trio.refusal(other), None);
    trio.ticks(20);
    assert_eq!(trio.refusal(other), Some(RefusalReason::Behind));
    // By now it has noticed that there is no leader.
    let last = trio.read(2, ReadLevel::Strong);
    assert_eq!(trio.refusal(last), Some(RefusalReason::Behind));
}

#[test]
fn orphans_answer_any_only_where_that_is_wanted_and_only_without_a_leader() {
    for orphan_reads in [false, true] {
        let mut trio = Trio::led(ReadOptions { orphan_reads, ..second() }, true);
        trio.write(0, "1");
        trio.ticks(4);
        trio.separate(0, 2);
        trio.separate(1, 2);
        trio.ticks(60);
        let early = trio.read(2, ReadLevel::Any);
        assert_eq!(trio.refusal(early), Some(RefusalReason::Behind), "an election may be all there is");
        trio.ticks(80);
        let late = trio.read(2, ReadLevel::Any);
        assert_eq!(trio.reply(late).is_some(), orphan_reads);
        assert_eq!(trio.replica(2).status(trio.now(), trio.wall()).orphan, orphan_reads);
        assert_eq!(trio.replica(2).counts().orphan_reads, u64::from(orphan_reads));
        let session = trio.ask(2, &["GET", "k"], |head| head.floor = LogIndex(1000));
        assert_eq!(trio.refusal(session), Some(RefusalReason::Behind));
        trio.cut.clear();
        trio.ticks(60);
        assert!(!trio.replica(2).status(trio.now(), trio.wall()).orphan);
    }
}

#[test]
fn a_lease_answers_at_once_and_is_kept_alive_by_reads() {
    let mut trio = Trio::led(leases(), true);
    let first = trio.read(0, ReadLevel::Strong);
    assert_eq!(
        trio.reply(first).is_some(),
        trio.replica(0).reads().lease().holds(trio.replica(0).group().reign(), trio.now())
    );
    trio.exchange();
    for _ in 0..100 {
        trio.tick();
        let read = trio.read(0, ReadLevel::Strong);
        assert!(trio.reply(read).is_some());
        trio.exchange();
    }
    assert!(trio.replica(0).status(trio.now(), trio.wall()).leases);
    let write = trio.write(0, "1");
    trio.exchange();
    let read = trio.read(0, ReadLevel::Strong);
    assert!(trio.reply(write).is_some() && trio.reply(read) == Some("$1\r\n1\r\n"));

    let mut without = Trio::led(second(), true);
    let read = without.read(0, ReadLevel::Strong);
    assert!(without.reply(read).is_none(), "leases are off by default");
    trio.engines[0].peer_lost(&name(2), false);
    trio.tick();
    let read = trio.read(0, ReadLevel::Strong);
    assert!(trio.reply(read).is_none(), "a voter may have come back that keeps none");
}

#[test]
fn a_transfer_ends_the_lease_for_the_rest_of_the_term() {
    let mut trio = Trio::led(leases(), true);
    let read = trio.read(0, ReadLevel::Strong);
    trio.exchange();
    assert!(trio.reply(read).is_some());
    // The message that makes the other replica campaign is lost or late.
    trio.separate(0, 1);
    let to = trio.replica(1).id();
    trio.engines[0].replica_mut(SHARD).unwrap().group_mut().transfer(to);
    trio.exchange();
    trio.cut.clear();
    for _ in 0..60 {
        trio.tick();
        assert_eq!(trio.leaders(), [0]);
        let read = trio.read(0, ReadLevel::Strong);
        assert!(trio.reply(read).is_none());
        trio.exchange();
        assert!(trio.reply(read).is_some(), "the followers were asked");
    }
}

/// Whether a partitioned leader trusts its lease for too long while the others are notified or restarted.
fn lease_outlives_its_leader(honest: bool, fault: impl Fn(&mut Trio)) -> bool {
    (0..30).any(|offset| {
        let mut trio = Trio::led(leases(), honest);
        // The third node loses contact with the leader, and keeps campaigning.
        trio.separate(0, 2);
        trio.ticks(40 + offset);
        trio.read(0, ReadLevel::Strong);
        trio.exchange();
        trio.separate(0, 1);
        fault(&mut trio);
        let mut overlapped = false;
        for _ in 0..60 {
            trio.tick();
            overlapped |= trio.overlaps();
        }
        assert!(trio.leaders().iter().any(|node| *node != 0), "somebody leads in the end: {:?}", trio.leaders());
        overlapped
    })
}

#[test]
fn a_lease_ends_before_the_others_elect() {
    assert!(!lease_outlives_its_leader(true, |_| {}));
}

#[test]
fn a_voter_that_starts_again_does_not_vote_while_a_lease_may_rest_on_it() {
    assert!(!lease_outlives_its_leader(true, |trio| trio.restart(1)));
    assert!(lease_outlives_its_leader(false, |trio| trio.restart(1)), "or else this test would prove nothing");
}

#[test]
fn nobody_stands_early_because_a_node_refuses_connections_while_a_lease_may_rest_on_it() {
    let refuses = |trio: &mut Trio| (1..3).for_each(|node| trio.engines[node].peer_lost(&name(0), true));
    assert!(!lease_outlives_its_leader(true, refuses));
    assert!(lease_outlives_its_leader(false, refuses), "or else this test would prove nothing");
}

#[test]
fn r1_a_write_that_is_too_old_is_refused_before_a_later_one_of_its_client_is_taken() {
    let mut trio = Trio::led(second(), true);
    let (old, now) = (LogTime(trio.wall().0 - 61_000), trio.wall());
    let late = trio.write_named(0, 1, old, &["SET", "k", "first"]);
    assert_eq!(trio.refusal(late), Some(RefusalReason::Forgotten), "at once, so that what follows it can be refused");
    let fresh = trio.write_named(0, 2, now, &["SET", "k", "second"]);
    trio.exchange();
    assert_eq!(trio.reply(fresh), Some("+OK\r\n"));
}

#[test]
fn r9_no_proxy_is_told_that_it_is_much_later_than_the_log_says_and_what_it_is_told_is_not_old() {
    let mut trio = Trio::new(second(), true);
    // The leader has logged nothing yet, and another one may have an earlier clock.
    while trio.leaders() != [0] || trio.told_time(0) == LogTime(0) {
        let log_time = trio.replica(0).machine().log_time();
        assert!(trio.told_time(0).0 <= log_time.0 + NEWS_AHEAD_MS);
        trio.tick();
    }
    // A write during a long idle period is dated by the leader's clock.
    for _ in 0..100 {
        trio.ticks(40);
        let told = trio.told_time(0);
        assert!(told.0 + 1000 >= trio.wall().0, "{told:?} at {:?}", trio.wall());
    }
    let entries = trio.replica(0).group().last_index().0;
    assert!(entries < 20, "and hardly anything was logged for that: {entries}");
}
