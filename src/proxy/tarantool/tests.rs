//! A router with two groups, `a` on servers 1 to 3 and `b` on server 4. The tests play its client, its links and its clock.

use std::sync::Arc;
use std::time::Duration;

use super::buffers::Outbox;
use super::history::CUT_OFF_AFTER;
use super::link::REPLY_BYTES_MAX;
use super::replies::{Replies, UNKNOWN_OUTCOME};
use super::roles::Heartbeat;
use super::router::{CallRouter, LinkAction, RECONNECT_PAUSE, UNANSWERED_MAX, UNREAD_BYTES_MAX};
use super::routes::{RouteTable, ServerId};
use super::session::{LOGIN_MAX, REQUEST_BYTES_MAX, Session};
use crate::net::Moment;
use crate::protocol::tarantool::features::Features;
use crate::protocol::tarantool::frame::Frame;
use crate::protocol::tarantool::info::{Endpoint, RUNNING, ServerInfo, Upstream};
use crate::protocol::tarantool::login::Salt;
use crate::protocol::tarantool::msgpack::Packer;
use crate::protocol::tarantool::{ErrorCode, key, kind, shutdown};
use crate::topology::{GroupsConfig, ShardsFile};

const FILE: &str = "version = 1
    tarantool = { username = 'u', password = 'p', leader = ['put'], replica = ['peek'], keyless = ['take', 'size'] }
    shard = [{ name = 'a', kind = 'tarantool', servers = ['h:1', 'h:2', 'h:3'] },
             { name = 'b', kind = 'tarantool', servers = ['h:4'] }]";
const IN_A: &str = "cat";
const IN_B: &str = "ann";
const SALT: Salt = Salt([1; 32]);
const DEADLINE: Duration = Duration::from_secs(3);

fn config(text: &str) -> Arc<GroupsConfig> {
    let ShardsFile::Groups(config) = ShardsFile::parse(text, "f").unwrap() else { panic!("{text}") };
    Arc::new(config)
}

fn call(sync: u64, procedure: &str, key: &str) -> Vec<u8> {
    let body = Packer::body(2).number(key::PROCEDURE).text(procedure).number(key::ARGUMENTS).array(1).text(key);
    Frame::new(kind::CALL, sync, &body.0).to_request()
}

fn drain(output: &mut Outbox) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !output.front().is_empty() {
        bytes.extend_from_slice(output.front());
        output.advance(output.front().len());
    }
    bytes
}

/// Empties a buffer, and returns the `sync`, the type or error code, and the error text of each frame.
fn frames(output: &mut Outbox) -> Vec<(u64, u32, String)> {
    let bytes = drain(output);
    let mut rest = &bytes[..];
    let frames = std::iter::from_fn(|| Frame::split(&mut rest, usize::MAX).unwrap());
    frames.map(|frame| (frame.sync, frame.kind & !kind::ERROR, frame.error_text().unwrap_or_default())).collect()
}

struct Fixture {
    table: RouteTable,
    router: CallRouter,
    now: Moment,
    /// Those of servers 1 to 4.
    features: [Features; 4],
}

impl Fixture {
    fn anonymous() -> Self {
        let table = RouteTable::new(config(FILE), 1);
        let now = Moment::default();
        let replies = Replies { output: Outbox::default(), stats: Arc::default() };
        let router = CallRouter::new(Arc::new(table.routes().clone()), Session::new(SALT, now), replies, DEADLINE, 1);
        let mut fixture = Self { table, router, now, features: Default::default() };
        fixture.servers("wrrw");
        fixture
    }

    fn new() -> Self {
        let mut fixture = Self::anonymous();
        fixture.request(kind::AUTH, &SALT.login(&fixture.table.routes().table));
        assert_eq!(fixture.replies(), [(0, kind::OK)]);
        fixture
    }

