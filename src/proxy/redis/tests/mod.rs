//! The frontend among servers that do as the story says: no socket, no clock, every byte through the real buffers.

mod advertised;
mod breaks;
mod databases;
mod edits;
mod lanes;
mod leaders;
mod learned;
mod messages;
mod own;
mod probes;
mod refusals;
mod stories;
mod undeclared;

use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use crate::net::{Clock, Moment};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::OutageErrors;
use crate::protocol::resp::request::{Limits, Span, parse_first, write_array};
use crate::proxy::clients::{Action, Outbox, SLICES_MAX, Session};
use crate::proxy::frontend::RedisFrontend;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{
    ClientId, HealthTimes, NodeIndex, OrderLimit, Process, ServerState, ServerStats, Settings, Shared, WorkerLimits,
    WorkerStats,
};
use crate::topology::{GroupsConfig, LogTime, SessionId, ShardsFile, Slot};

/// Two groups of two servers; the first of each leads.
const FILE: &str = "version = 1
[[shard]]
name = 'a'
kind = 'redis'
servers = ['h:1', 'h:2']
[[shard]]
name = 'b'
kind = 'redis'
servers = ['h:3', 'h:4']
";

/// What a server of Redis 8.4 says of `MSETEX`.
const MSETEX: &str = "*1 *10 $6 msetex :-4 *2 +write +denyoom :0 :0 :0 *0 *0 *1 *6 $5 flags *2 +OW +update $12 begin_search *4 $4 type $5 index \
    $4 spec *2 $5 index :1 $9 find_keys *4 $4 type $6 keynum $4 spec *6 $9 keynumidx :0 $8 firstkey :1 $7 keystep :2 *0 ";

/// A server of a few commands.
#[derive(Debug, Default)]
struct Server {
    dead: bool,
    /// It takes what comes and does nothing.
    frozen: bool,
    replica: bool,
    loading: bool,
    cluster: bool,
    /// What it says to `HELLO`, or closes the connection if that is empty.
    refuses_hello: Option<&'static str>,
    /// What it says to all that comes first on a connection that is opened from now on.
    refuses_connections: Option<&'static str>,
    connects: usize,
    replicas: usize,
    values: BTreeMap<String, String>,
    /// What other databases than number 0 have.
    others: BTreeMap<u32, BTreeMap<String, String>>,
    /// The commands that it executed.
    done: Vec<String>,
    next_id: i64,
    /// What connections were unblocked, by their ids.
    unblocked: Vec<i64>,
    about: About,
    /// Who leads, if it is a sentinel.
    names: Option<&'static str>,
    /// The leader's run ID, as a sentinel knows it.
    names_run: &'static str,
    /// Its run ID.
    run: &'static str,
    /// Its replication ID.
    history: &'static str,
    /// A script runs.
    busy: bool,
    /// It closes each connection when it has said what it is.
    hangs_up: bool,
}

/// What a server says of itself.
#[derive(Debug, Default)]
struct About {
    version: Option<&'static str>,
    /// Its commands: name, flags, range of keys.
    commands: Vec<(&'static str, &'static str, [i64; 3])>,
    /// How often it was asked for those.
    asked: usize,
}

#[derive(Debug, Default)]
struct Socket {
    addr: String,
    id: i64,
    resp3: bool,
    /// Nothing that is sent on it arrives any more.
    cut: bool,
    refused: Option<&'static str>,
    input: Vec<u8>,
    replies: VecDeque<u8>,
    database: u32,
    /// Whether messages come on it.
    listens: bool,
    queued: Option<Vec<Vec<String>>>,
    watched: Vec<(String, Option<String>)>,
    blocked: Option<Vec<String>>,
}

struct World {
    frontend: RedisFrontend,
    now: Moment,
    servers: BTreeMap<String, Server>,
    sockets: BTreeMap<u32, Socket>,
    outputs: BTreeMap<ClientId, Vec<u8>>,
    closed: Vec<ClientId>,
    next_client: u64,
    /// How many bytes one read brings.
    read_bytes_max: usize,
    /// Connections to this server take so many bytes more and break then.
    breaks_after: Option<(String, usize)>,
    is_dns_down: bool,
    /// Addresses that lead to others, in their turn.
    leads_to: BTreeMap<&'static str, Vec<&'static str>>,
}

fn config(text: &str) -> Arc<GroupsConfig> {
    match ShardsFile::parse(text, "test").unwrap() {
        ShardsFile::Groups(config) => Arc::new(config),
        ShardsFile::Cluster(_) => panic!("no file of Redis shards"),
    }
}

