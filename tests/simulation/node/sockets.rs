//! A node's connections, each with the real outlet and router: the streams of proxies, and one link to and from each peer.
//!
//! Unlike TCP, a link between nodes may lose single messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Context;

use pontoon::node::shell::runtime::proxy_link;
use pontoon::node::workers::{ConnectionId, Dialect, LinkState, Outlet, Router};
use pontoon::protocol::internal::control::Hello;
use pontoon::protocol::internal::frame::{Kind, RequestHead, put_message, split_frame};
use pontoon::protocol::internal::request_kind::{RequestKind, WriteKind};
use pontoon::topology::Level;

use super::scheduler::Task;
use super::{Happening, LOSS_HEARD_MAX_US};
use crate::setting::INCARNATION;
use crate::streams::{Host, Parcel, StreamId};
use crate::telling::{frames, replication};
use crate::world::{Block, World};

/// The other end of a connection. A link is identified by its [epoch](crate::world::Link::epoch).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Remote {
    Proxy(StreamId),
    From { node: usize, epoch: u64 },
    To { node: usize, epoch: u64 },
}

struct Socket {
    remote: Remote,
    outlet: Arc<Outlet>,
    router: Router,
    unrouted: Vec<u8>,
    /// Whether `unrouted` may hold complete frames.
    has_input: bool,
    /// Whether the input has ended.
    is_ended: bool,
}

#[derive(Default)]
pub struct Sockets {
    all: BTreeMap<ConnectionId, Socket>,
    ids: BTreeMap<Remote, ConnectionId>,
    /// The input of streams that have not finished their handshake.
    greetings: BTreeMap<StreamId, Vec<u8>>,
}

impl Sockets {
    pub fn contains(&self, id: ConnectionId) -> bool {
        self.all.contains_key(&id)
    }

    /// Whether a stream has a task of its own. Until then, the main thread reads it.
    pub fn has_task(&self, stream: StreamId) -> bool {
        self.ids.contains_key(&Remote::Proxy(stream))
    }

    pub fn is_ready(&self, id: ConnectionId, cx: &Context<'_>) -> bool {
        let socket = &self.all[&id];
        socket.outlet.poll(cx).is_ready() || socket.has_input && socket.router.wants_input()
    }

    /// The link to a node, and its epoch.
    fn link_to(&self, to: usize) -> Option<(ConnectionId, u64)> {
        self.ids.iter().find_map(|(remote, id)| match remote {
            Remote::To { node, epoch } if *node == to => Some((*id, *epoch)),
            _ => None,
        })
    }
}

impl World {
    fn open_socket(&mut self, node: usize, remote: Remote, dialect: Dialect) -> Arc<Outlet> {
        let (now, running) = (self.node_now(node).0, self.running(node));
        let outlet = running.engines().open(dialect, Level::NEWEST);
        let router = Router::new(running.engines().clone(), Arc::clone(&outlet), now);
        let socket = Socket {
            remote,
            outlet: Arc::clone(&outlet),
            router,
            unrouted: Vec::new(),
            has_input: false,
            is_ended: false,
        };
        running.sockets.all.insert(outlet.id, socket);
        running.sockets.ids.insert(remote, outlet.id);
        running.scheduler.spawn(Task::Connection(outlet.id));
        outlet
    }

    fn close_socket(&mut self, node: usize, id: ConnectionId) {
        let running = self.running(node);
        let socket = running.sockets.all.remove(&id).expect("it is open");
        running.sockets.ids.remove(&socket.remote);
        running.engines().close(&socket.outlet);
        running.scheduler.remove(Task::Connection(id));
    }

    fn receive(&mut self, node: usize, remote: Remote, parcel: Parcel) {
        let running = self.running(node);
        let id = running.sockets.ids[&remote];
        let socket = running.sockets.all.get_mut(&id).expect("it is open");
        match parcel {
            Parcel::Bytes(bytes) => {
                socket.unrouted.extend_from_slice(&bytes);
                socket.has_input = true;
            }
            Parcel::Closed => socket.is_ended = true,
        }
        running.scheduler.wake(Task::Connection(id));
    }