    /// Each server is writable (`w`), read-only (`r`), cut off from its peers (`c`), the writable founder of another replica set
    /// (`f`), with broken replication (`b`), stopping (`s`) or silent.
    fn servers(&mut self, states: &str) {
        for (id, state) in (1..).zip(states.chars()) {
            let upstream = |other| match state {
                _ if other == id => Upstream::Off,
                'b' => Upstream::Off,
                'c' => Upstream::Reconnecting,
                _ => Upstream::Following,
            };
            let info = ServerInfo {
                uuid: id.to_string(),
                status: RUNNING.to_owned(),
                is_read_only: "rcb".contains(state),
                replica_set: Some((state == 'f').to_string()),
                features: self.features[id as usize - 1],
                members: (1..=3).map(|other| (other.to_string(), upstream(other))).collect(),
                ..ServerInfo::default()
            };
            let heartbeat = match state {
                '-' => Heartbeat::Silent("down".to_owned()),
                's' => Heartbeat::Stopping,
                _ => Heartbeat::Answered(info),
            };
            self.table.record(ServerId(id), heartbeat, self.now);
        }
        self.router.follow(Arc::new(self.table.routes().clone()), self.now);
        self.input(&[]);
    }

    fn servers_for(&mut self, states: &str, span: Duration) {
        self.servers(states);
        self.servers(states);
        self.now = self.now + span;
        self.servers(states);
    }

    /// The bytes that are written to an open link.
    fn written(&mut self, server: u64) -> Vec<u8> {
        drain(self.router.link_output(ServerId(server)).unwrap())
    }

    fn shutdown_event(&mut self, server: u64, is_stopping: bool) {
        let body = Packer::body(1).number(key::EVENT_DATA).boolean(is_stopping).0;
        self.router.link_input(ServerId(server), &Frame::new(kind::EVENT, 0, &body).to_request(), self.now);
    }

    fn input(&mut self, bytes: &[u8]) {
        self.router.advance(bytes, self.now);
    }

    fn request(&mut self, kind: u32, body: &[u8]) {
        self.input(&Frame::new(kind, 0, body).to_request());
    }

    fn call(&mut self, sync: u64, procedure: &str, key: &str) {
        self.input(&call(sync, procedure, key));
    }

    /// Lets the time pass that the router asks for.
    fn sleep(&mut self, expected: Duration) {
        assert_eq!(self.router.wake_at(self.now), Some(self.now + expected));
        self.now = self.now + expected;
        self.input(&[]);
    }

    /// Opens the wanted links, and returns the server and `sync` of each call that is written.
    fn sent(&mut self) -> Vec<(u64, u64)> {
        while let Some(action) = self.router.next_action() {
            if let LinkAction::Open(server) = action {
                self.router.link_opened(server, Ok(()), self.now);
            }
        }
        self.input(&[]);
        let written = |id| {
            self.router.link_output(ServerId(id)).map(frames).into_iter().flatten().map(move |(sync, ..)| (id, sync))
        };
        (1..=4).flat_map(written).collect()
    }

    fn answer(&mut self, server: u64, kind: u32, sync: u64) {
        self.router.link_input(ServerId(server), &Frame::new(kind, sync, &[]).reply_head(), self.now);
        self.input(&[]);
    }

    fn replies(&mut self) -> Vec<(u64, u32)> {
        frames(self.router.client_output()).into_iter().map(|(sync, code, _)| (sync, code)).collect()
    }

    #[track_caller]
    fn expect_error(&mut self, sync: u64, start: &str, part: &str) {
        let replies = frames(self.router.client_output());
        let is_right =
            matches!(&replies[..], [(own, 32, text)] if *own == sync && text.starts_with(start) && text.contains(part));
        assert!(is_right, "{replies:?}");
    }
}

#[test]
fn calls_go_by_their_key_and_replies_come_in_any_order() {
    let mut test = Fixture::new();
    for byte in [call(1, "put", IN_A), call(2, "put", IN_B), call(1, "put", IN_A), call(3, "put", IN_A)].concat() {
        test.input(&[byte]);
    }
    assert_eq!(test.sent(), [(1, 1), (1, 1), (1, 3), (4, 2)]);
    assert_eq!(test.router.wake_at(test.now), None, "a sent call has no deadline");
    test.answer(1, kind::OK, 3);
    test.answer(1, kind::PUSH, 1);
    test.answer(1, kind::OK, 1);
    assert_eq!(test.replies(), [(3, kind::OK), (1, kind::PUSH), (1, kind::OK)]);
    test.router.link_broke(ServerId(1), test.now);
    test.expect_error(1, UNKNOWN_OUTCOME, "");
}

