//! A worker: a thread with its own listener, its own connections to every node, and a [`Frontend`] that makes the decisions.
//!
//! Workers share nothing. One event loop serves all of the thread's sockets, so there are no locks and no request crosses a channel. Each
//! turn reads the ready sockets into the frontend (`clients`, `links`), and then sends all output with one write per socket (`flush`).
//! There is no async runtime, because a task per connection cost more than the frontend itself.

mod client_tls;
mod clients;
mod drain;
mod flush;
mod inflow;
mod link_tls;
mod links;
mod listener;
mod lookups;
mod mail;
mod sync;
#[cfg(test)]
mod tests;
mod write_coalescing;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;

use self::clients::ClientSocket;
use self::links::LinkSocket;
use self::lookups::Lookups;
use self::write_coalescing::{TrafficCounts, WriteCoalescing};
use super::links::BackendLinks;
use crate::net::lingering::LingeringSockets;
use crate::net::readiness::{Readiness, Ready};
use crate::net::{Clock, Moment};
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::clients::{Action, ClientProtocol as Port, FenceMail, FenceStep};
use crate::proxy::frontend::Frontend;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{ClientId, ClientRef, ClientView, NodeIndex, Settings, Shared, WorkerStats};
use crate::proxy::routing::TickRate;
use crate::topology::Catalog;

pub use listener::Listener;
pub use mail::{Inbox, Mail, MailSender, mailbox};

const READ_BYTES_MAX: usize = 64 * 1024;
/// The tick interval while a short timeout or backoff is pending.
const TICK_SOON: Duration = Duration::from_millis(2);
const TICK: Duration = Duration::from_millis(20);
/// The tick interval when there have been no requests for a while.
const TICK_AT_REST: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub struct WorkerOptions {
    /// Its number, from 0.
    pub number: usize,
    pub settings: Settings,
    pub listeners: Vec<Listener>,
    pub clock: Clock,
    pub shared: Shared,
    /// Where the newest catalog is published.
    pub catalog: Arc<ArcSwapOption<Catalog>>,
    pub mail: Inbox,
    /// The senders for all workers, including this one, by worker number.
    pub peers: Vec<MailSender>,
    /// The default read level of a connection.
    pub reads: ReadLevel,
}

/// Identifies a socket in readiness events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Socket {
    Client(ClientId),
    Link(NodeIndex),
    /// By its index.
    Listener(usize),
    Bell,
    /// A closed client's socket, by its number in [`LingeringSockets`].
    Lingering(u32),
    /// Not a socket, but the queue of client handshakes, which is scheduled like one.
    Handshakes,
}

impl Socket {
    const KIND_SHIFT: u32 = 32;

    const fn token(self) -> u64 {
        match self {
            Self::Client(ClientId(id)) => id as u64,
            Self::Link(NodeIndex(node)) => 1 << Self::KIND_SHIFT | node as u64,
            Self::Listener(index) => 2 << Self::KIND_SHIFT | index as u64,
            Self::Bell | Self::Handshakes => 3 << Self::KIND_SHIFT,
            Self::Lingering(number) => 4 << Self::KIND_SHIFT | number as u64,
        }
    }

    const fn of(token: u64) -> Self {
        let place = token as u32;
        match token >> Self::KIND_SHIFT {
            0 => Self::Client(ClientId(place)),
            1 => Self::Link(NodeIndex(place)),
            2 => Self::Listener(place as usize),
            4 => Self::Lingering(place),
            _ => Self::Bell,
        }
    }
}

