//! The task of one link: it passes what it reads to its [`Router`], and writes what its [`Outlet`] has queued.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Sleep, sleep, timeout};

use super::handshake;
use super::threads::Yields;
use crate::net::Clock;
use crate::net::tls::Stream;
use crate::node::workers::{Engines, Outlet, Router};
use crate::protocol::internal::frame::Kind;

/// Maximum bytes per socket read.
const READ_BYTES: usize = 256 * 1024;
/// How long the peer of a closing connection may take to close its end.
const LINGER: Duration = Duration::from_secs(1);
/// How long the peer may read nothing while its output is over the limit. That output holds memory.
const UNREAD_MAX: Duration = Duration::from_secs(60);
/// The same if the node's container has little memory for replies.
const UNREAD_IN_CONTAINER_MAX: Duration = Duration::from_secs(5);

/// A snapshot transfer or a backup, which continues on the main thread.
pub struct Transfer {
    pub kind: Kind,
    pub first: Vec<u8>,
    /// The bytes after the first message.
    pub unread: Vec<u8>,
}

/// Dropping it closes the connection for the engines.
pub struct ConnectionTask {
    stream: Arc<Stream>,
    engines: Engines,
    outlet: Arc<Outlet>,
    /// Absent on a link to another node, which sends nothing back.
    input: Option<Input>,
    /// The output that is being written, of which the first `written` bytes have been sent.
    out: Vec<u8>,
    written: usize,
    /// Whether the outlet had more output than `out`.
    has_more: bool,
    /// Runs while the peer does not read although it must.
    unread_for: Option<Pin<Box<Sleep>>>,
    unread_max: Duration,
}

struct Input {
    router: Router,
    clock: Clock,
    unrouted: Vec<u8>,
    /// Whether `unrouted` may hold complete frames.
    is_behind: bool,
    transfer: Option<(Kind, Vec<u8>)>,
}

/// What a wake-up allows.
#[derive(Default)]
struct Ready {
    mail: bool,
    write: bool,
    read: bool,
    timeout: bool,
}

impl ConnectionTask {
    /// For a connection that only sends.
    pub const fn new(stream: Arc<Stream>, engines: Engines, outlet: Arc<Outlet>) -> Self {
        let unread_max = UNREAD_MAX;
        Self {
            stream,
            engines,
            outlet,
            input: None,
            out: Vec::new(),
            written: 0,
            has_more: false,
            unread_for: None,
            unread_max,
        }
    }

    /// Routes the connection's input, starting with `unrouted`.
    pub fn with_input(mut self, unrouted: Vec<u8>, clock: Clock) -> Self {
        let router = Router::new(self.engines.clone(), Arc::clone(&self.outlet), clock.now());
        self.input = Some(Input { router, clock, is_behind: !unrouted.is_empty(), unrouted, transfer: None });
        self
    }

    /// Runs until the connection ends, or turns out to be a transfer.
    pub async fn run(mut self, yields: Yields) -> Option<Transfer> {
        loop {
            let mut ready = Ready::default();
            let has_yielded = yields.wait_or_yield(|cx| self.poll(cx, &mut ready)).await;
            if ready.timeout && !ready.write {
                tracing::warn!("connection closed: the peer is not reading");
                handshake::shut_down(&self.stream);
                return None;
            }
            // Other engines are about to add their output, and one write can carry it all.
            if ready.mail && self.outlet.notice() && !has_yielded {
                yields.now().await;
            }
            if ready.write || ready.mail && !self.is_blocked() {
                self.write().ok()?;
                // A goodbye that arrives just before the write wakes nobody. Its bytes are counted before the flag is set.
                if self.outlet.is_closing() && self.outlet.unsent_bytes() == 0 {
                    handshake::shut_down(&self.stream);
                    let _ = timeout(LINGER, handshake::closed(&self.stream)).await;
                    return None;
                }
            }
            if ready.read {
                self.read().ok()?;
                if let Some(input) = &mut self.input
                    && let Some((kind, first)) = input.transfer.take()
                {
                    return Some(Transfer { kind, first, unread: std::mem::take(&mut input.unrouted) });
                }
            }
        }
    }

    const fn is_blocked(&self) -> bool {
        self.written < self.out.len()
    }