#[test]
fn no_call_is_sent_twice() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.call(2, "put", IN_A);
    assert_eq!(test.sent(), [(1, 1), (1, 2)]);
    test.servers("rwrw");
    test.answer(1, ErrorCode::ReadOnly.kind(), 2);
    assert_eq!(test.sent(), []);
    assert_eq!(test.replies(), [(2, 7)], "a demoted server finishes its calls");
    test.servers("-rrw");
    assert_eq!(test.replies(), [], "silence may be a long procedure");
    test.servers("-wrw");
    test.expect_error(1, UNKNOWN_OUTCOME, "");
    assert_eq!(test.sent(), []);
    assert_eq!(test.table.routes().leader_changes, 1);
}

#[test]
fn a_call_waits_for_a_leader_until_its_deadline_and_delays_no_other() {
    let mut test = Fixture::new();
    test.servers("wwrw");
    test.call(1, "put", IN_A);
    test.call(2, "put", IN_B);
    assert_eq!(test.sent(), [(4, 2)]);
    test.sleep(DEADLINE);
    test.expect_error(1, "UNAVAILABLE", "writable, and none is used: h:1, h:2");
    test.call(3, "put", IN_A);
    test.servers("rwrw");
    test.call(4, "put", IN_A);
    assert_eq!(test.sent(), [(2, 3), (2, 4)]);
}

#[test]
fn a_link_that_fails_to_open_is_retried_and_named() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    assert_eq!(test.router.next_action(), Some(LinkAction::Open(ServerId(1))));
    test.router.link_opened(ServerId(1), Err("refused".to_owned()), test.now);
    assert_eq!(test.sent(), []);
    test.sleep(RECONNECT_PAUSE);
    test.sleep(DEADLINE - RECONNECT_PAUSE);
    test.expect_error(1, "UNAVAILABLE", "(h:1: refused)");
    assert_eq!(test.router.next_action(), Some(LinkAction::Open(ServerId(1))));
    assert_eq!(test.router.next_action(), None);
}

#[test]
fn a_client_keeps_its_replica_and_falls_back_to_the_leader() {
    let mut test = Fixture::new();
    for (states, server) in [("w-rw", 3), ("wrrw", 3), ("-rrw", 3), ("-r-w", 2), ("w--w", 1)] {
        test.servers(states);
        test.input(&call(1, "peek", IN_A).repeat(20));
        assert_eq!(test.sent(), [(server, 1); 20], "{states}");
    }
}

#[test]
fn a_read_leaves_a_replica_that_refuses_its_link() {
    let mut test = Fixture::new();
    test.servers("w-rw");
    test.call(1, "peek", IN_A);
    test.servers("wrrw");
    let mut tried = Vec::new();
    for _ in 0..20 {
        while let Some(action) = test.router.next_action() {
            if let LinkAction::Open(server) = action {
                tried.push(server);
                test.router.link_opened(server, Err(String::new()), test.now);
            }
        }
        test.sleep(RECONNECT_PAUSE);
    }
    assert!(tried.contains(&ServerId(2)));
}

#[test]
fn keyless_calls_rotate_through_the_groups_with_slots_and_a_leader() {
    let mut test = Fixture::new();
    let twice = call(1, "take", "").repeat(2);
    test.input(&twice);
    assert_eq!(test.sent(), [(1, 1), (4, 1)]);
    test.input(&[call(1, "take", ""), call(2, "size", "")].concat().repeat(2));
    let sent = test.sent();
    assert!(sent.contains(&(1, 1)) && sent.contains(&(4, 1)), "each procedure has its own turn");
    test.servers("rrrw");
    test.input(&twice);
    assert_eq!(test.sent(), [(4, 1); 2]);
    test.table.follow(config(&FILE.replace("'b',", "'b', weight = 0,")));
    test.servers("wrrw");
    test.input(&twice);
    assert_eq!(test.sent(), [(1, 1); 2]);
}

