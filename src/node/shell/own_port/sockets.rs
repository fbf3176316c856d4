//! The sockets of plain RESP clients. One task per socket reads, and the main thread's turn passes the requests on and writes the replies.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;

use super::{Clients, NodeFacts, new_clients};
use crate::net::tls::Stream;
use crate::net::{Entropy, Moment, descriptors, peer_of, spawn_local};
use crate::node::shell::runtime::{Node, SharedNode, handshake};
use crate::node::workers::{Batches, Outlet, Scope};
use crate::protocol::internal::frame::{Assembler, ReadLevel, split_frame};
use crate::protocol::reports::key_counts::KeyCounts;
use crate::protocol::reports::measures::LoadReport;
use crate::protocol::reports::users::UsersReport;
use crate::proxy::clients::{Action, Outbox, Session};
use crate::proxy::process::{AccessControl, ClientId, ClientRef, LoadMeter, Parameters, ServerState, ServerStats};
use crate::topology::{Database, SessionId, ShardId};

/// Maximum bytes per read, which are processed before the next client is served. Large requests are read in bigger chunks.
const READ_BYTES: usize = 16 * 1024;
/// A buffer that grew beyond this is freed once it is empty.
const KEEP_BYTES_MAX: usize = 1 << 20;

/// The node's plain RESP clients.
pub struct OwnPort {
    node: SharedNode,
    server_state: Arc<ServerState>,
    config_file: String,
    sockets: RefCell<Sockets>,
}

#[derive(Default)]
struct Sockets {
    /// Created with the first client.
    port: Option<Box<Port>>,
    list: SocketList,
    /// Clients opened since startup.
    opened: u64,
    load: Option<LoadReport>,
}

struct Port {
    clients: Clients,
    batches: Batches,
    responses: Vec<u8>,
    assembler: Assembler,
    meter: LoadMeter,
    /// Whether the node's statistics are being collected.
    is_counting: bool,
}

/// The sockets, indexed by client ID.
#[derive(Default)]
struct SocketList(Vec<Option<Socket>>);

struct Socket {
    serial: u64,
    stream: Rc<Stream>,
    /// Wakes the task that reads it.
    go_on: Rc<Notify>,
    /// Whether a task is waiting for the socket to become writable.
    waits: bool,
}

impl OwnPort {
    pub fn new(node: &SharedNode, memory_bytes_max: u64, config_path: Option<&std::path::Path>) -> Self {
        let config_file = config_path.map(|path| path.display().to_string()).unwrap_or_default();
        let parameters = Parameters::with(&[("maxmemory", memory_bytes_max.to_string())], &["maxmemory"]);
        let server_state = Arc::new(ServerState { parameters, ..ServerState::default() });
        Self { node: Rc::clone(node), server_state, config_file, sockets: RefCell::default() }
    }

    /// The clients' load in the last second. `None` if there has never been a client.
    pub fn load(&self) -> Option<LoadReport> {
        self.sockets.borrow().load.clone()
    }

    /// The number of the node's connections, including these clients.
    pub fn connection_count(&self, node: &Node) -> usize {
        node.connections().count() + self.sockets.borrow().clients().map_or(0, |clients| clients.client_count())
    }

    pub fn has_timeouts(&self) -> bool {
        self.sockets.borrow().clients().is_some_and(|clients| clients.backend().has_timeouts())
    }

    pub fn users_report(&self, now: Moment) -> UsersReport {
        self.sockets
            .borrow()
            .clients()
            .map(|clients| clients.core().env.process().access.report(now))
            .unwrap_or_default()
    }

    /// Serves one client until it disconnects or is closed.
    pub async fn serve(&self, stream: Rc<Stream>) {
        let go_on = Rc::new(Notify::new());
        let client = open(self, &stream, &go_on);
        loop {
            let is_read = wants_input(&mut self.sockets.borrow_mut(), client);
            match is_read {
                None => break,
                Some(false) => {
                    go_on.notified().await;
                    continue;
                }
                Some(true) => tokio::select! {
                    biased;
                    // It may have been closed.
                    () = go_on.notified() => continue,
                    _ = stream.readable() => {}
                },
            }
            read(&self.node.borrow(), &mut self.sockets.borrow_mut(), &stream, client);
            // A ready socket never suspends the task, so yield to keep a fast sender from starving the others.
            tokio::task::yield_now().await;
        }
        // The last replies are on their way; the client closes when it has read them.
        handshake::linger(&stream).await;
    }