    /// Writes all output, and routes all input, as `ConnectionTask` does.
    pub(super) fn run_connection(&mut self, node: usize, id: ConnectionId) {
        let socket = &self.running(node).sockets.all[&id];
        let (remote, outlet) = (socket.remote, Arc::clone(&socket.outlet));
        loop {
            let mut out = Vec::new();
            let has_more = outlet.take(&mut out);
            assert!(!outlet.is_closing(), "node {node} turns {remote:?} away: {}", out.escape_ascii());
            outlet.sent(out.len());
            self.write(node, remote, out);
            if !has_more {
                break;
            }
        }
        let ((now, wall), now_us) = (self.node_now(node), self.now_us);
        let running = self.members[node].running.as_mut().expect("its task runs");
        let socket = running.sockets.all.get_mut(&id).expect("it is open");
        if socket.has_input && socket.router.wants_input() {
            if let Remote::Proxy(stream) = remote {
                self.proxies_heard.extend(self.proxy_streams.get(&stream).map(|proxy| (*proxy, now_us)));
                let pop_until_us = retried_pop_ms(&socket.unrouted).map(|ms| now_us + u64::from(ms) * 1000);
                if let Some(((proxy, _), until_us)) = self.proxy_streams.get(&stream).zip(pop_until_us) {
                    let latest_us = self.pops_retried_until_us.entry(*proxy).or_default();
                    *latest_us = until_us.max(*latest_us);
                }
                for frame in if self.tells { frames(&socket.unrouted) } else { Vec::new() } {
                    println!("{now_us:>9} node {node} stream {stream} gets {frame}");
                }
            }
            let routed = socket.router.route(&socket.unrouted, now, wall);
            let routed = routed.unwrap_or_else(|error| panic!("node {node} turns {remote:?} away: {error}"));
            socket.unrouted.drain(..routed.consumed);
            socket.has_input = routed.is_paused;
        }
        if socket.is_ended && !socket.has_input {
            self.close_socket(node, id);
        }
    }

    fn write(&mut self, node: usize, remote: Remote, out: Vec<u8>) {
        match remote {
            _ if out.is_empty() => {}
            Remote::Proxy(stream) => {
                for frame in if self.tells { frames(&out) } else { Vec::new() } {
                    self.tell(|| format!("node {node} stream {stream} says {frame}"));
                }
                self.send_bytes(stream, 1, out);
            }
            Remote::To { node: to, epoch } => {
                let (mut start, mut end) = (0, 0);
                while let Some(frame) = split_frame(&out[end..]).expect("frames of the node") {
                    end += frame.consumed;
                    if !frame.more {
                        self.carry_message(node, to, epoch, out[start..end].to_vec());
                        start = end;
                    }
                }
                assert_eq!(start, out.len(), "node {node} queued a part of a message");
            }
            Remote::From { .. } => panic!("node {node} answers on a link: {}", out.escape_ascii()),
        }
    }

    /// Handles input on a proxy's connection.
    pub(super) fn read_stream(&mut self, node: usize, stream: StreamId, parcel: Parcel) {
        let sockets = &mut self.running(node).sockets;
        if sockets.has_task(stream) {
            return self.receive(node, Remote::Proxy(stream), parcel);
        }
        let mut unread = sockets.greetings.remove(&stream).unwrap_or_default();
        let Parcel::Bytes(bytes) = parcel else { return };
        unread.extend_from_slice(&bytes);
        if let Err(reason) = self.greet(node, stream, unread) {
            panic!("node {node} turns a proxy's connection away: {reason}");
        }
    }

    fn greet(&mut self, node: usize, stream: StreamId, mut unread: Vec<u8>) -> Result<(), String> {
        let running = self.running(node);
        let Some((json, taken)) = proxy_link::greeting(&unread, true, Kind::Hello)? else {
            running.sockets.greetings.insert(stream, unread);
            return Ok(());
        };
        let hello: Hello = serde_json::from_slice(&json).map_err(|e| e.to_string())?;
        let host = proxy_link::Host {
            name: running.supervisor.node(),
            cluster: running.home.cluster(),
            incarnation: INCARNATION,
            keeps_leases: running.home.keeps_leases(),
            level: running.home.level(),
            start: running.home.start(),
            catalog: running.supervisor.catalog().map(|c| &**c),
        };
        let json = serde_json::to_vec(&proxy_link::judge(host, &hello)?).map_err(|e| e.to_string())?;
        let mut out = Vec::new();
        put_message(&mut out, Kind::Welcome, |out| out.extend_from_slice(&json));
        self.send_bytes(stream, 1, out);
        let outlet = self.open_socket(node, Remote::Proxy(stream), proxy_link::dialect(&hello));
        self.running(node).connections.insert(outlet, None, None);
        self.receive(node, Remote::Proxy(stream), Parcel::Bytes(unread.split_off(taken)));
        Ok(())
    }