#[test]
fn an_edit_applies_to_an_open_connection() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.call(2, "put", IN_B);
    assert_eq!(test.sent().len(), 2);
    test.table.follow(config(&FILE.replace("h:4", "h:5").replace("put", "add").replace("'p'", "'q'")));
    test.servers("wrrw");
    test.expect_error(2, UNKNOWN_OUTCOME, "");
    test.call(3, "put", IN_A);
    test.call(4, "add", IN_A);
    assert_eq!(test.replies(), [(3, 33)]);
    assert_eq!(test.sent(), [(1, 4)]);
}

#[test]
fn a_client_without_a_login_reaches_no_server_and_is_disconnected() {
    let mut test = Fixture::anonymous();
    test.request(kind::AUTH, &Salt([2; 32]).login(&test.table.routes().table));
    test.call(1, "put", IN_A);
    for kind in [kind::WATCH, kind::PING, kind::ID, kind::SELECT] {
        test.request(kind, &[]);
    }
    assert_eq!(test.replies(), [(0, 47), (1, 42), (0, 0), (0, 0), (0, 48)]);
    assert_eq!(test.sent(), []);
    test.input(&call(1, "put", IN_A).repeat(100));
    assert!(!test.router.reads_client());
    assert!(!test.router.is_finished());
    test.sleep(LOGIN_MAX);
    assert!(test.router.is_finished());
}

#[test]
fn a_frame_above_its_limit_is_refused_by_its_length() {
    for (mut test, bytes) in [(Fixture::anonymous(), 4096), (Fixture::new(), REQUEST_BYTES_MAX)] {
        test.input(&Frame::new(kind::CALL, 7, &vec![0; bytes]).request_head());
        test.input(&[]);
        assert_eq!(test.replies(), [(7, 20)]);
        assert!(test.router.is_finished());
    }
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.sent();
    test.router.link_input(ServerId(1), &Frame::new(kind::OK, 1, &vec![0; REPLY_BYTES_MAX]).reply_head(), test.now);
    test.expect_error(1, UNKNOWN_OUTCOME, "64 MiB");
    assert!(!test.router.is_finished());
}

#[test]
fn unanswered_calls_pause_the_client() {
    let mut test = Fixture::new();
    test.input(&call(1, "put", IN_A).repeat(UNANSWERED_MAX + 2));
    assert_eq!(test.sent().len(), UNANSWERED_MAX);
    for _ in 0..2 {
        test.answer(1, kind::OK, 1);
        assert_eq!(test.sent(), [(1, 1)]);
        assert!(!test.router.reads_client());
    }
    test.answer(1, kind::OK, 1);
    assert!(test.router.reads_client());
}

#[test]
fn calls_behind_a_full_link_pause_the_client_and_expire_unsent() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.sent();
    let long = format!("{{{IN_A}}}{}", "x".repeat(8 << 20));
    test.call(2, "put", &long);
    test.call(3, "put", &long);
    assert!(!test.router.reads_client());
    assert!(test.router.held_bytes() > 16 << 20);
    test.sleep(DEADLINE);
    test.expect_error(3, "UNAVAILABLE", "h:1");
    assert_eq!(test.sent(), [(1, 2)]);
    assert!(test.router.held_bytes() < 1000);
}

#[test]
fn unread_replies_pause_the_client_and_its_links() {
    let mut test = Fixture::new();
    test.input(&Frame::new(kind::PING, 0, &[]).to_request().repeat(50_000));
    assert!(!test.router.reads_client() && !test.router.reads_links());
    assert!(test.router.client_output().unwritten_bytes() < UNREAD_BYTES_MAX + 100);
    let first = test.replies().len();
    test.input(&[]);
    assert_eq!(first + test.replies().len(), 50_000);
}