    /// Takes the engines' responses, passes them new requests, and writes the replies.
    pub fn turn(self: &Rc<Self>, node: &Node) {
        let Sockets { port, list: sockets, .. } = &mut *self.sockets.borrow_mut();
        let Some(port) = port.as_deref_mut() else { return };
        let now = node.now();
        port.clients.keep_up(node.supervisor(), now);
        port.take_responses(node.supervisor().engines().own_port());
        let Port { clients, batches, .. } = port;
        loop {
            clients.run_deferred();
            for action in clients.take_actions() {
                carry_out(clients, sockets, action);
            }
            if !clients.with_backend(|backend, core| backend.send_requests(core, batches))
                && !clients.has_deferred_work()
            {
                break;
            }
        }
        node.supervisor().memory().limit(self.server_state.parameters.memory_limit_bytes());
        batches.post(now);
        let ids = clients.dirty_clients();
        ids.iter().for_each(|id| flush_one(clients, sockets, *id, self));
        clients.reuse_dirty_clients(ids);
        if clients.has_deferred_work() {
            node.wake();
        }
        let waiting = if port.is_counting { Vec::new() } else { port.clients.take_awaiting_facts() };
        if !waiting.is_empty() {
            port.is_counting = true;
            spawn_local(collect_facts(Rc::clone(self), waiting));
        }
    }

    /// Advances time for clients: ends pauses, and closes clients that do not read.
    pub fn tick(&self, node: &Node) {
        let sockets = &mut *self.sockets.borrow_mut();
        if let Some(Port { clients, meter, .. }) = sockets.port.as_deref_mut() {
            let now = node.now();
            clients.tick(now, node.wall());
            if let Some(load) = meter.is_due(now).then(|| meter.look(now)).flatten() {
                sockets.load = Some(load);
            }
        }
    }
}

impl Sockets {
    fn clients(&self) -> Option<&Clients> {
        self.port.as_ref().map(|port| &port.clients)
    }
}

impl SocketList {
    fn get(&mut self, id: ClientId) -> Option<&mut Socket> {
        self.0.get_mut(id.index())?.as_mut()
    }

    fn put(&mut self, id: ClientId, socket: Socket) {
        if self.0.len() <= id.index() {
            self.0.resize_with(id.index() + 1, || None);
        }
        // The previous socket with this ID may not have been closed yet.
        if let Some(before) = self.0[id.index()].replace(socket) {
            before.end();
        }
    }

    fn find(&mut self, client: ClientRef) -> Option<&mut Socket> {
        self.get(client.id).filter(|socket| socket.serial == client.serial)
    }

    fn close(&mut self, ClientRef { id, serial }: ClientRef) {
        let location =
            self.0.get_mut(id.index()).and_then(|location| location.take_if(|socket| socket.serial == serial));
        if let Some(socket) = location {
            socket.end();
        }
    }
}

impl Socket {
    /// Shuts down the write half. The reading task closes the socket.
    fn end(&self) {
        handshake::shut_down(&self.stream);
        self.go_on.notify_one();
    }
}

fn open(own_port: &OwnPort, stream: &Rc<Stream>, go_on: &Rc<Notify>) -> ClientRef {
    let (node, sockets) = (own_port.node.borrow(), &mut *own_port.sockets.borrow_mut());
    let (server_state, clock) = (&own_port.server_state, node.clock());
    let port = sockets.port.get_or_insert_with(|| {
        let mut access = AccessControl::awaiting(&node.file().users, false);
        access.is_open = node.keyring().load().is_open;
        let engines = node.supervisor().engines();
        let entropy = Entropy::system();
        let run_id = format!("{:032x}{:08x}", entropy.next_u128(), entropy.next() as u32);
        let constant = ServerStats {
            run_id: run_id.clone(),
            port: stream.socket().local_addr().map_or(0, |address| address.port()),
            config_file: own_port.config_file.clone(),
            ..ServerStats::default()
        };
        let clients = new_clients(Arc::clone(server_state), access, clock, SessionId(entropy.next_u128()), constant);
        let name = node.name().to_string();
        Box::new(Port {
            meter: LoadMeter::new(name, run_id, Arc::clone(clients.core().env.process()), Arc::clone(server_state)),
            clients,
            batches: Batches::new(engines.clone(), Arc::clone(engines.own_port())),
            responses: Vec::new(),
            assembler: Assembler::new(usize::MAX),
            is_counting: false,
        })
    });
    let clients = &mut port.clients;
    clients.at(clock.now());
    sockets.opened += 1;
    let serial = clients.core().env.process().client_id_base + sockets.opened;
    let session = Session::new(serial, ReadLevel::default(), clock.now());
    let id = clients.client_opened(session, Some(peer_of(stream.socket())), stream.socket().local_addr().ok());
    clients.client_certified(id, stream.has_peer_certificate(), || stream.peer_common_name());
    if clients.dirty_count() > 0 {
        node.wake();
    }
    // The socket was set up for a peer, which must never leave its input unread for long. A client may.
    let _ = descriptors::keep_while_alive(stream.socket(), server_state.parameters.keepalive());
    descriptors::limit_unsent(stream.socket());
    let (stream, go_on) = (Rc::clone(stream), Rc::clone(go_on));
    sockets.list.put(id, Socket { serial, stream, go_on, waits: false });
    ClientRef { id, serial }
}

