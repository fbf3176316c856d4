//! A tokio socket with the same read and write interface for plaintext and TLS.
//!
//! Unlike `tokio-rustls`, it works through a shared reference and outside a task: a node's main thread writes to its clients' sockets
//! while tasks read them, and closes links that run on other threads.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::Shutdown;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use rustls::ServerConfig;
use rustls::server::{Accepted, AcceptedAlert, Acceptor};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::session::{count_handshake, explained};
use super::{Fingerprint, LinkKey, REFUSAL, TlsCredentials, TlsSession};
use crate::net::{Origin, lock};

/// The maximum number of decrypted bytes that one read appends to a buffer.
const APPENDED_BYTES_MAX: usize = 64 * 1024;

/// A plaintext or TLS connection. Its methods behave like those of [`TcpStream`] with the same names.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    tls: Option<Mutex<Box<TlsSession>>>,
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        Self { socket, tls: None }
    }
}

impl Stream {
    /// Sets up the connecting end of a link: authenticated with `key`, or plaintext without one.
    pub async fn connect(socket: TcpStream, key: Option<&LinkKey>) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        match key {
            Some(key) => Self::handshake(socket, TlsSession::connect(key)?).await,
            None => Ok(socket.into()),
        }
    }

    /// Runs a handshake to completion.
    pub async fn handshake(socket: TcpStream, mut session: Box<TlsSession>) -> io::Result<Self> {
        loop {
            match session.handshake(Lent(&socket)) {
                Ok(()) => return Ok(Self { socket, tls: Some(Mutex::new(session)) }),
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if session.has_output() => socket.writable().await?,
                Err(_) => socket.readable().await?,
            }
        }
    }

    /// The socket, for its addresses.
    pub const fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The fingerprint of the secret that the peer authenticated with.
    pub fn key(&self) -> Option<Fingerprint> {
        lock(self.tls.as_ref()?).key()
    }

    pub fn peer_common_name(&self) -> Option<String> {
        lock(self.tls.as_ref()?).peer_common_name()
    }

    pub fn has_peer_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| lock(tls).has_peer_certificate())
    }

    pub fn origin(&self) -> Origin {
        Origin::of_peer(self.socket.peer_addr())
    }

    /// Replaces the socket by the result of `change`, which must be the same connection.
    pub fn map_socket(self, change: impl FnOnce(TcpStream) -> io::Result<TcpStream>) -> io::Result<Self> {
        Ok(Self { socket: change(self.socket)?, tls: self.tls })
    }

    fn has_input(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| lock(tls).has_input())
    }

    /// Waits until a read may succeed.
    pub async fn readable(&self) -> io::Result<()> {
        if self.has_input() { Ok(()) } else { self.socket.readable().await }
    }

    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_input() { Poll::Ready(Ok(())) } else { self.socket.poll_read_ready(cx) }
    }

    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(cx)
    }

    /// Waits until a write may succeed.
    pub fn writable(&self) -> impl Future<Output = io::Result<()>> + Send {
        self.socket.writable()
    }

    /// Reads the available bytes.
    ///
    /// # Errors
    /// `WouldBlock`, or the connection is broken.
    pub fn try_read(&self, out: &mut [u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.receive(out),
            Some(tls) => lock(tls).read(|records| self.receive(records), out),
        }
    }

    fn receive(&self, out: &mut [u8]) -> io::Result<usize> {
        let mut count = None;
        // A short read drained the socket. Clearing its readiness now saves a system call that would return `WouldBlock`. It must happen
        // in the same `try_io`, or it could erase an event that another thread has received since the read.
        let result = self.socket.try_io(Interest::READABLE, || {
            let read = *count.insert((&*SockRef::from(&self.socket)).read(out)?);
            if read < out.len() { Err(ErrorKind::WouldBlock.into()) } else { Ok(read) }
        });
        count.map_or(result, Ok)
    }

    /// Appends the available bytes to a buffer, which grows only if it is full.
    pub fn try_read_buf(&self, out: &mut Vec<u8>) -> io::Result<usize> {
        if self.tls.is_none() {
            return self.socket.try_read_buf(out);
        }
        let held = out.len();
        out.reserve(1);
        out.resize(out.capacity().min(held + APPENDED_BYTES_MAX), 0);
        let read = self.try_read(&mut out[held..]);
        out.truncate(held + read.as_ref().unwrap_or(&0));
        read
    }

    /// Writes as much as the socket accepts. After `WouldBlock`, the next write must start with the same bytes.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.tls {
            None => self.socket.try_write(bytes),
            Some(_) => self.try_write_vectored(&[IoSlice::new(bytes)]),
        }
    }

    /// Writes several buffers, with the same rule after `WouldBlock`.
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &self.tls {
            None => self.socket.try_write_vectored(slices),
            Some(tls) => lock(tls).write(Lent(&self.socket), slices),
        }
    }

    /// Shuts down the write direction, or both. The peer receives what was sent, followed by end of file.
    pub fn shut_down(&self, how: Shutdown) {
        if let Some(tls) = &self.tls {
            lock(tls).close(Lent(&self.socket));
        }
        // The connection may already be closed.
        let _ = SockRef::from(&self.socket).shutdown(how);
    }
}