#[test]
fn a_drain_finishes_open_calls_and_sends_no_new_ones() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.router.drain();
    test.call(2, "put", IN_A);
    test.expect_error(2, "UNAVAILABLE", "shutting down");
    assert_eq!(test.sent(), [(1, 1)]);
    assert!(!test.router.is_finished());
    test.answer(1, kind::OK, 1);
    assert!(test.router.is_finished());
}

#[test]
fn another_replica_set_leads_only_once_no_listed_server_counts_for_the_old_one() {
    let mut test = Fixture::new();
    test.servers("f--w");
    test.call(1, "put", IN_A);
    assert_eq!(test.sent(), []);
    test.sleep(DEADLINE);
    test.expect_error(1, "UNAVAILABLE", "h:1: it belongs to another replica set");
    test.servers("ffww");
    test.call(2, "put", IN_A);
    assert_eq!(test.sent(), [(3, 2)]);
    test.table.follow(config(&FILE.replace(", 'h:2', 'h:3'", "")));
    assert_eq!(test.table.routes().groups[0].leader, Ok(ServerId(1)));
}

#[test]
fn a_replica_that_broke_before_its_leader_was_lost_stays_unused() {
    let mut test = Fixture::new();
    test.servers_for("wrcw", Duration::from_secs(10));
    // The healthy replica notices the loss before the proxy does.
    test.servers_for("wccw", Duration::from_millis(100));
    test.servers_for("-ccw", Duration::from_secs(60));
    assert_eq!(test.table.routes().groups[0].replicas, [ServerId(2)]);
}

#[test]
fn a_replica_whose_replication_stopped_just_before_the_loss_stays_unused() {
    let mut test = Fixture::new();
    test.servers_for("wrrw", Duration::from_secs(10));
    test.servers_for("wrbw", Duration::from_millis(100));
    test.servers_for("-cbw", Duration::from_secs(1));
    assert_eq!(test.table.routes().groups[0].replicas, [ServerId(2)]);
}

#[test]
fn replicas_stay_in_use_if_a_leader_is_lost_after_its_first_heartbeat() {
    let mut test = Fixture::new();
    // The first server followed the earlier leader only until 10 s ago.
    test.servers_for("cwcw", Duration::from_secs(10));
    let mut follower = test.table.routes().servers[&ServerId(1)].heartbeat.info().unwrap().clone();
    follower.members[2].1 = Upstream::Following;
    let winner = ServerInfo { uuid: "3".to_owned(), is_read_only: false, ..follower.clone() };
    for (id, heartbeat) in
        [(2, Heartbeat::Stopping), (1, Heartbeat::Answered(follower)), (3, Heartbeat::Answered(winner))]
    {
        test.table.record(ServerId(id), heartbeat, test.now);
    }
    test.servers("c--w");
    assert_eq!(test.table.routes().groups[0].replicas, [ServerId(1)]);
}

#[test]
fn calls_end_at_a_former_leader_only_if_it_does_not_follow_the_new_one() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.sent();
    test.servers_for("crrw", 10 * CUT_OFF_AFTER);
    test.servers_for("cwrw", CUT_OFF_AFTER / 2);
    test.servers_for("rwrw", 10 * CUT_OFF_AFTER);
    assert_eq!(test.replies(), []);
    test.servers_for("cwrw", CUT_OFF_AFTER);
    test.expect_error(1, UNKNOWN_OUTCOME, "");
}

#[test]
fn a_new_link_replaces_the_idle_one_to_a_former_leader() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_A);
    test.sent();
    test.answer(1, kind::OK, 1);
    test.servers("rwrw");
    test.call(2, "put", IN_A);
    let actions = Vec::from_iter(std::iter::from_fn(|| test.router.next_action()));
    assert_eq!(actions, [LinkAction::Close(ServerId(1)), LinkAction::Open(ServerId(2))]);
    assert_eq!(test.table.routes().links_per_client, 3);
}

#[test]
fn a_call_of_the_older_type_keeps_its_type() {
    let mut test = Fixture::new();
    test.call(1, "put", IN_B);
    test.sent();
    let newer = call(2, "put", IN_B);
    let older = Frame { kind: kind::CALL_16, ..Frame::split(&mut &newer[..], 100).unwrap().unwrap() }.to_request();
    test.input(&older);
    assert_eq!(test.written(4), older);
}