    /// Handles a message from a peer. The first one of a new link ends the previous link.
    pub(super) fn read_link(&mut self, node: usize, from: usize, epoch: u64, payload: Vec<u8>) {
        let (remote, ids) = (Remote::From { node: from, epoch }, &self.running(node).sockets.ids);
        if !ids.contains_key(&remote) {
            let earlier = ids.range(Remote::From { node: from, epoch: 0 }..remote).map(|(earlier, _)| *earlier);
            for earlier in earlier.collect::<Vec<_>>() {
                self.receive(node, earlier, Parcel::Closed);
            }
            self.open_socket(node, remote, Dialect::Control);
        }
        self.receive(node, remote, Parcel::Bytes(payload));
    }

    fn is_peer(&self, node: usize, other: usize) -> bool {
        let running = self.members[node].running.as_ref();
        running.is_some_and(|running| running.supervisor.peer_names().any(|name| *name == self.members[other].name))
    }

    /// Whether a node needs a link to another, which runs, and has none that works.
    fn lacks_link(&self, node: usize, to: usize) -> bool {
        let link = self.members[node].running.as_ref().and_then(|running| running.sockets.link_to(to));
        let works = link.is_some_and(|(_, epoch)| epoch == self.links[node][to].epoch);
        !works && self.is_peer(node, to) && self.members[to].running.is_some()
    }

    /// Connects a node to the peers that it now needs.
    pub fn link_up(&mut self, node: usize) {
        for to in self.neighbours(node) {
            if self.lacks_link(node, to) {
                let delay = LOSS_HEARD_MAX_US + self.delay();
                self.send_to(node, delay, Happening::Connected { to });
            }
        }
    }

    pub(super) fn open_link(&mut self, node: usize, to: usize) {
        if !self.lacks_link(node, to) {
            return;
        }
        self.close_link(node, to, false);
        self.links[node][to].cut();
        let (name, keeps_leases) = (self.members[to].name.clone(), self.running(to).home.keeps_leases());
        let outlet =
            self.open_socket(node, Remote::To { node: to, epoch: self.links[node][to].epoch }, Dialect::Control);
        self.running(node).supervisor.link_changed(&name, &LinkState::Up { outlet, keeps_leases });
    }

    pub(super) fn close_link(&mut self, node: usize, to: usize, refused: bool) {
        if let Some((id, _)) = self.running(node).sockets.link_to(to) {
            self.close_socket(node, id);
        }
        if self.is_peer(node, to) {
            let name = self.members[to].name.clone();
            self.running(node).supervisor.link_changed(&name, &LinkState::Down { refused });
        }
    }

    fn carry_message(&mut self, from: usize, to: usize, epoch: u64, payload: Vec<u8>) {
        let delay = self.delay() + self.distance.one_way_us(Host::Node(from), Host::Node(to));
        let Some(queued_us) = self.bad_links.carry(from, to, payload.len(), self.now_us) else { return };
        let delay = delay + queued_us + self.bad_links.delay_us(Host::Node(from), Host::Node(to), &mut self.random);
        let is_blocked = self.blocks.get(&(Host::Node(from), Host::Node(to))) == Some(&Block::Lose);
        let is_lost = (self.random.per_mille(self.weather.loss_per_mille) || is_blocked) && may_be_lost(&payload);
        let link = &mut self.links[from][to];
        if is_lost || epoch != link.epoch {
            return;
        }
        link.last_arrival_us = (self.now_us + delay).max(link.last_arrival_us);
        let delay = link.last_arrival_us - self.now_us;
        if let Some(told) = self.tells.then(|| replication(&payload)).flatten() {
            self.tell(|| format!("node {from} sends node {to} {told}"));
        }
        self.note_vote(from, to, &payload);
        self.send_to(to, delay, Happening::Message { from, epoch, payload });
    }
}

/// The pieces of a long message are lost only with their link, because the receiver could not notice a gap.
pub(super) fn may_be_lost(message: &[u8]) -> bool {
    !matches!(split_frame(message), Ok(Some(frame)) if frame.kind == Kind::LongRaft)
}

/// The longest deadline among these frames of a cross-shard wait's pop that may already have taken effect.
fn retried_pop_ms(mut bytes: &[u8]) -> Option<u32> {
    let mut longest = None;
    while let Ok(Some(frame)) = split_frame(bytes) {
        bytes = &bytes[frame.consumed..];
        let (Kind::Request, Ok((head, body))) = (frame.kind, RequestHead::decode(frame.payload)) else { continue };
        let is_retried = match head.kind {
            RequestKind::CrossShard(kind) => kind.named.retried,
            RequestKind::Write(kind @ WriteKind::Transaction(_)) => kind.is_retried(),
            _ => false,
        };
        if is_retried && body.split(|byte| *byte == b'\n').any(|line| matches!(line, b"BLPOP\r" | b"BLMOVE\r")) {
            longest = longest.max(Some(head.remaining_ms));
        }
    }
    longest
}