/// Whether to read from a client. `None` if it is gone.
fn wants_input(sockets: &mut Sockets, client: ClientRef) -> Option<bool> {
    sockets.list.find(client)?;
    sockets.clients().map(|clients| clients.wants_input(client.id))
}

/// Reads and parses input.
fn read(node: &Node, sockets: &mut Sockets, stream: &Stream, client: ClientRef) {
    let Some(Port { clients, .. }) = sockets.port.as_deref_mut() else { return };
    clients.keep_up(node.supervisor(), node.now());
    match read_to(stream, clients, client.id) {
        Ok(0) => clients.client_ended(client.id),
        Ok(_) => {}
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
        Err(_) => {
            clients.client_broke(client.id);
            sockets.list.close(client);
        }
    }
    node.wake();
}

/// Reads once, either into the client's buffer for a large request, or into a scratch buffer that is parsed immediately.
fn read_to(stream: &Stream, clients: &mut Clients, id: ClientId) -> io::Result<usize> {
    thread_local! {
        static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
    }
    if let Some(kept) = clients.client_room(id) {
        let count = stream.try_read_buf(kept)?;
        if count > 0 {
            clients.client_read_on(id, count);
        }
        return Ok(count);
    }
    SCRATCH.with_borrow_mut(|scratch| {
        let count = stream.try_read(scratch)?;
        if count > 0 {
            clients.client_data(id, &scratch[..count]);
        }
        Ok(count)
    })
}

impl Port {
    fn take_responses(&mut self, outlet: &Outlet) {
        const OWN: &str = "an engine's frames are well formed";
        let mut has_more = true;
        while has_more {
            has_more = outlet.take(&mut self.responses);
            outlet.sent(self.responses.len());
            let mut rest = &self.responses[..];
            while let Some(frame) = split_frame(rest).expect(OWN) {
                rest = &rest[frame.consumed..];
                if let Some(message) = self.assembler.push(frame).expect(OWN) {
                    self.clients.receive_response(message.kind, message.payload).expect(OWN);
                }
                self.assembler.release();
            }
        }
        if self.responses.capacity() > KEEP_BYTES_MAX {
            self.responses = Vec::new();
        }
    }
}

fn carry_out(clients: &mut Clients, sockets: &mut SocketList, action: Action) {
    match action {
        Action::CloseClient(client) => sockets.close(client),
        Action::ResumeClient(id) => sockets.get(id).iter().for_each(|socket| socket.go_on.notify_one()),
        Action::ShowMonitors(lines) => clients.show_monitors(&lines.into()),
        Action::Kill(ids) => clients.kill(&ids),
        Action::Pause(until, writes_only) => clients.pause(until, writes_only),
        Action::Unblock(unblock) => clients.unblock(unblock),
        // Only backends with connections emit these.
        Action::Connect(..)
        | Action::ConnectInTurn(..)
        | Action::Probe(..)
        | Action::Disconnect(_)
        | Action::Redirect(_)
        | Action::Fence(_)
        | Action::CatalogLearned(_)
        | Action::Export(..)
        | Action::CollectViews(..) => {}
    }
}

