//! The task of one client: moves bytes between its sockets and its [`CallRouter`].

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::SemaphorePermit;
use tokio::time::{Sleep, sleep, timeout};

use super::budget::BudgetShare;
use super::buffers::Outbox;
use super::connection::{NO_ANSWER, ServerConnection};
use super::replies::Replies;
use super::router::{CallRouter, LinkAction};
use super::routes::ServerId;
use super::session::Session;
use super::sockets::ClientPermit;
use super::worker::Worker;
use crate::net::{Moment, descriptors, lingering};
use crate::protocol::prose::size;
use crate::protocol::tarantool::login::Salt;

/// For a link's connection and login.
const OPEN_MAX: Duration = Duration::from_secs(5);
/// A dead client's sessions hold what it has taken, such as jobs.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// How often a client that is not being read is checked for having left.
const PAUSED_CHECK: Duration = Duration::from_millis(250);
const NO_CONNECTIONS: &str = "the proxy has reached its limit on connections";

enum LinkSocket<'a> {
    Opening(LocalBoxFuture<'a, Result<Self, String>>),
    Open {
        stream: TcpStream,
        _permit: SemaphorePermit<'a>,
    },
    /// Until the router has it closed.
    Failed,
}

/// A socket has been closed, or has failed.
struct Closed;

struct Client<'a> {
    worker: &'a Worker,
    stream: TcpStream,
    router: CallRouter,
    links: BTreeMap<ServerId, LinkSocket<'a>>,
    share: BudgetShare<'a>,
    timer: Option<(Moment, Pin<Box<Sleep>>)>,
}

pub async fn serve(worker: Rc<Worker>, stream: TcpStream, _permit: ClientPermit) {
    let connections = &worker.stats.connections;
    connections.add(1);
    descriptors::limit_unsent(&stream);
    if stream.set_nodelay(true).and_then(|()| descriptors::keep_alive(&stream, KEEPALIVE)).is_ok() {
        Client::new(&worker, stream).run().await;
    }
    connections.set(connections.get() - 1);
}

impl<'a> Client<'a> {
    fn new(worker: &'a Worker, stream: TcpStream) -> Self {
        let shared = &worker.shared;
        let mut salt = Salt([0; 32]);
        salt.0.as_chunks_mut().0.fill_with(|| shared.entropy.next().to_le_bytes());
        let mut replies = Replies { output: Outbox::default(), stats: Arc::clone(&worker.stats) };
        replies.output.put(salt.greeting(shared.instance).as_bytes());
        let routes = Arc::clone(&worker.view.borrow().routes);
        let router = CallRouter::new(
            routes,
            Session::new(salt, shared.clock.now()),
            replies,
            shared.deadline,
            shared.entropy.next(),
        );
        Self { worker, stream, router, links: BTreeMap::new(), share: shared.budget.share(), timer: None }
    }

