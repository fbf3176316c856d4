//! Authentication: which connections a node accepts, according to its [`Keyring`].
//!
//! One port serves links and clients, each plain or with TLS. Invariant: a client's handshake never yields a link, whatever the client
//! sends afterwards.

use std::io;

use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::handshake;
use crate::net::Origin;
use crate::net::tls::{FIRST_BYTE, Fingerprint, HANDSHAKE_MAX, Keyring, Stream, TlsGreeting};
use crate::protocol::errors;
use crate::protocol::internal::frame::{Kind, PREAMBLE, put_message};
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::config::ClientPolicy;

/// TLS handshakes to compute between two polls of the sockets, so that a connection storm does not delay heartbeats.
const HANDSHAKES_AT_ONCE: usize = 4;
const SECRET_NEEDED: &str =
    "links need the cluster's secret: put shards.secret beside shards.toml, or name it with --secret";
const NO_SECRET: &str = "links from other machines need a secret, and this node has none: run `pontoon secret`, and copy \
    shards.secret beside shards.toml on every machine. If only trusted machines can reach the nodes, you can start them \
    with --open instead";

/// An admitted connection.
pub enum Admitted {
    /// It speaks frames.
    Link(Stream),
    /// It speaks RESP.
    Client(Stream),
}

/// Classifies new connections, and runs their TLS handshakes.
pub struct Entrance {
    keyring: Keyring,
    computing: Semaphore,
}

impl Entrance {
    pub const fn new(keyring: Keyring) -> Self {
        Self { keyring, computing: Semaphore::const_new(HANDSHAKES_AT_ONCE) }
    }

    /// Returns `None` if the peer disconnected or was rejected.
    pub async fn admit(&self, socket: TcpStream) -> Option<Admitted> {
        // Only a plain client may stay silent at first.
        let first = match self.keyring.load().access.clients {
            ClientPolicy::Any => handshake::first_byte(&socket).await.ok()?,
            _ => timeout(HANDSHAKE_MAX, handshake::first_byte(&socket)).await.ok()?.ok()?,
        };
        let (credentials, mut refusal) = (self.keyring.load(), Vec::new());
        if first == FIRST_BYTE {
            return Box::pin(self.admit_tls(socket)).await;
        } else if first == PREAMBLE[0] {
            if credentials.admits_plain(Origin::of_peer(socket.peer_addr())) {
                return Some(Admitted::Link(socket.into()));
            }
            self.keyring.link_failed(socket.peer_addr().ok(), &"it connected without the secret, and was refused");
            let reason = if credentials.keys.is_empty() { NO_SECRET } else { SECRET_NEEDED };
            put_message(&mut refusal, Kind::Goodbye, |out| out.extend_from_slice(reason.as_bytes()));
        } else {
            if credentials.access.clients == ClientPolicy::Any {
                return Some(Admitted::Client(socket.into()));
            }
            self.keyring.plain_refused(socket.peer_addr().ok());
            ReplyWriter::new(&mut refusal, false).error(errors::TLS_REQUIRED);
        }
        let stream = Stream::from(socket);
        handshake::write_all(&stream, &refusal).await.ok()?;
        handshake::shut_down(&stream);
        handshake::linger(&stream).await;
        None
    }

    async fn admit_tls(&self, socket: TcpStream) -> Option<Admitted> {
        let (peer, mut claimed) = (socket.peer_addr().ok(), None);
        let done = timeout(HANDSHAKE_MAX, self.handshake(socket, &mut claimed)).await;
        match (done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())), claimed) {
            (Ok(stream), _) if stream.key().is_some() => return Some(Admitted::Link(stream)),
            (Ok(stream), _) => {
                self.keyring.handshake_done();
                return Some(Admitted::Client(stream));
            }
            (Err(error), None) => self.keyring.handshake_failed(peer, &error),
            (Err(error), Some(theirs)) => {
                let credentials = self.keyring.load();
                match credentials.keys.first().filter(|_| !credentials.accepts_key(theirs)) {
                    Some(ours) => {
                        let reason =
                            format!("it connected with secret {theirs}, and this node has {}", ours.fingerprint);
                        self.keyring.link_failed(peer, &reason);
                    }
                    None => {
                        let reason = format!("it connected with secret {theirs}, and {error}");
                        self.keyring.link_handshake_failed(peer, &std::io::Error::new(error.kind(), reason));
                    }
                }
            }
        }
        None
    }

    async fn handshake(&self, socket: TcpStream, claimed: &mut Option<Fingerprint>) -> io::Result<Stream> {
        let greeting = TlsGreeting::read(&socket).await?;
        *claimed = greeting.claimed_key();
        let permit = self.computing.acquire().await;
        let session = greeting.answer(&socket, &self.keyring.load());
        tokio::task::yield_now().await;
        drop(permit);
        Stream::handshake(socket, session?).await
    }
}
