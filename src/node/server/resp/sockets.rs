//! The sockets of plain RESP clients. One task per socket reads, and the node's turn writes the replies.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::spawn_local;

use super::{Clients, NodeFacts, answer_requests, new_clients};
use crate::frontend::access::AccessControl;
use crate::frontend::connection::outbox::Outbox;
use crate::frontend::stats::load::LoadMeter;
use crate::frontend::{Action, ClientId, ClientRef, Session};
use crate::net::tls::Stream;
use crate::net::{Entropy, Moment};
use crate::node::engine::Engine;
use crate::node::server::{Node, SharedNode, handshake};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::reports::measures::LoadReport;
use crate::topology::{SessionId, ShardId};

/// Maximum bytes per read, which are processed before the next client is served. Large requests are read in bigger chunks.
const READ_BYTES: usize = 16 * 1024;

/// The sockets, indexed by client ID.
#[derive(Default)]
pub struct Sockets {
    list: Vec<Option<Socket>>,
    /// Clients opened since startup.
    opened: u64,
    /// Measures their load. Created with the first client.
    meter: Option<Box<LoadMeter>>,
    load: Option<LoadReport>,
}

struct Socket {
    serial: u64,
    stream: Rc<Stream>,
    /// Wakes the task that reads it.
    go_on: Rc<Notify>,
    /// Whether a task is waiting for the socket to become writable.
    waits: bool,
}

impl Sockets {
    /// The clients' load in the last second. `None` if there has never been a client.
    pub const fn load(&self) -> Option<&LoadReport> {
        self.load.as_ref()
    }

    fn get(&mut self, id: ClientId) -> Option<&mut Socket> {
        self.list.get_mut(id.index())?.as_mut()
    }

    fn put(&mut self, id: ClientId, socket: Socket) {
        if self.list.len() <= id.index() {
            self.list.resize_with(id.index() + 1, || None);
        }
        // The previous socket with this ID may not have been closed yet.
        if let Some(before) = self.list[id.index()].replace(socket) {
            before.end();
        }
    }

    fn find(&mut self, client: ClientRef) -> Option<&mut Socket> {
        self.get(client.id).filter(|socket| socket.serial == client.serial)
    }