struct Worker<B: BackendLinks> {
    frontend: Frontend<B>,
    readiness: Readiness,
    clients: Vec<Option<ClientSocket>>,
    links: Vec<LinkSocket>,
    /// Connection attempts that failed immediately and are not reported to the frontend yet, as (node, attempt, reason).
    failed_links: Vec<(NodeIndex, u64, LinkError)>,
    names: Lookups,
    /// Sockets to read in the next turn, even without a readiness event.
    again: Vec<Socket>,
    /// Sockets that have become writable again.
    unblocked: flush::Unblocked,
    scratch: Box<[u8]>,
    clock: Clock,
    /// The time of the last poll.
    now: Moment,
    ticked: Moment,
    /// When it last closed clients for their memory.
    relieved_at: Moment,
    stats: Arc<WorkerStats>,
    shared: Shared,
    catalog: Arc<ArcSwapOption<Catalog>>,
    write_coalescing: WriteCoalescing,
    /// The number of client reads that returned data.
    client_reads: u64,
    listeners: Vec<Listener>,
    /// When to try accepting again, if the process ran out of file descriptors.
    exhausted_until: Option<Moment>,
    mail: Inbox,
    tls: link_tls::WorkerTls,
    next_attempt: u64,
    lingering: LingeringSockets,
    reads: ReadLevel,
    number: usize,
    peers: Vec<MailSender>,
    /// Clients that wait for the other workers' connection lists, as (client, missing responses, connections so far).
    collections: Vec<(ClientRef, usize, Vec<ClientView>)>,
    /// Set once a graceful shutdown has begun.
    drain: Option<drain::Drain>,
    done: bool,
}

/// Runs a worker on this thread until it is drained, or polling the sockets fails.
pub fn run<B: BackendLinks>(options: WorkerOptions) -> std::io::Result<()> {
    write_coalescing::sharpen_timers();
    let mut worker = Worker::<B>::new(options)?;
    while !worker.done {
        worker.turn()?;
    }
    Ok(())
}

impl<B: BackendLinks> Worker<B> {
    fn new(options: WorkerOptions) -> std::io::Result<Self> {
        let readiness = Readiness::new()?;
        for (index, listener) in options.listeners.iter().enumerate() {
            readiness.watch(listener, Socket::Listener(index).token())?;
        }
        readiness.watch(&*options.mail.bell, Socket::Bell.token())?;
        let now = options.clock.now();
        Ok(Self {
            readiness,
            clients: Vec::new(),
            links: Vec::new(),
            failed_links: Vec::new(),
            names: Lookups::default(),
            again: Vec::new(),
            unblocked: flush::Unblocked::default(),
            scratch: vec![0; READ_BYTES_MAX].into_boxed_slice(),
            now,
            ticked: now,
            relieved_at: now,
            clock: options.clock,
            stats: options.shared.stats.clone(),
            shared: options.shared.clone(),
            catalog: options.catalog,
            write_coalescing: WriteCoalescing::new(now),
            client_reads: 0,
            listeners: options.listeners,
            exhausted_until: None,
            mail: options.mail,
            tls: link_tls::WorkerTls::default(),
            next_attempt: 0,
            lingering: LingeringSockets::default(),
            reads: options.reads,
            number: options.number,
            peers: options.peers,
            collections: Vec::new(),
            drain: None,
            done: false,
            frontend: Frontend::new(options.settings, options.shared, now),
        })
    }

    fn turn(&mut self) -> std::io::Result<()> {
        self.poll(self.poll_timeout())?;
        self.run_deferred();
        if self.frontend.has_dirty_nodes() {
            if let Some(pause) = self.write_coalescing.pause(self.now, self.traffic_counts()) {
                self.flush_clients();
                write_coalescing::sleep(pause);
                self.poll(Duration::ZERO)?;
                self.run_deferred();
            }
            self.write_coalescing.sent_on(self.traffic_counts());
        }
        self.flush_nodes();
        self.flush_clients();
        self.done |= self.drain.as_ref().is_some_and(|drain| drain.is_over() && self.is_rid_of_clients());
        Ok(())
    }

    fn traffic_counts(&self) -> TrafficCounts {
        let clients = self.frontend.client_count() as u64;
        TrafficCounts { requests: self.stats.requests.get(), reads: self.client_reads, clients }
    }

