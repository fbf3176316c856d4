//! The shell around a backend that does as it is told, over real sockets.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::*;
use crate::net::clock::ManualTime;
use crate::net::connect;
use crate::proxy::clients::{Core, Outbox};
use crate::proxy::frontend::scripted::{Scripted, parts};
use crate::proxy::leaders::Connections;
use crate::proxy::process::WorkerLimits;
use crate::proxy::server::links::Upstreams;

const NODE: NodeIndex = NodeIndex(0);
const OTHER: NodeIndex = NodeIndex(1);
/// The first client. `INTERNAL_CLIENT` has the ID before it.
const CLIENT: ClientId = ClientId(1);
/// An address to which the kernel refuses connections immediately.
const NOWHERE: &str = "255.255.255.255:1";

/// Notes what it is told of connections.
#[derive(Debug, Default)]
struct Told {
    /// What is ordered when a node is lost.
    on_loss: Vec<Action>,
    lost: Vec<NodeIndex>,
    connected: Vec<NodeIndex>,
    nothing: Outbox,
}

type Shards = Scripted<Told>;

impl BackendLinks for Shards {
    fn follow(_: &mut Frontend<Self>, _: Upstreams) {}
    fn received(_: &mut Frontend<Self>, _: NodeIndex, _: &[u8]) {}
}

impl Connections for Shards {
    fn renew(&mut self, _: &mut Core<Self>, _: NodeIndex) {}
    fn connected(&mut self, _: &mut Core<Self>, node: NodeIndex) {
        self.links.connected.push(node);
    }
    fn lost(&mut self, core: &mut Core<Self>, node: NodeIndex, _: &LinkError) {
        self.links.lost.push(node);
        self.links.on_loss.drain(..).for_each(|action| core.actions.push(action));
    }
    fn output(&self, _: NodeIndex) -> &Outbox {
        &self.links.nothing
    }
    fn sent(&mut self, _: NodeIndex, _: usize, _: Moment) {}
    fn has_dirty(&self) -> bool {
        false
    }
    fn take_dirty(&mut self) -> Vec<NodeIndex> {
        Vec::new()
    }
    fn reuse_dirty(&mut self, _: Vec<NodeIndex>) {}
}

fn order(worker: &mut Worker<Shards>, action: Action) {
    worker.frontend.with_backend(|_, core| core.actions.push(action));
}

fn worker() -> (Worker<Shards>, SocketAddr) {
    let (settings, shared) = parts(WorkerLimits::default());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let (post, mail) = mailbox().unwrap();
    let options = WorkerOptions {
        number: 0,
        settings,
        listeners: vec![Listener::Tcp(Port::Redis, listener)],
        clock: Clock::system(),
        shared,
        catalog: Arc::default(),
        mail,
        peers: vec![post],
        reads: ReadLevel::Session,
    };
    (Worker::new(options).unwrap(), address)
}

/// What came of the client's request, of which the end is missing.
fn heard(worker: &Worker<Shards>) -> &[u8] {
    worker.frontend.core().clients.get(CLIENT).map_or(&[], |client| client.input())
}

/// Turns until `holds`.
fn turn_until(worker: &mut Worker<Shards>, holds: impl Fn(&Worker<Shards>) -> bool) {
    for _ in 0..10_000 {
        if holds(worker) {
            return;
        }
        worker.turn().unwrap();
    }
    panic!("it never came");
}

#[test]
fn what_failed_at_once_is_told_when_all_orders_are_carried_out() {
    let (mut worker, _) = worker();
    worker.frontend.with_backend(|shards, _| shards.links.on_loss = vec![Action::Disconnect(OTHER)]);
    order(&mut worker, Action::Connect(NODE, NOWHERE.to_owned()));
    order(&mut worker, Action::Connect(OTHER, NOWHERE.to_owned()));
    order(&mut worker, Action::Disconnect(OTHER));
    worker.run_deferred();
    assert_eq!(worker.frontend.backend().links.lost, [NODE], "the other one was given up by a later order");
    assert!(worker.frontend.has_actions(), "what follows from it comes after the orders before it");
}

#[test]
fn a_name_that_leads_nowhere_is_a_lost_node() {
    let (mut worker, _) = worker();
    order(&mut worker, Action::Connect(NODE, "no port".to_owned()));
    turn_until(&mut worker, |worker| worker.frontend.backend().links.lost == [NODE]);
    order(&mut worker, Action::Connect(NODE, "no port".to_owned()));
    turn_until(&mut worker, |worker| worker.frontend.backend().links.lost == [NODE, NODE]);
}