    fn close(&mut self, ClientRef { id, serial }: ClientRef) {
        let place = self.list.get_mut(id.index()).and_then(|place| place.take_if(|socket| socket.serial == serial));
        if let Some(socket) = place {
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

/// Serves one client until it disconnects or is closed.
pub async fn serve(shared: &SharedNode, stream: Rc<Stream>) {
    let go_on = Rc::new(Notify::new());
    let client = open(&mut shared.borrow_mut(), &stream, &go_on);
    loop {
        let is_read = wants_input(&mut shared.borrow_mut(), client);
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
        read(&mut shared.borrow_mut(), &stream, client);
        // A ready socket never suspends the task, so yield to keep a fast sender from starving the others.
        tokio::task::yield_now().await;
    }
    // The last replies are on their way; the client closes when it has read them.
    handshake::linger(&stream).await;
}

fn open(node: &mut Node, stream: &Rc<Stream>, go_on: &Rc<Notify>) -> ClientRef {
    let (server_state, clock) = (&node.server_state, &node.clock);
    let clients = node.connections.clients.get_or_insert_with(|| {
        let access = AccessControl::awaiting(&node.file.borrow().users, false);
        Box::new(new_clients(Arc::clone(server_state), access, clock, SessionId(Entropy::system().next_u128())))
    });
    clients.at(clock.now());
    node.sockets.meter.get_or_insert_with(|| {
        let (name, run_id) = (node.name.to_string(), format!("{:032x}", Entropy::system().next_u128()));
        Box::new(LoadMeter::new(name, run_id, Arc::clone(clients.env.process()), Arc::clone(server_state)))
    });
    node.sockets.opened += 1;
    let serial = node.sockets.opened;
    let session = Session::new(serial, ReadLevel::default(), clock.now());
    let id = clients.client_opened(session, stream.socket().peer_addr().ok(), stream.socket().local_addr().ok());
    let (stream, go_on) = (Rc::clone(stream), Rc::clone(go_on));
    node.sockets.put(id, Socket { serial, stream, go_on, waits: false });
    ClientRef { id, serial }
}

/// Whether to read from a client. `None` if it is gone.
fn wants_input(node: &mut Node, client: ClientRef) -> Option<bool> {
    node.sockets.find(client)?;
    node.connections.clients.as_ref().map(|clients| clients.wants_input(client.id))
}

/// Reads input and executes the requests.
fn read(node: &mut Node, stream: &Stream, client: ClientRef) {
    let Some(clients) = &mut node.connections.clients else { return };
    clients.keep_up(&node.engine, node.clock.now());
    match read_to(stream, clients, client.id) {
        Ok(0) => clients.client_ended(client.id),
        Ok(_) => {}
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
        Err(_) => {
            clients.client_broke(client.id);
            node.sockets.close(client);
        }
    }
    work(node);
    node.wake.notify_one();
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

/// Executes client requests and the resulting actions until no client can make progress.
pub fn work(node: &mut Node) {
    let times = (node.clock.now(), node.clock.wall());
    let connections = node.connections.len() as u64;
    while let Some(clients) = &mut node.connections.clients {
        clients.keep_up(&node.engine, times.0);
        clients.go_on(|| count(&node.engine, connections, times.0));
        node.engine.memory().limit(node.server_state.parameters.memory_limit_bytes());
        for action in clients.take_actions() {
            carry_out(clients, &mut node.sockets, action);
        }
        let has_asked = answer_requests(&mut node.engine, &mut node.connections, times);
        if has_asked {
            // The engine has something to do.
            node.wake.notify_one();
        }
        if !has_asked && node.connections.clients.as_ref().is_none_or(|clients| !clients.is_unsettled()) {
            return;
        }
    }
}

fn carry_out(clients: &mut Clients, sockets: &mut Sockets, action: Action) {
    match action {
        Action::CloseClient(client) => sockets.close(client),
        Action::ResumeClient(id) => sockets.get(id).iter().for_each(|socket| socket.go_on.notify_one()),
        Action::ShowMonitors(lines) => clients.show_monitors(&lines.into()),
        Action::Kill(ids) => clients.kill(&ids),
        Action::Pause(until, writes_only) => clients.pause(until, writes_only),
        Action::Unblock(id, how) => clients.unblock(id, how),
        // Only backends with connections emit the first seven, and only one of several workers emits the last.
        Action::Connect(..)
        | Action::ConnectInTurn(..)
        | Action::Probe(..)
        | Action::Disconnect(_)
        | Action::Redirect(_)
        | Action::CatalogLearned(_)
        | Action::Export(..)
        | Action::CollectViews(..) => {}
    }
}

fn count(engine: &Engine, connections: u64, now: Moment) -> NodeFacts {
    let keyspaces = || engine.replicas().filter_map(|replica| replica.keyspace());
    let led = engine.replicas().filter(|replica| replica.shard() != ShardId::CATALOG && replica.group().leads());
    let databases = engine.catalog().map(|catalog| catalog.spread).unwrap_or_default().databases();
    let keys = databases.map(|it| (it.number().into(), keyspaces().map(|keyspace| keyspace.keys_of(it)).sum()));
    NodeFacts {
        uptime: now.since(Moment::default()),
        connections,
        data_bytes: keyspaces().map(|keyspace| keyspace.usage().bytes).sum(),
        memory: engine.memory().report(),
        keys: keys.collect(),
        replicas_acknowledging: led.map(|replica| replica.group().members().acknowledging()).min().unwrap_or(0),
    }
}

/// Advances time for clients: ends pauses, and closes clients that do not read.
pub fn tick(node: &mut Node) {
    if let Some(clients) = &mut node.connections.clients {
        let now = node.clock.now();
        clients.tick(now, node.clock.wall());
        if let Some(load) = node.sockets.meter.as_mut().filter(|meter| meter.is_due(now)).and_then(|it| it.look(now)) {
            node.sockets.load = Some(load);
        }
    }
}

pub fn flush(node: &mut Node, shared: &SharedNode) {
    let Some(clients) = &mut node.connections.clients else { return };
    let ids = clients.dirty_clients();
    ids.iter().for_each(|id| flush_one(clients, &mut node.sockets, *id, shared));
    clients.reuse_dirty_clients(ids);
    if clients.is_unsettled() {
        node.wake.notify_one();
    }
}

fn flush_one(clients: &mut Clients, sockets: &mut Sockets, id: ClientId, shared: &SharedNode) {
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
                return drop(spawn_local(flush_later(Rc::clone(shared), Rc::clone(&socket.stream), client)));
            }
            Err(_) => {
                clients.client_broke(id);
                return sockets.close(client);
            }
        }
    }
}

async fn flush_later(shared: SharedNode, stream: Rc<Stream>, client: ClientRef) {
    let _ = stream.writable().await;
    let node = &mut *shared.borrow_mut();
    let Some(clients) = &mut node.connections.clients else { return };
    if let Some(socket) = node.sockets.find(client) {
        socket.waits = false;
        clients.at(node.clock.now());
        flush_one(clients, &mut node.sockets, client.id, &shared);
        node.wake.notify_one();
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
        let (mut sockets, id) = (Sockets::default(), ClientId(1));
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
