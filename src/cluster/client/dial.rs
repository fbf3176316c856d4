//! Chooses between a secured and a plaintext link when connecting to a node.
//!
//! Where plaintext links are allowed, one that cannot be secured falls back to plaintext, so a wrong copy of the secret causes no outage.
//! Elsewhere, nothing is sent to a node before it has proven that it knows the secret.

use std::io;

use tokio::net::TcpStream;

use crate::cluster::client::operator::either;
use crate::net::Origin;
use crate::net::tls::{LinkKey, NO_FALLBACK, Stream, TlsCredentials};

/// Opens a link with `open`: first with the key, then in plaintext if that fails and plaintext is allowed. `open` must call [`secure`],
/// because that also depends on where the address leads.
///
/// # Errors
/// The error of the secured attempt, which is more informative than the refusal of the plaintext one.
pub async fn dial<'a, T, E, F: Future<Output = Result<T, E>>>(
    credentials: &'a TlsCredentials,
    open: impl Fn(Option<&'a LinkKey>) -> F,
    without_secret: impl FnOnce(&'static str) -> E,
) -> Result<T, E> {
    match (credentials.link_key(), credentials.may_open_plain(Origin::Local)) {
        (Some(key), true) => Box::pin(either(open(Some(key)), open(None))).await.map_err(|(secured, _)| secured),
        (None, false) => Err(without_secret("links need the cluster's secret, and this process has none")),
        (key, _) => open(key).await,
    }
}

/// Runs the handshake of a new link with this key. Without a key, checks that a plaintext link to its peer is allowed.
pub async fn secure(socket: TcpStream, key: Option<&LinkKey>, credentials: &TlsCredentials) -> io::Result<Stream> {
    if key.is_none() && !credentials.may_open_plain(Origin::of_peer(socket.peer_addr())) {
        return Err(io::Error::other(NO_FALLBACK));
    }
    Stream::connect(socket, key).await
}