#[test]
fn the_silent_addresses_of_a_name_are_passed_over() {
    let (mut worker, _) = worker();
    let (silent, _full) = connect::tests::silent();
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let there = TcpListener::bind("127.0.0.1:0").unwrap();
    let there_at = there.local_addr().unwrap();
    worker.links.push(links::LinkSocket::default());
    worker.resolved(NODE, 0, Ok(vec![silent, closed, silent, there_at]));
    let began = worker.now;
    // From here on, each turn counts as one tick, however long it takes.
    let time = Arc::new(ManualTime::default());
    time.advance(began.since(Moment::default()));
    worker.clock = Clock::of(time.clone());
    turn_until(&mut worker, |worker| {
        time.advance(TICK_SOON);
        worker.frontend.backend().links.connected == [NODE]
    });
    assert!(worker.now.since(began) < Duration::from_secs(1));
    assert_eq!(worker.links[0].stream.as_ref().unwrap().peer_addr().unwrap(), there_at);
    // All but one fail, and that one is silent: the frontend gives up.
    worker.links[0] = links::LinkSocket::default();
    worker.resolved(NODE, 0, Ok(vec![silent, closed]));
    turn_until(&mut worker, |worker| {
        time.advance(TICK);
        worker.now.since(began) > Duration::from_secs(1)
    });
    assert_eq!((worker.frontend.backend().links.connected.len(), worker.frontend.backend().links.lost.len()), (1, 0));
}

#[test]
fn the_addresses_of_a_name_are_tried_from_the_one_whose_turn_it_is() {
    let (mut worker, _) = worker();
    let there = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addrs: Vec<SocketAddr> = there.iter().map(|listener| listener.local_addr().unwrap()).collect();
    for turn in 0..3 {
        worker.connect(NODE, "no port".to_owned(), turn, None);
        // The true answer for that name may come at any moment, and is to be for an earlier attempt.
        let attempt = worker.next_attempt;
        (worker.links[0].attempt, worker.next_attempt) = (attempt, attempt + 1);
        worker.resolved(NODE, attempt, Ok(addrs.clone()));
        turn_until(&mut worker, |worker| worker.frontend.backend().links.connected.len() == turn + 1);
        assert_eq!(worker.links[0].stream.as_ref().unwrap().peer_addr().unwrap(), addrs[turn % 2]);
    }
}

#[test]
fn once_nobody_waits_to_be_accepted_descriptors_are_not_looked_for_any_more() {
    let (mut worker, _) = worker();
    worker.exhausted_until = Some(worker.now);
    worker.accept_after_exhaustion();
    assert_eq!(worker.exhausted_until, None);
}

#[test]
fn a_client_that_reads_nothing_makes_no_progress() {
    let (mut worker, address) = worker();
    let mut client = TcpStream::connect(address).unwrap();
    client.write_all(b"x").unwrap();
    turn_until(&mut worker, |worker| heard(worker) == b"x");
    worker.frontend.with_backend(|_, core| {
        core.clients[CLIENT].ready_output(worker.now, &mut Vec::new()).put(&vec![b'y'; 16 << 20])
    });
    // As if it were told again and again that there is room, until there is none.
    let is_full = (0..1_000).any(|_| {
        let before = worker.frontend.core().clients[CLIENT].progress();
        worker.clients[CLIENT.index()].as_mut().unwrap().blocked = false;
        worker.unblocked.clients.push(CLIENT);
        worker.turn().unwrap();
        worker.frontend.core().clients[CLIENT].progress() == before
    });
    assert!(is_full, "a write that found no room was told as one that sent something");
    assert!(worker.clients[CLIENT.index()].as_ref().unwrap().blocked);
    let (sent, left) =
        (worker.stats.bytes_out.get() as usize, worker.frontend.core().clients[CLIENT].output().waiting_bytes());
    assert!(left > 0 && sent + left == 16 << 20);
    let reader = std::thread::spawn(move || client.read_exact(&mut vec![0; 16 << 20]));
    turn_until(&mut worker, |worker| worker.frontend.core().clients[CLIENT].output().is_empty());
    reader.join().unwrap().unwrap();
}

#[test]
fn what_is_told_of_a_socket_that_had_this_place_before_costs_no_reads_for_ever() {
    let (mut worker, address) = worker();
    let mut client = TcpStream::connect(address).unwrap();
    turn_until(&mut worker, |worker| !worker.clients.is_empty());
    worker.client_ready(CLIENT, Ready { token: 0, readable: true, writable: false, ended: true });
    client.write_all(b"x").unwrap();
    turn_until(&mut worker, |worker| heard(worker) == b"x");
    assert!(!worker.clients[CLIENT.index()].as_ref().unwrap().inflow.is_readable());
}