    /// How long the next poll may block.
    fn poll_timeout(&self) -> Duration {
        if self.frontend.has_deferred_work() || self.frontend.has_dirty_nodes() || !self.again.is_empty() {
            return Duration::ZERO;
        }
        self.next_tick().since(self.now)
    }

    fn next_tick(&self) -> Moment {
        let pause = match self.frontend.tick_rate() {
            TickRate::Fast => TICK_SOON,
            TickRate::Idle if self.drain.is_none() => TICK_AT_REST,
            TickRate::Idle | TickRate::Normal => TICK,
        };
        self.ticked + pause
    }

    /// Polls the sockets for up to `at_most`, and processes their input.
    fn poll(&mut self, at_most: Duration) -> std::io::Result<()> {
        let mut again = std::mem::take(&mut self.again);
        // Deduplicate, or a requeued socket that also gets an event would gain one more read in every turn.
        again.sort_unstable();
        again.dedup();
        let count = self.readiness.wait(at_most)?;
        self.now = self.clock.now();
        self.frontend.at(self.now);
        for at in 0..count {
            self.became_ready(self.readiness.ready(at));
        }
        for socket in again {
            self.read(socket);
        }
        self.relieve_memory();
        if self.now >= self.next_tick() {
            self.ticked = self.now;
            self.frontend.tick(self.now, self.clock.wall());
            self.shared.process.client_memory.gauge().refresh(self.now);
            self.accept_after_exhaustion();
            self.pass_over_silent();
            self.end_late_handshakes();
            self.lingering.expire(self.now);
            self.review_links();
            self.note_plain_clients();
            if self.names.is_waiting() {
                self.use_last_answers();
                self.look_up_names();
                self.report_failed_links();
            }
        }
        Ok(())
    }

    #[inline]
    fn became_ready(&mut self, ready: Ready) {
        match Socket::of(ready.token) {
            Socket::Client(id) => self.client_ready(id, ready),
            Socket::Link(node) => self.link_ready(node, ready),
            other => self.read(other),
        }
    }

    fn read(&mut self, socket: Socket) {
        match socket {
            Socket::Client(id) => self.read_client(id),
            Socket::Link(node) => self.read_link(node),
            Socket::Listener(index) => self.accept(index),
            Socket::Bell => self.read_mail(),
            Socket::Lingering(number) => self.read_lingering(number),
            Socket::Handshakes => self.continue_handshakes(),
        }
    }

    /// Runs the frontend's deferred work, and executes its actions.
    fn run_deferred(&mut self) {
        self.frontend.run_deferred();
        if self.frontend.has_actions() {
            self.carry_out_actions();
        }
    }

    fn carry_out_actions(&mut self) {
        for action in self.frontend.take_actions() {
            match action {
                Action::Connect(node, addr) => self.connect(node, addr, 0, None),
                Action::ConnectInTurn(node, addr, turn, tls) => self.connect(node, addr, turn, tls),
                Action::Probe(node, target, cluster) => self.probe_address(node, *target, cluster),
                Action::Disconnect(node) => self.disconnect(node),
                Action::CloseClient(client) => self.close_client(client),
                Action::ResumeClient(id) => self.again.push(Socket::Client(id)),
                Action::CatalogLearned(catalog) => self.publish(&catalog),
                Action::CollectViews(client) => self.ask_for_views(client),
                // Serial numbers are interleaved across the workers, after a multiple of their count.
                Action::Redirect(it) => match (it.to as usize - 1) % self.peers.len() {
                    own if own == self.number => self.frontend.deliver_redirected(it),
                    other => _ = self.peers[other].send(Mail::Redirected(it)),
                },
                Action::Fence(mail) => self.pass_on_fence(mail),
                Action::ShowMonitors(lines) => {
                    let lines = bytes::Bytes::from(lines);
                    self.tell_all(|| Mail::ShowMonitors(lines.clone()));
                }
                Action::Export(client, wish) => self.export(client, wish),
                Action::Kill(ids) => self.tell_all(|| Mail::Kill(ids.clone())),
                Action::Unblock(unblock) => self.tell_all(|| Mail::Unblock(unblock.clone())),
                Action::Pause(until, writes_only) => self.tell_all(|| Mail::Pause(until, writes_only)),
            }
        }
        self.report_failed_links();
    }