/// The `ClientHello` of a TLS connection to a node, which shows whether it is a link or a client.
pub struct TlsGreeting(Box<Accepted>);

impl TlsGreeting {
    /// Reads the complete `ClientHello`. Fails if the peer sent something else.
    pub async fn read(socket: &TcpStream) -> io::Result<Self> {
        let (mut acceptor, mut bytes) = (Box::<Acceptor>::default(), 0);
        loop {
            socket.readable().await?;
            match acceptor.read_tls(&mut Lent(socket)) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                read => count_handshake(&mut bytes, read?)?,
            }
            if let Some(accepted) = acceptor.accept().map_err(|failed| alert(socket, failed))? {
                return Ok(Self(Box::new(accepted)));
            }
        }
    }

    /// The fingerprint of the secret that a link claims to have. `None` for a client.
    pub fn claimed_key(&self) -> Option<Fingerprint> {
        self.0.client_hello().alpn()?.find_map(Fingerprint::named_by)
    }

    /// Computes the server's response, which is most of a handshake's work.
    ///
    /// # Errors
    /// There is no suitable key, or no common cipher suite.
    pub fn answer(self, socket: &TcpStream, credentials: &TlsCredentials) -> io::Result<Box<TlsSession>> {
        let (config, key) = self.config(credentials).inspect_err(|_| drop(socket.try_write(&REFUSAL)))?;
        Ok(TlsSession::new(self.0.into_connection(config).map_err(|failed| alert(socket, failed))?, key))
    }

    fn config(&self, credentials: &TlsCredentials) -> io::Result<(Arc<ServerConfig>, Option<Fingerprint>)> {
        let Some(claimed) = self.claimed_key() else { return Ok((credentials.client_config()?, None)) };
        // With another key the handshake fails, but the peer can then report which key this node has.
        let key = credentials.keys.iter().find(|key| key.fingerprint == claimed).or(credentials.keys.first());
        let key = key.ok_or_else(|| io::Error::other("this node has no secret"))?;
        Ok((key.accepting.clone(), Some(key.fingerprint)))
    }
}

/// Sends the alert to the peer, if it is still connected, and returns the error.
fn alert(socket: &TcpStream, (error, mut alert): (rustls::Error, AcceptedAlert)) -> io::Error {
    let _ = alert.write_all(&mut Lent(socket));
    explained(&error)
}

/// Adapts a tokio socket to the `Read` and `Write` traits that rustls needs.
struct Lent<'a>(&'a TcpStream);

impl Read for Lent<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(out)
    }
}

impl Write for Lent<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            // `send` costs less than `writev`.
            [only] => self.write(only),
            _ => self.0.try_write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
