//! A client of a node's own port, and replicas that answer when the test says so.

use super::backend::OwnReplicas;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::backend::{NodeFacts, Sent};
use super::{Clients, new_clients};
use crate::net::{Clock, Moment};
use crate::node::options::EngineOptions;
use crate::node::supervisor::Supervisor;
use crate::protocol::internal::frame::{HEADER_BYTES, Kind, ReadLevel, Refusal, RefusalReason, ReplyHead};
use crate::protocol::internal::request_kind::{ReadKind, RequestKind, WriteKind};
use crate::protocol::reports::key_counts::KeyCounts;
use crate::proxy::clients::Session;
use crate::proxy::process::ClientId;
use crate::topology::{Catalog, ClusterId, Level, LogIndex, NodeName, ReplicaId, SessionId, ShardsConfig};

struct Port {
    supervisor: Supervisor,
    clients: Clients,
    client: ClientId,
}

impl Port {
    fn new(shards: &[&str]) -> Self {
        let mut text = "version = 1\n[[node]]\nname = \"n1\"\naddr = \"h:1\"\n".to_owned();
        shards.iter().for_each(|name| text += &format!("[[shard]]\nname = \"{name}\"\nnodes = [\"n1\"]\n"));
        let file = ShardsConfig::parse(&text, "f").unwrap();
        let catalog = Arc::new(Catalog::found(ClusterId(1), 0, &file, &BTreeMap::new()));
        let (mut supervisor, _) = Supervisor::new(NodeName::new("n1"), EngineOptions::default(), 1, 0);
        supervisor.adopt_catalog(catalog);
        let mut clients = new_clients(
            Arc::default(),
            crate::proxy::process::AccessControl::default(),
            &Clock::system(),
            SessionId(0),
            crate::proxy::process::ServerStats::default(),
        );
        let client = clients.client_opened(Session::new(1, ReadLevel::Session, Moment::default()), None, None);
        Self { supervisor, clients, client }
    }

    /// Requests that go to replicas after this was said.
    fn say(&mut self, text: &str) -> Vec<Sent> {
        let clients = &mut self.clients;
        clients.keep_up(&self.supervisor, Moment::default());
        clients.client_data(self.client, text.as_bytes());
        self.sent()
    }

    fn sent(&mut self) -> Vec<Sent> {
        let clients = &mut self.clients;
        let (uptime, keys) =
            (Duration::from_secs(9), [(0, KeyCounts { all: 5, expiring: 1, mean_ttl_ms: 0 })].into_iter().collect());
        let (connections, data_bytes, memory) = (3, 0, Default::default());
        clients.run_deferred();
        let waiting = clients.take_awaiting_facts();
        let facts = NodeFacts { uptime, connections, data_bytes, memory, keys, replicas_acknowledging: 1 };
        clients.facts_collected(waiting, facts);
        std::iter::from_fn(|| clients.with_backend(OwnReplicas::next_request)).collect()
    }

    fn answer(&mut self, sent: &Sent, index: u64, reply: &str) {
        let mut payload = Vec::new();
        ReplyHead { id: sent.head.id, index: LogIndex(index) }.encode(&mut payload);
        payload.extend_from_slice(reply.as_bytes());
        self.clients.receive_response(Kind::Reply, &payload).unwrap();
    }

    fn refuse(&mut self, sent: &Sent, reason: RefusalReason, leader: Option<ReplicaId>) {
        let mut frame = Vec::new();
        Refusal { id: sent.head.id, reason, leader, moved: None }.put(&mut frame);
        self.clients.receive_response(Kind::Refusal, &frame[HEADER_BYTES..]).unwrap();
    }

    fn heard(&mut self) -> String {
        let clients = &mut self.clients;
        let output = clients.client_output(self.client).and_then(|output| output.contiguous());
        let text = String::from_utf8(output.unwrap_or_default().to_vec()).unwrap();
        clients.client_sent(self.client, text.len());
        text
    }
}

#[test]
fn a_write_goes_when_the_reads_before_it_are_answered_and_later_reads_follow_it() {
    let mut port = Port::new(&["a"]);
    let first = port.say("GET k\r\nSET k 1\r\nGET k\r\nPING\r\n");
    assert_eq!(first.len(), 1);
    assert_eq!(first[0].head.kind, RequestKind::Read(ReadKind::default()));
    port.answer(&first[0], 7, "$-1\r\n");
    let rest = port.sent();
    assert_eq!(
        rest.iter().map(|sent| sent.head.kind).collect::<Vec<_>>(),
        [
            RequestKind::Write(WriteKind::Command(None)),
            RequestKind::Read(ReadKind { after_writes: true, covers: false, is_checked: false })
        ]
    );
    assert_eq!(rest[1].head.floor, LogIndex(7));
    port.answer(&rest[1], 8, "$1\r\n1\r\n");
    assert_eq!(port.heard(), "$-1\r\n");
    port.answer(&rest[0], 8, "+OK\r\n");
    assert_eq!(port.heard(), "+OK\r\n$1\r\n1\r\n+PONG\r\n");
    port.answer(&rest[0], 8, "+OK\r\n");
    assert_eq!(port.heard(), "", "an answer that comes twice finds nothing");
}