    async fn run(mut self) {
        let mut views = self.worker.view.subscribe();
        let ended = loop {
            let view = views.borrow_and_update().clone();
            self.router.follow(view.routes, self.worker.shared.clock.now());
            if view.is_draining {
                self.router.drain();
            }
            self.take_actions();
            tokio::select! {
                biased;
                _ = views.changed() => {}
                ended = poll_fn(|context| self.poll(context)) => break ended,
            }
        };
        let output = std::mem::take(self.router.client_output());
        drop(self.links);
        drop(self.router);
        if ended.is_ok() {
            self.share.resize(output.held_bytes());
            close_gracefully(self.stream, output).await;
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Closed>> {
        // Tokio's budget for a task ends this loop, however busy the sockets are.
        loop {
            let now = self.worker.shared.clock.now();
            let has_progressed = self.turn(context, now)?;
            if self.router.is_finished() {
                return Poll::Ready(Ok(()));
            }
            if !has_progressed && self.poll_timer(context, now).is_pending() {
                return Poll::Pending;
            }
        }
    }

    /// Reads each socket once, and then writes. Returns whether anything happened.
    fn turn(&mut self, context: &mut Context<'_>, now: Moment) -> Result<bool, Closed> {
        let scratch = &mut **self.worker.scratch.borrow_mut();
        // First, so that no call is put on a link that is known to be closed.
        let mut has_progressed = self.read_links(context, scratch, now);
        self.router.advance(&[], now);
        if !self.router.reads_client() {
            if has_left(&self.stream) {
                return Err(Closed);
            }
        } else if let Some(bytes) = read(&mut self.stream, context, scratch)? {
            self.router.advance(bytes, now);
            has_progressed = true;
        }
        has_progressed |= self.write_links(context, now);
        has_progressed |= self.take_actions();
        has_progressed |= write(&mut self.stream, context, self.router.client_output())?;
        if !self.share.resize(self.router.held_bytes()) {
            let limit = size(self.worker.shared.budget.bytes_max() as u64);
            let client = self.stream.peer_addr().map_err(|_| Closed)?;
            tracing::warn!(%client, "a client is disconnected, because the buffers of all clients would exceed {limit}");
            return Err(Closed);
        }
        Ok(has_progressed)
    }

    fn read_links(&mut self, context: &mut Context<'_>, scratch: &mut [u8], now: Moment) -> bool {
        let mut has_progressed = false;
        // Decided once for all links, so that a busy one cannot starve the later ones.
        let has_room = self.router.reads_links();
        for (&server, socket) in &mut self.links {
            match socket {
                LinkSocket::Opening(opening) => {
                    let Poll::Ready(result) = opening.poll_unpin(context) else { continue };
                    self.router.link_opened(server, result.as_ref().map(drop).map_err(String::clone), now);
                    *socket = result.unwrap_or(LinkSocket::Failed);
                }
                LinkSocket::Open { stream, .. } if has_room => match read(stream, context, scratch) {
                    Ok(Some(bytes)) => self.router.link_input(server, bytes, now),
                    Ok(None) => continue,
                    Err(Closed) => self.router.link_broke(server, now),
                },
                LinkSocket::Open { .. } | LinkSocket::Failed => continue,
            }
            has_progressed = true;
        }
        has_progressed
    }

    fn write_links(&mut self, context: &mut Context<'_>, now: Moment) -> bool {
        let mut has_progressed = false;
        for (&server, socket) in &mut self.links {
            if let LinkSocket::Open { stream, .. } = socket
                && let Some(output) = self.router.link_output(server)
            {
                match write(stream, context, output) {
                    Ok(has_written) => has_progressed |= has_written,
                    Err(Closed) => self.router.link_broke(server, now),
                }
            }
        }
        has_progressed
    }

    fn take_actions(&mut self) -> bool {
        let mut has_acted = false;
        while let Some(action) = self.router.next_action() {
            match action {
                LinkAction::Open(server) => self.links.insert(server, self.open_link(server)),
                LinkAction::Close(server) => self.links.remove(&server),
            };
            has_acted = true;
        }
        has_acted
    }

    fn open_link(&self, server: ServerId) -> LinkSocket<'a> {
        let shared = &*self.worker.shared;
        let route = &self.router.routes().servers[&server];
        let address = route.address.clone();
        let check = route.check.clone();
        let login = Arc::clone(&self.router.routes().table);
        LinkSocket::Opening(Box::pin(async move {
            let _permit = shared.sockets.admit_link().ok_or(NO_CONNECTIONS)?;
            let opening = timeout(
                OPEN_MAX.max(shared.deadline),
                ServerConnection::open(&shared.resolver, &address, &login, check.checked()),
            );
            let connection = opening.await.map_err(|_| NO_ANSWER)??;
            check.admit(connection.endpoint())?;
            Ok(LinkSocket::Open { stream: connection.into_stream(), _permit })
        }))
    }

    /// A timer that fires too early is harmless, so it is replaced only by an earlier one.
    fn poll_timer(&mut self, context: &mut Context<'_>, now: Moment) -> Poll<()> {
        let check = (!self.router.reads_client()).then(|| now + PAUSED_CHECK);
        let Some(due) = self.router.wake_at(now).into_iter().chain(check).min() else {
            self.timer = None;
            return Poll::Pending;
        };
        self.timer.take_if(|(at, _)| *at > due);
        let (_, timer) = self.timer.get_or_insert_with(|| (due, Box::pin(sleep(due.since(now)))));
        std::task::ready!(timer.poll_unpin(context));
        self.timer = None;
        Poll::Ready(())
    }
}

fn read<'b>(
    stream: &mut TcpStream,
    context: &mut Context<'_>,
    scratch: &'b mut [u8],
) -> Result<Option<&'b [u8]>, Closed> {
    let mut buffer = ReadBuf::new(scratch);
    match Pin::new(stream).poll_read(context, &mut buffer).map_ok(|()| buffer.filled().len()) {
        Poll::Pending => Ok(None),
        Poll::Ready(Ok(0) | Err(_)) => Err(Closed),
        Poll::Ready(Ok(length)) => Ok(Some(&scratch[..length])),
    }
}

/// Returns whether it wrote anything.
fn write(stream: &mut TcpStream, context: &mut Context<'_>, output: &mut Outbox) -> Result<bool, Closed> {
    let mut has_written = false;
    while !output.front().is_empty()
        && let Poll::Ready(written) = Pin::new(&mut *stream).poll_write(context, output.front())
    {
        output.advance(written.map_err(|_| Closed)?);
        has_written = true;
    }
    Ok(has_written)
}

/// Whether the peer has closed the connection, even behind unread input.
fn has_left(stream: &TcpStream) -> bool {
    matches!(stream.ready(Interest::READABLE).now_or_never(), Some(Ok(ready)) if ready.is_read_closed())
}

/// Writes the last replies, and discards input for a while, because a reset would lose them (see [`lingering`]).
async fn close_gracefully(mut stream: TcpStream, mut output: Outbox) {
    let flush = async {
        while !output.front().is_empty() {
            let written = stream.write(output.front()).await?;
            output.advance(written);
        }
        stream.shutdown().await
    };
    if let Ok(Ok(())) = timeout(lingering::OUTPUT_MAX, flush).await {
        let mut scratch = vec![0; 4096];
        let discard = async { while let Ok(Ok(1..)) = timeout(lingering::QUIET, stream.read(&mut scratch)).await {} };
        let _ = timeout(lingering::INPUT_MAX, discard).await;
    }
}