/// Collects the node's statistics from its engines, and resumes the clients that wait for them. It waits for a stalled engine too,
/// because a partial count would be a wrong reply.
async fn collect_facts(own_port: Rc<OwnPort>, waiting: Vec<ClientRef>) {
    let shared = &own_port.node;
    let databases: Vec<_> =
        shared.borrow().supervisor().catalog().map(|it| it.spread).unwrap_or_default().databases().collect();
    let asked = databases.clone();
    let count = move |Scope { engine, now, wall, .. }: Scope<'_>| {
        let keyspaces = || engine.replicas().filter_map(|replica| replica.keyspace());
        let led = engine.replicas().filter(|replica| replica.shard() != ShardId::CATALOG && replica.group().leads());
        let keys_of = |database: &Database| {
            let counts = engine.replicas().filter_map(|replica| {
                let keyspace = replica.keyspace()?;
                let mean_ttl_ms = keyspace.mean_ttl_ms(*database, replica.log().clock_at(now, wall));
                Some(KeyCounts { mean_ttl_ms, ..keyspace.keys_of(*database) })
            });
            counts.sum()
        };
        let keys: Vec<KeyCounts> = asked.iter().map(keys_of).collect();
        let bytes: u64 = keyspaces().map(|keyspace| keyspace.counted_bytes()).sum();
        (keys, bytes, led.map(|replica| replica.group().members().acknowledging()).min())
    };
    let calls: Vec<_> = {
        let node = shared.borrow();
        node.supervisor().views().in_use().map(|engine| node.call_engine(engine, count.clone())).collect()
    };
    let mut counted = Vec::new();
    for call in calls {
        counted.extend(call.await);
    }
    let node = shared.borrow();
    let keys_of = |at: usize| counted.iter().map(|(keys, ..)| keys[at]).sum();
    let facts = NodeFacts {
        uptime: node.now().since(Moment::default()),
        connections: own_port.connection_count(&node) as u64,
        data_bytes: counted.iter().map(|(_, bytes, _)| bytes).sum(),
        memory: node.supervisor().memory_report(),
        keys: databases.iter().enumerate().map(|(at, database)| (database.number().into(), keys_of(at))).collect(),
        replicas_acknowledging: counted.iter().filter_map(|(.., followers)| *followers).min().unwrap_or(0),
    };
    if let Some(port) = &mut own_port.sockets.borrow_mut().port {
        port.is_counting = false;
        port.clients.facts_collected(waiting, facts);
    }
    node.wake();
}

fn flush_one(clients: &mut Clients, sockets: &mut SocketList, id: ClientId, own_port: &Rc<OwnPort>) {
    let Some(socket) = sockets.get(id).filter(|socket| !socket.waits) else { return };
    let client = ClientRef { id, serial: socket.serial };
    // The client may only be waiting for this flush in order to be closed.
    let mut sent = 0;
    while let Some(output) = clients.client_output(id) {
        if output.is_empty() && sent > 0 {
            return;
        }
        match write_once(&socket.stream, output) {
            Ok(count) => {
                clients.client_sent(id, count);
                if count == 0 {
                    return;
                }
                sent += count;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                socket.waits = true;
                return drop(spawn_local(flush_later(Rc::clone(own_port), Rc::clone(&socket.stream), client)));
            }
            Err(_) => {
                clients.client_broke(id);
                return sockets.close(client);
            }
        }
    }
}

async fn flush_later(own_port: Rc<OwnPort>, stream: Rc<Stream>, client: ClientRef) {
    let _ = stream.writable().await;
    let (node, sockets) = (own_port.node.borrow(), &mut *own_port.sockets.borrow_mut());
    let Some(Port { clients, .. }) = sockets.port.as_deref_mut() else { return };
    if let Some(socket) = sockets.list.find(client) {
        socket.waits = false;
        clients.at(node.now());
        flush_one(clients, &mut sockets.list, client.id, &own_port);
        node.wake();
    }
}

fn write_once(stream: &Stream, output: &Outbox) -> io::Result<usize> {
    match output.contiguous() {
        Some([]) => Ok(0),
        Some(bytes) => stream.try_write(bytes),
        None => output.with_slices(|slices| stream.try_write_vectored(slices)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::Duration;

    use super::*;

    async fn socket(serial: u64) -> (std::net::TcpStream, Socket) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let client = std::net::TcpStream::connect(listener.local_addr().expect("it listens")).expect("it accepts");
        let (stream, _) = listener.accept().await.expect("somebody connected");
        (client, Socket { serial, stream: Rc::new(stream.into()), go_on: Rc::new(Notify::new()), waits: false })
    }

    #[tokio::test]
    async fn the_previous_socket_is_closed_when_its_id_is_reused() {
        let (mut sockets, id) = (SocketList::default(), ClientId(1));
        let ((mut client, first), (_other, second)) = (socket(1).await, socket(2).await);
        // The reading task holds these references too.
        let (stream, go_on) = (Rc::clone(&first.stream), Rc::clone(&first.go_on));
        sockets.put(id, first);
        sockets.put(id, second);
        tokio::time::timeout(Duration::from_secs(20), go_on.notified()).await.expect("its task is woken");
        assert_eq!(client.read(&mut [0]).expect("it was closed in order"), 0);
        drop(stream);
        sockets.close(ClientRef { id, serial: 1 });
        assert!(sockets.get(id).is_some_and(|socket| socket.serial == 2), "the close was for the previous client");
    }
}