/// A key of the first group, and one of the second.
fn keys() -> (String, String) {
    let of =
        |wanted: bool| (0..).map(|i| format!("k{i}")).find(|k| (Slot::of_key(k.as_bytes()).number() < 8192) == wanted);
    (of(true).unwrap(), of(false).unwrap())
}

impl World {
    fn with(file: &str, limits: WorkerLimits) -> Self {
        Self::with_state(file, limits, ServerState::default())
    }

    fn with_state(file: &str, limits: WorkerLimits, state: ServerState) -> Self {
        let settings = Settings {
            limits,
            request_limits: Limits::default(),
            order: Some(OrderLimit::OFF),
            outage_errors: OutageErrors::default(),
            health: HealthTimes::default(),
            zone: None,
            name: "test".to_owned(),
            workers: 1,
            seed: 42,
            session: SessionId(1),
        };
        let stats = Arc::new(WorkerStats::default());
        let process = Arc::new(Process::new(vec![stats.clone()], ServerStats::default(), Clock::system()));
        let shared = Shared { stats, process, server_state: Arc::new(state) };
        let mut world = Self {
            frontend: RedisFrontend::new(settings, shared, Moment::default()),
            now: Moment::default(),
            servers: BTreeMap::new(),
            sockets: BTreeMap::new(),
            outputs: BTreeMap::new(),
            closed: Vec::new(),
            next_client: 1,
            read_bytes_max: usize::MAX,
            breaks_after: None,
            leads_to: BTreeMap::new(),
            is_dns_down: false,
        };
        let config = config(file);
        for shard in &config.shards {
            for (at, addr) in shard.servers.iter().enumerate() {
                let replicas = if at == 0 { shard.servers.len() - 1 } else { 0 };
                world.servers.insert(addr.to_string(), Server { replica: at > 0, replicas, ..Server::default() });
            }
        }
        world.frontend.follow(&config);
        world.pass(1);
        world.pass(1);
        assert!(world.frontend.is_ready());
        world
    }

    fn new() -> Self {
        Self::with(FILE, WorkerLimits::default())
    }

    fn server(&mut self, addr: &str) -> &mut Server {
        self.servers.get_mut(addr).unwrap()
    }