#[test]
fn a_refusal_names_the_leader_where_one_is_known() {
    let mut port = Port::new(&["a"]);
    let replica: ReplicaId = port.supervisor.catalog().unwrap().data_shards()[0].replicas[0].id;
    let sent = port.say("GET 123456789\r\nGET k\r\nGET k\r\n");
    port.refuse(&sent[0], RefusalReason::NotLeader, Some(replica));
    port.refuse(&sent[1], RefusalReason::Busy, Some(replica));
    port.refuse(&sent[2], RefusalReason::NotOwner, None);
    let heard = port.heard();
    let lines: Vec<&str> = heard.split("\r\n").collect();
    let slot = 0xcbf4_3926_u32 % 16384;
    assert_eq!(lines[0], format!("-MOVED {slot} h:1"));
    assert!(!lines[1].contains("MOVED") && !lines[2].contains("MOVED") && lines.len() == 4, "{heard}");
}

#[test]
fn a_request_is_of_one_shard_and_nobody_waits_to_pop() {
    let mut port = Port::new(&["a", "b"]);
    assert!(port.say("MGET a b c d e f g h\r\nDBSIZE\r\nBLPOP k 0\r\nSCAN 7777777777777777\r\n").is_empty());
    let heard = port.heard();
    let errors: Vec<&str> = heard.split("\r\n").collect();
    assert!(errors[0].starts_with("-CROSSSLOT"), "{heard}");
    assert_eq!(errors[1], "-ERR this command concerns every shard: ask a proxy");
    assert_eq!(errors[2], "-ERR blocking pops need a proxy: a node's own port waits only for streams");
    assert_eq!(Port::new(&["a"]).say("MGET a b c d\r\nDBSIZE\r\nSCAN 0\r\n").len(), 3, "there is one shard");
}

#[test]
fn info_tells_what_the_node_has() {
    let mut port = Port::new(&["a"]);
    assert!(port.say("INFO\r\nPING\r\n").is_empty());
    let heard = port.heard();
    for line in ["uptime_in_seconds:9", "connected_clients:3", "db0:keys=5,expires=1", "pontoon_process:node"] {
        assert!(heard.contains(line), "{line} is not in {heard}");
    }
    assert!(heard.ends_with("\r\n+PONG\r\n"));
}

#[test]
fn a_client_that_waits_for_replicas_is_answered_after_its_writes() {
    let mut port = Port::new(&["a"]);
    let sent = port.say("SET k 1\r\nWAIT 1 0\r\n");
    port.answer(&sent[0], 5, "+OK\r\n");
    assert!(port.sent().is_empty());
    assert_eq!(port.heard(), "+OK\r\n:1\r\n");
}

#[test]
fn what_is_set_for_the_node_is_set_after_what_came_before() {
    let mut port = Port::new(&["a"]);
    let sent = port.say("SET k 1\r\nCONFIG SET maxmemory 1\r\n");
    let taken = |port: &Port| port.clients.core().env.stats().requests.get();
    assert_eq!((sent.len(), taken(&port)), (1, 1), "else the limit would be that of the write before it");
    port.answer(&sent[0], 1, "+OK\r\n");
    assert!(port.sent().is_empty());
    assert_eq!(taken(&port), 2);
}

#[test]
fn what_a_client_asked_that_has_gone_is_awaited_by_nobody() {
    let mut port = Port::new(&["a"]);
    port.supervisor.adopt_level(Level::NEWEST);
    let sent = port.say("XREAD BLOCK 0 STREAMS s 0\r\n");
    assert_eq!(port.clients.with_backend(|backend, _| backend.waits.take_abandoned()), []);
    port.clients.client_broke(port.client);
    port.sent();
    assert_eq!(
        port.clients.with_backend(|backend, _| backend.waits.take_abandoned()),
        [(sent[0].head.shard, sent[0].head.id)]
    );
    port.answer(&sent[0], 1, "*-1\r\n");
}

#[test]
fn a_long_pipeline_is_sent_in_rounds_that_follow_the_size_of_its_replies() {
    let mut port = Port::new(&["a"]);
    let first = port.say(&"GET k\r\n".repeat(1000));
    first.iter().for_each(|sent| port.answer(sent, 7, "$-1\r\n"));
    let second = port.sent();
    assert_eq!((first.len(), second.len()), (32, 128));
    let large = format!("$262144\r\n{}\r\n", "x".repeat(262_144));
    second.iter().for_each(|sent| port.answer(sent, 7, &large));
    assert_eq!(port.sent().len(), 32, "as many as make 8 MiB");
}