    fn poll(&mut self, cx: &mut Context<'_>, ready: &mut Ready) -> Poll<()> {
        // The outlet comes first: whatever ends a pause after this line wakes the task.
        ready.mail = self.outlet.poll(cx).is_ready();
        ready.write = if self.is_blocked() { self.stream.poll_writable(cx).is_ready() } else { self.has_more };
        ready.read = match &self.input {
            Some(input) if self.outlet.is_closing() || !input.router.wants_input() => false,
            Some(input) if input.is_behind => true,
            _ => self.stream.poll_readable(cx).is_ready(),
        };
        let is_costly = self.is_blocked() && self.outlet.holds_scarce_memory();
        if is_costly || self.is_blocked() && (self.outlet.is_clogged() || self.outlet.is_closing()) {
            let unread_max = if is_costly { UNREAD_IN_CONTAINER_MAX } else { self.unread_max };
            let timer = self.unread_for.get_or_insert_with(|| Box::pin(sleep(unread_max)));
            ready.timeout = timer.as_mut().poll(cx).is_ready();
        }
        if ready.mail || ready.write || ready.read || ready.timeout { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Writes the rest of the current output, or else the next, as far as the socket accepts it.
    fn write(&mut self) -> io::Result<()> {
        if !self.is_blocked() {
            (self.has_more, self.written) = (self.outlet.take(&mut self.out), 0);
        }
        while self.is_blocked() {
            match self.stream.try_write(&self.out[self.written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    self.written += sent;
                    self.outlet.sent(sent);
                    self.unread_for = None;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    // Mail that arrives from now on finds the socket blocked, and must be looked for afterwards.
                    self.has_more = true;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.out.capacity() > READ_BYTES {
            (self.out, self.written) = (Vec::new(), 0);
        }
        Ok(())
    }

    /// Reads once, and routes the complete frames. Fails at the end of the input.
    fn read(&mut self) -> io::Result<()> {
        thread_local! {
            static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
        }
        if let Some(input) = self.input.as_mut().filter(|input| input.is_behind) {
            input.route(&[], &self.outlet);
            return Ok(());
        }
        SCRATCH.with_borrow_mut(|scratch| match self.stream.try_read(scratch) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => {
                self.input.iter_mut().for_each(|input| input.route(&scratch[..count], &self.outlet));
                Ok(())
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(()),
            Err(error) => Err(error),
        })
    }
}

impl Input {
    fn route(&mut self, new: &[u8], outlet: &Outlet) {
        let has_rest = !self.unrouted.is_empty();
        if has_rest {
            self.unrouted.extend_from_slice(new);
        }
        let bytes = if has_rest { &self.unrouted } else { new };
        let routed = match self.router.route(bytes, self.clock.now(), self.clock.wall()) {
            Ok(routed) => routed,
            Err(error) => {
                tracing::warn!("connection closed: {error}");
                return outlet.goodbye(&error.to_string());
            }
        };
        (self.is_behind, self.transfer) = (routed.is_paused, routed.transfer);
        if !has_rest {
            self.unrouted.extend_from_slice(&new[routed.consumed..]);
        } else if routed.consumed < self.unrouted.len() || self.unrouted.capacity() <= READ_BYTES {
            self.unrouted.drain(..routed.consumed);
        } else {
            self.unrouted = Vec::new();
        }
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.engines.close(&self.outlet);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::node::workers::Dialect;
    use crate::topology::Level;

    /// A task with far more output than its socket holds, and the other end of that socket.
    async fn clogged(bytes: usize) -> (ConnectionTask, Arc<Outlet>, std::net::TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let peer = std::net::TcpStream::connect(listener.local_addr().expect("it listens")).expect("it accepts");
        let (socket, _) = listener.accept().await.expect("the peer has connected");
        let engines = Engines::new(1);
        let outlet = engines.open(Dialect::Proxy, Level::NEWEST);
        outlet.send(|out| out.resize(bytes, 7));
        assert!(outlet.is_clogged());
        (ConnectionTask::new(Arc::new(socket.into()), engines, Arc::clone(&outlet)), outlet, peer)
    }

    #[tokio::test]
    async fn a_peer_that_reads_nothing_is_disconnected() {
        let (mut task, outlet, _peer) = clogged(100 << 20).await;
        task.unread_max = Duration::from_millis(20);
        assert!(task.run(Yields::default()).await.is_none());
        assert!(!outlet.is_open() && !outlet.is_clogged(), "engines must not wait for it");
    }

    #[tokio::test]
    async fn output_that_is_queued_while_the_socket_is_blocked_is_sent_before_the_goodbye() {
        let (task, outlet, mut peer) = clogged(70 << 20).await;
        let reader = std::thread::spawn(move || {
            peer.read_exact(&mut [0; 1]).expect("the first write arrives");
            outlet.send(|out| out.extend_from_slice(b"late"));
            outlet.goodbye("the end");
            let mut rest = Vec::new();
            peer.read_to_end(&mut rest).expect("the stream ends");
            rest.split_off((70 << 20) - 1)
        });
        assert!(task.run(Yields::default()).await.is_none());
        let tail = reader.join().expect("it does not panic");
        assert!(tail.starts_with(b"late") && tail.ends_with(b"the end"), "{}", tail.escape_ascii());
    }
}