    /// Advances time, and processes the resulting events.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(10) {
            self.now = self.now + Duration::from_millis(ms.min(10));
            self.frontend.tick(self.now, LogTime(1));
            self.turn();
        }
    }

    fn turn(&mut self) {
        loop {
            self.frontend.at(self.now);
            self.frontend.run_deferred();
            let actions = self.frontend.take_actions();
            let busy = !actions.is_empty();
            actions.into_iter().for_each(|order| self.carry_out(order));
            let nodes = self.frontend.dirty_nodes();
            let clients = self.frontend.dirty_clients();
            if !busy && nodes.is_empty() && clients.is_empty() && !self.frontend.has_deferred_work() {
                return;
            }
            for node in &nodes {
                self.flush_node(*node);
            }
            for key in clients {
                let Some(output) = self.frontend.client_output(key) else { continue };
                let bytes = drain(output);
                self.outputs.entry(key).or_default().extend_from_slice(&bytes);
                self.frontend.client_sent(key, bytes.len());
            }
            nodes.into_iter().for_each(|node| self.answer(node));
        }
    }

    fn carry_out(&mut self, order: Action) {
        match order {
            Action::ConnectInTurn(node, addr, turn, _) => {
                let led = self.leads_to.get(addr.as_str()).map(|addrs| addrs[turn % addrs.len()].to_owned());
                let addr = led.unwrap_or(addr);
                if self.is_dns_down {
                    self.frontend.with_backend(|backend, _| backend.note_stale_address(node));
                }
                match self.servers.get_mut(&addr) {
                    Some(server) if !server.dead => {
                        (server.next_id, server.connects) = (server.next_id + 1, server.connects + 1);
                        let refused = server.refuses_connections;
                        let socket = Socket { addr, id: server.next_id, refused, ..Socket::default() };
                        self.sockets.insert(node.0, socket);
                        self.frontend.node_connected(node);
                    }
                    _ => self.frontend.node_lost(node, &LinkError::Socket("connection refused".to_owned())),
                }
            }
            Action::Disconnect(node) => drop(self.sockets.remove(&node.0)),
            Action::CloseClient(client) => self.closed.push(client.id),
            Action::Unblock(unblock) => self.frontend.unblock(unblock),
            _ => {}
        }
    }

    fn flush_node(&mut self, node: NodeIndex) {
        let Some(socket) = self.sockets.get_mut(&node.0) else { return };
        let mut bytes = drain(self.frontend.node_output(node));
        let mut breaks = false;
        if let Some((addr, left)) = &mut self.breaks_after
            && *addr == socket.addr
        {
            breaks = bytes.len() >= *left;
            bytes.truncate(*left);
            *left -= bytes.len();
        }
        self.frontend.node_sent(node, bytes.len());
        if socket.cut {
            bytes.clear();
        }
        socket.input.extend_from_slice(&bytes);
        if breaks {
            self.breaks_after = None;
            self.execute(node.0);
            self.break_socket(node.0);
        }
    }

    /// A server carries out what came on a connection, and its answers arrive.
    fn answer(&mut self, node: NodeIndex) {
        self.execute(node.0);
        while let Some(socket) = self.sockets.get_mut(&node.0).filter(|socket| !socket.replies.is_empty()) {
            let count = socket.replies.len().min(self.read_bytes_max);
            let bytes: Vec<u8> = socket.replies.drain(..count).collect();
            self.frontend.node_data(node, &bytes);
        }
        let hangs_up = |socket: &Socket| self.servers[&socket.addr].hangs_up;
        if self.sockets.get(&node.0).is_some_and(hangs_up) {
            self.break_socket(node.0);
        }
    }

    fn execute(&mut self, node: u32) {
        let Some(socket) = self.sockets.get_mut(&node) else { return };
        let Some(server) = self.servers.get_mut(&socket.addr).filter(|server| !server.frozen) else { return };
        let mut spans: Vec<Span> = Vec::new();
        while socket.blocked.is_none()
            && let Ok(end) = parse_first(&socket.input, &mut spans)
        {
            let text = |span: &Span| {
                String::from_utf8_lossy(&socket.input[span.start as usize..span.end as usize]).into_owned()
            };
            let words: Vec<String> = spans.iter().map(text).collect();
            socket.input.drain(..end);
            let is_hello = words[0] == "HELLO";
            let reply = match socket.refused.or(server.refuses_hello.filter(|_| is_hello)) {
                Some("") => return self.break_socket(node),
                Some(text) => format!("-{text}\r\n"),
                None => server.take_in_database(socket, words),
            };
            socket.replies.extend(reply.into_bytes());
        }
    }

    /// All connections to a server break.
    fn break_server(&mut self, addr: &str) {
        let of: Vec<u32> =
            self.sockets.iter().filter(|(_, socket)| socket.addr == addr).map(|(node, _)| *node).collect();
        of.into_iter().for_each(|node| self.break_socket(node));
        self.turn();
    }

    fn break_socket(&mut self, node: u32) {
        self.sockets.remove(&node);
        self.frontend.node_lost(NodeIndex(node), &LinkError::Socket("connection reset by peer".to_owned()));
    }

    /// A server carries out all that it has got, and goes on.
    fn thaw(&mut self, addr: &str) {
        self.server(addr).frozen = false;
        let of: Vec<u32> =
            self.sockets.iter().filter(|(_, socket)| socket.addr == addr).map(|(node, _)| *node).collect();
        of.into_iter().for_each(|node| self.answer(NodeIndex(node)));
        self.turn();
    }

    /// The second server of a group leads, and the first follows it.
    fn fail_over(&mut self, from: &str, to: &str) {
        let (values, others) = (self.server(from).values.clone(), self.server(from).others.clone());
        *self.server(from) = Server { replica: true, next_id: 100, ..std::mem::take(self.server(from)) };
        let successor = self.server(to);
        (successor.replica, successor.replicas, successor.values, successor.others) = (false, 1, values, others);
    }

    fn client(&mut self) -> ClientId {
        self.client_at(ReadLevel::Session)
    }

    fn client_at(&mut self, level: ReadLevel) -> ClientId {
        let session = Session::new(self.next_client, level, self.now);
        self.next_client += 1;
        self.frontend.client_opened(session, None, None)
    }

    /// A client sends requests, one a line, as one piece.
    fn send(&mut self, client: ClientId, lines: &str) {
        let mut bytes = Vec::new();
        for line in lines.lines() {
            write_array(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
        }
        self.frontend.at(self.now);
        self.frontend.client_data(client, &bytes);
        self.turn();
    }

    /// What a client has received since the last call.
    fn heard(&mut self, client: ClientId) -> String {
        String::from_utf8(self.outputs.remove(&client).unwrap_or_default())
            .unwrap()
            .replace("\r\n", " ")
            .trim()
            .to_owned()
    }

    fn asks(&mut self, client: ClientId, lines: &str) -> String {
        self.send(client, lines);
        self.heard(client)
    }

    fn done(&mut self, addr: &str) -> Vec<String> {
        std::mem::take(&mut self.server(addr).done)
    }
}