/// Group `a` runs Tarantool 3, and `b` 2.10. Call 0 is running on server 1.
fn with_modern_servers() -> Fixture {
    let mut test = Fixture::new();
    test.features = [Features::ENCODINGS.union(Features::WATCHERS); 4];
    test.features[3] = Features::parse(b"\x81\x55\x92\x02\x03");
    test.servers("wrrw");
    test.call(0, "put", IN_A);
    assert_eq!(test.sent().len(), 2, "WATCH and ID");
    test.shutdown_event(1, false);
    assert_eq!(test.written(1), shutdown::watch_request());
    test.answer(1, kind::OK, 0);
    assert_eq!(test.written(1), call(0, "put", IN_A));
    assert_eq!(test.replies(), []);
    test
}

#[test]
fn a_client_is_offered_the_common_features_and_its_own_reach_even_an_open_link() {
    let mut test = with_modern_servers();
    test.request(kind::ID, b"\x81\x55\x93\x00\x02\x08");
    assert!(drain(test.router.client_output()).ends_with(b"\x55\x91\x02"));
    test.call(1, "put", IN_A);
    assert_eq!(test.written(1), Frame::new(kind::ID, 1, b"\x82\x54\x07\x55\x93\x02\x03\x08").to_request());
    test.answer(1, kind::OK, 0);
    test.answer(1, kind::OK, 1);
    assert_eq!(test.replies(), [(0, kind::OK)]);
    assert_eq!(test.written(1), call(1, "put", IN_A));
}

#[test]
fn a_stopping_server_gets_no_new_call_and_its_link_closes_after_the_last_reply() {
    let mut test = with_modern_servers();
    test.shutdown_event(1, true);
    test.call(1, "put", IN_A);
    assert_eq!(test.sent(), []);
    test.servers_for("swrw", 2 * DEADLINE / 3);
    assert_eq!(test.router.next_action(), Some(LinkAction::Open(ServerId(2))));
    test.answer(1, kind::OK, 0);
    assert_eq!(test.replies(), [(0, kind::OK)]);
    assert_eq!(test.router.next_action(), Some(LinkAction::Close(ServerId(1))));
}

/// A lone writable server with this UUID and port.
fn answer_from(uuid: &str, port: u16) -> (Endpoint, Heartbeat) {
    let endpoint = Endpoint { uuid: uuid.to_owned(), address: ([10, 0, 0, 1], port).into() };
    let info = ServerInfo {
        uuid: uuid.to_owned(),
        status: RUNNING.to_owned(),
        endpoint: Some(endpoint.clone()),
        ..ServerInfo::default()
    };
    (endpoint, Heartbeat::Answered(info))
}

#[test]
fn links_go_only_to_the_server_that_heartbeats_have_checked_for_their_group() {
    let mut table = RouteTable::new(config(&FILE.replace(", 'h:2', 'h:3'", "")), 1);
    let [a, b] = [ServerId(1), ServerId(2)];
    let now = Moment::default();
    table.record(a, answer_from("first", 1).1, now);
    table.record(b, answer_from("second", 2).1, now);
    let check = table.routes().servers[&a].check.clone();
    assert!(check.admit(&answer_from("first", 1).0).is_ok() && !check.take_doubt());
    assert!(check.admit(&answer_from("second", 2).0).is_err() && check.take_doubt());

    table.record(a, answer_from("second", 2).1, now);
    let problem = table.routes().problem().unwrap();
    assert!(problem.contains("a server of shard b answers at its address"), "{problem}");
    assert!(check.take_doubt() && table.routes().servers[&b].check.take_doubt());

    // A copy of the other server's data has its UUID, but is another server.
    table.record(a, answer_from("second", 3).1, now);
    assert_eq!(table.routes().problem(), None);
    assert!(!table.routes().keeps_links(a), "the links to the first server are closed");
    assert!(table.routes().keeps_links(b));
}