    fn read_mail(&mut self) {
        while let Ok(letter) = self.mail.letters.try_recv() {
            match letter {
                Mail::Upstreams(upstreams) => B::follow(&mut self.frontend, upstreams),
                Mail::ListViews(to, client) => {
                    // A worker that has stopped has no waiting client.
                    self.peers[to]
                        .send(Mail::Views(client, self.frontend.core().clients.views(self.frontend.core().env.now())));
                }
                Mail::Views(client, views) => self.collect(client, views),
                Mail::Resolved(name, found) => self.looked_up(&name, found),
                Mail::Answers(node, addr) => B::found_at(&mut self.frontend, node, &addr),
                Mail::Renew(node, attempt) if self.links[node.at()].attempt == attempt => {
                    self.frontend.renew_link(node)
                }
                Mail::Renew(..) => {}
                Mail::Kill(ids) => self.frontend.kill(&ids),
                Mail::Pause(until, writes_only) => self.frontend.pause(until, writes_only),
                Mail::Unblock(unblock) => self.frontend.unblock(unblock),
                Mail::Redirected(it) => self.frontend.deliver_redirected(it),
                Mail::Fence(mail) => self.frontend.deliver_fence_mail(mail),
                Mail::ShowMonitors(lines) => self.frontend.show_monitors(&lines),
                Mail::Sync(route, news) => {
                    if !self.frontend.receive_sync_news(route.client, news) {
                        route.room.close();
                    }
                }
                Mail::Load(frame) => B::tell_load(&mut self.frontend, frame),
                Mail::Drain => self.begin_drain(),
                Mail::Stop => self.done = true,
            }
        }
    }

    fn pass_on_fence(&mut self, mail: FenceMail) {
        if mail.step == FenceStep::Answer {
            self.flush_clients();
        }
        if mail.to == self.number {
            self.frontend.deliver_fence_mail(mail);
        } else {
            self.peers[mail.to].send(Mail::Fence(mail));
        }
    }

    fn tell_all(&self, letter: impl Fn() -> Mail) {
        // A worker that has stopped can be ignored.
        for peer in &self.peers {
            peer.send(letter());
        }
    }

    fn ask_for_views(&mut self, client: ClientRef) {
        // A resumed client may ask twice, and the responses to the two requests would be mixed up.
        if self.collections.iter().any(|(asker, ..)| *asker == client) {
            return;
        }
        let others = self.peers.iter().enumerate().filter(|(number, _)| *number != self.number);
        let asked = others.filter(|(_, peer)| peer.send(Mail::ListViews(self.number, client))).count();
        self.collections.push((client, asked + 1, Vec::new()));
        self.collect(client, Vec::new());
    }

    fn collect(&mut self, client: ClientRef, views: Vec<ClientView>) {
        let Some(at) = self.collections.iter().position(|(asker, ..)| *asker == client) else { return };
        self.collections[at].1 -= 1;
        self.collections[at].2.extend(views);
        if self.collections[at].1 == 0 {
            let (_, _, views) = self.collections.swap_remove(at);
            self.frontend.receive_views(client, views);
        }
    }

    fn publish(&self, catalog: &Arc<Catalog>) {
        self.shared.process.keyring.follow(catalog);
        self.catalog.rcu(|known| match known {
            Some(known) if known.revision >= catalog.revision => Some(known.clone()),
            _ => Some(catalog.clone()),
        });
    }
}