fn drain(outbox: &Outbox) -> Vec<u8> {
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = outbox.slices(&mut slices);
    slices[..count].iter().flat_map(|slice| slice.iter().copied()).collect()
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

impl Server {
    fn take_in_database(&mut self, socket: &mut Socket, words: Vec<String>) -> String {
        let database = socket.database;
        if database == 0 {
            return self.take(socket, words);
        }
        let others = self.others.remove(&database).unwrap_or_default();
        let own = std::mem::replace(&mut self.values, others);
        let reply = self.take(socket, words);
        self.others.insert(database, std::mem::replace(&mut self.values, own));
        reply
    }

    fn take(&mut self, socket: &mut Socket, words: Vec<String>) -> String {
        let name = words[0].to_ascii_uppercase();
        match name.as_str() {
            "MULTI" => socket.queued = Some(Vec::new()),
            "EXEC" => return self.exec(socket),
            _ if socket.queued.is_some() => {
                if self.is_write(&name) && self.replica {
                    socket.queued.as_mut().unwrap().push(vec!["REFUSED".to_owned()]);
                    return "-READONLY You can't write against a read only replica.\r\n".to_owned();
                }
                socket.queued.as_mut().unwrap().push(words);
                return "+QUEUED\r\n".to_owned();
            }
            _ => return self.run(socket, &words),
        }
        "+OK\r\n".to_owned()
    }

    fn exec(&mut self, socket: &mut Socket) -> String {
        let queued = socket.queued.take().unwrap();
        let changed = socket.watched.drain(..).any(|(key, value)| self.values.get(&key).cloned() != value);
        if queued.iter().any(|words| words[0] == "REFUSED") {
            return "-EXECABORT Transaction discarded because of previous errors.\r\n".to_owned();
        }
        if changed {
            return if socket.resp3 { "_\r\n".to_owned() } else { "*-1\r\n".to_owned() };
        }
        let replies: Vec<String> = queued.iter().map(|words| self.run(socket, words)).collect();
        format!("*{}\r\n{}", replies.len(), replies.concat())
    }

    fn is_write(&self, name: &str) -> bool {
        matches!(name, "SET" | "INCR" | "DEL" | "MSET" | "RPUSH" | "BLPOP")
    }

    fn run(&mut self, socket: &mut Socket, words: &[String]) -> String {
        let name = words[0].to_ascii_uppercase();
        let null = if socket.resp3 { "_\r\n" } else { "$-1\r\n" };
        if self.busy && name != "HELLO" {
            return "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n"
                .to_owned();
        }
        let always = match name.as_str() {
            "SENTINEL" if words[1] == "MASTER" => {
                let (host, port) = self.names.and_then(|addr| addr.split_once(':')).unwrap_or_default();
                let words = ["ip", host, "port", port, "runid", self.names_run];
                Some(format!("*6\r\n{}", words.map(bulk).concat()))
            }
            "ROLE" if self.replica => {
                Some("*5\r\n$5\r\nslave\r\n$1\r\nh\r\n:1\r\n$9\r\nconnected\r\n:7\r\n".to_owned())
            }
            "ROLE" => {
                Some(format!("*3\r\n$6\r\nmaster\r\n:7\r\n*{}\r\n{}", self.replicas, "*0\r\n".repeat(self.replicas)))
            }
            "SELECT" => Some(match words[1].parse() {
                Ok(number) if number < 16 => {
                    socket.database = number;
                    "+OK\r\n".to_owned()
                }
                _ => "-ERR DB index is out of range\r\n".to_owned(),
            }),
            "HELLO" => {
                socket.resp3 = true;
                Some("%1\r\n$5\r\nproto\r\n:3\r\n".to_owned())
            }
            "INFO" if words.len() == 1 || words[1] == "server" => Some(bulk(&format!(
                "redis_version:{}\r\nrun_id:{}\r\nmaster_replid:{}\r\nmaxmemory_policy:allkeys-lru\r\n",
                self.about.version.unwrap_or("7.0.1"),
                self.run,
                self.history
            ))),
            "SENTINEL" => {
                let named = self.names.and_then(|addr| addr.split_once(':'));
                named.map(|(host, port)| format!("*2\r\n{}{}", bulk(host), bulk(port)))
            }
            "CLIENT" if words[1] == "ID" && self.about.version.is_some_and(|version| version.starts_with('4')) => {
                let known = "LIST | KILL | GETNAME | SETNAME | PAUSE | REPLY";
                Some(format!("-ERR Syntax error, try CLIENT ({known})\r\n"))
            }
            "CLIENT" if words[1] == "ID" => Some(format!(":{}\r\n", socket.id)),
            "COMMAND" => {
                self.about.asked += 1;
                if words[2].eq_ignore_ascii_case("msetex") {
                    return MSETEX.replace(' ', "\r\n");
                }
                Some(match self.about.commands.iter().find(|(name, ..)| *name == words[2]) {
                    None => "*1\r\n*-1\r\n".to_owned(),
                    Some((name, flags, [first, last, step])) => {
                        let count = flags.matches('+').count();
                        let head = format!("*1\r\n*6\r\n{}:-1\r\n*{count}\r\n{flags}\r\n", bulk(name));
                        format!("{head}:{first}\r\n:{last}\r\n:{step}\r\n")
                    }
                })
            }
            "CLIENT" => {
                self.unblocked.push(words[2].parse().unwrap());
                Some(":1\r\n".to_owned())
            }
            _ => None,
        };
        if let Some(reply) = always {
            return reply;
        }
        if self.loading {
            return "-LOADING Redis is loading the dataset in memory\r\n".to_owned();
        }
        if self.cluster {
            return "-MOVED 1 h:9\r\n".to_owned();
        }
        if self.replica && self.is_write(&name) {
            return "-READONLY You can't write against a read only replica.\r\n".to_owned();
        }
        if name != "PING" {
            self.done.push(words.join(" "));
        }
        let key = words.get(1).cloned().unwrap_or_default();
        match name.as_str() {
            "GET" => self.values.get(&key).map_or_else(|| null.to_owned(), |value| bulk(value)),
            "MGET" => {
                let values: Vec<String> = words[1..]
                    .iter()
                    .map(|key| self.values.get(key).map_or_else(|| null.to_owned(), |value| bulk(value)))
                    .collect();
                format!("*{}\r\n{}", values.len(), values.concat())
            }
            "SET" => {
                self.values.insert(key, words[2].clone());
                "+OK\r\n".to_owned()
            }
            "MSET" => {
                words[1..].chunks(2).for_each(|pair| drop(self.values.insert(pair[0].clone(), pair[1].clone())));
                "+OK\r\n".to_owned()
            }
            "INCR" => {
                let value = self.values.get(&key).map_or(0, |value| value.parse::<i64>().unwrap()) + 1;
                self.values.insert(key, value.to_string());
                format!(":{value}\r\n")
            }
            "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" | "UNSUBSCRIBE" if key != "secret" => {
                socket.listens = true;
                format!("*3\r\n{}{}:1\r\n", bulk(&name.to_lowercase()), bulk(&key))
            }
            "SUBSCRIBE" => "-NOPERM this user has no permissions to access one of the channels\r\n".to_owned(),
            "EVALSHA_RO" if self.values.contains_key(&key) => bulk(&key),
            "EVALSHA_RO" => "-NOSCRIPT No matching script. Please use EVAL.\r\n".to_owned(),
            "DEL" => format!(":{}\r\n", words[1..].iter().filter(|key| self.values.remove(*key).is_some()).count()),
            "INFO" => bulk(&format!("# Keyspace\r\ndb0:keys={},expires=1,avg_ttl=5\r\n", self.values.len())),
            "DBSIZE" => format!(":{}\r\n", self.values.len()),
            "SCAN" if words[1] == "0" => format!("*2\r\n$1\r\n5\r\n*1\r\n{}", bulk(self.values.keys().next().unwrap())),
            "SCAN" => "*2\r\n$1\r\n0\r\n*0\r\n".to_owned(),
            "WATCH" => {
                let watched = words[1..].iter().map(|key| (key.clone(), self.values.get(key).cloned()));
                socket.watched.extend(watched);
                "+OK\r\n".to_owned()
            }
            "UNWATCH" => {
                socket.watched.clear();
                "+OK\r\n".to_owned()
            }
            "BLPOP" => {
                socket.blocked = Some(words.to_vec());
                String::new()
            }
            _ => "-ERR unknown command\r\n".to_owned(),
        }
    }
}
