//! The link handshake (`Hello` and `Welcome`), which identifies the peer and admits or rejects it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;

use super::{SharedNode, proxy_link};
use crate::cluster::client::secure;
use crate::net::tls::{LinkKey, Stream};
use crate::net::{descriptors, lingering};
use crate::node::workers::Dialect;
use crate::protocol::internal::control::{Hello, Welcome};
use crate::protocol::internal::frame::{Kind, PREAMBLE, put_message};
use crate::topology::{Incarnation, Level};

/// How long a new peer may take to send its `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeouts for connecting, and then for receiving the `Welcome`.
const CONNECT_MAX: Duration = Duration::from_secs(1);
const WELCOME_MAX: Duration = Duration::from_secs(2);
/// How long sent data may remain unacknowledged by TCP. Without this limit, a link that was partitioned for half a minute would
/// stall as long again afterwards, because of TCP's exponential backoff.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(2);

/// A connection that passed the handshake.
pub struct Accepted {
    pub dialect: Dialect,
    pub level: Level,
    /// The peer's incarnation, if it is a node.
    pub incarnation: Option<Incarnation>,
    /// What it sent after its `Hello`.
    pub rest: Vec<u8>,
}

pub async fn first_byte(stream: &TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    match stream.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}

/// The accepting side of the handshake.
pub async fn accept(shared: &SharedNode, stream: &Arc<Stream>) -> io::Result<Accepted> {
    let (hello, rest) = tokio::time::timeout(HELLO_TIMEOUT, read_greeting(stream, true, Kind::Hello)).await??;
    let hello: Hello = serde_json::from_slice(&hello).map_err(|e| invalid(format!("malformed Hello: {e}")))?;
    let judged = {
        let node = shared.borrow();
        let host = proxy_link::Host {
            name: &node.name,
            cluster: node.data.cluster(),
            incarnation: node.data.incarnation(),
            keeps_leases: node.data.keeps_leases(),
            level: node.cluster_level(),
            start: node.data.start(),
            catalog: node.supervisor.catalog().map(|c| &**c),
        };
        proxy_link::judge(host, &hello)
    };
    let mut out = Vec::new();
    match judged {
        Ok(welcome) => {
            let json = serde_json::to_vec(&welcome).expect("a greeting is plain data");
            put_message(&mut out, Kind::Welcome, |out| out.extend_from_slice(&json));
            write_all(stream, &out).await?;
            let now = shared.borrow().now();
            shared.borrow_mut().links.table.add_inbound(stream, &hello, now);
            let (dialect, level) = (proxy_link::dialect(&hello), hello.release.level);
            Ok(Accepted { dialect, level, incarnation: hello.incarnation, rest })
        }
        Err(reason) => {
            tracing::warn!(from = hello.name, "connection refused: {reason}");
            put_message(&mut out, Kind::Goodbye, |out| out.extend_from_slice(reason.as_bytes()));
            write_all(stream, &out).await?;
            shut_down(stream);
            Err(invalid(reason))
        }
    }
}

/// The connecting side of the handshake. Uses TLS if `key` is given.
pub async fn connect(
    shared: &SharedNode,
    addr: &str,
    hello: &Hello,
    key: Option<&LinkKey>,
) -> io::Result<(Arc<Stream>, Welcome, Vec<u8>)> {
    let names = shared.borrow().names.clone();
    let found = names.look_up(addr).await?.addrs;
    let stream = tokio::time::timeout(CONNECT_MAX, crate::net::connect(&found)).await??;
    descriptors::limit_silence(&stream, UNACKNOWLEDGED_MAX)?;
    let (peer, stream) = (stream.peer_addr().ok(), shared.borrow().threads.adopt(stream)?);
    let credentials = shared.borrow().keyring().load();
    let secured = tokio::time::timeout(WELCOME_MAX, secure(stream, key, &credentials)).await?;
    let stream = Arc::new(secured.inspect_err(|error| shared.borrow().keyring().link_handshake_failed(peer, error))?);
    shared.borrow_mut().links.table.add_outbound(&stream);
    let mut out = PREAMBLE.to_vec();
    let json = serde_json::to_vec(hello).expect("a greeting is plain data");
    put_message(&mut out, Kind::Hello, |out| out.extend_from_slice(&json));
    write_all(&stream, &out).await?;
    let (welcome, rest) = tokio::time::timeout(WELCOME_MAX, read_greeting(&stream, false, Kind::Welcome)).await??;
    let welcome: Welcome = serde_json::from_slice(&welcome).map_err(|e| invalid(format!("malformed Welcome: {e}")))?;
    welcome.release.check(shared.borrow().cluster_level()).map_err(invalid)?;
    Ok((stream, welcome, rest))
}

async fn read_greeting(stream: &Stream, preamble: bool, kind: Kind) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        stream.readable().await?;
        match stream.try_read_buf(&mut bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => continue,
            other => other?,
        };
        if let Some((payload, taken)) = proxy_link::greeting(&bytes, preamble, kind).map_err(invalid)? {
            return Ok((payload, bytes.split_off(taken)));
        }
    }
}

pub async fn write_all(stream: &Stream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        stream.writable().await?;
        match stream.try_write(bytes) {
            Ok(sent) => bytes = &bytes[sent..],
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Shuts down the write half, so that the peer receives the pending data and then end of file.
pub fn shut_down(stream: &Stream) {
    stream.shut_down(std::net::Shutdown::Write);
}

/// Waits for the other end to close.
pub async fn closed(stream: &Stream) {
    let mut sink = [0; 4096];
    while stream.readable().await.is_ok() {
        match stream.try_read(&mut sink) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => return,
            // A ready socket never suspends the task, so yield to keep a rejected peer from monopolizing the node.
            Ok(_) => tokio::task::yield_now().await,
        }
    }
}

/// Keeps a client's socket, which is shut down for writing, until its last reply is [safe](lingering).
pub async fn linger(stream: &Stream) {
    for _ in 0..lingering::OUTPUT_MAX.as_secs() / lingering::INPUT_MAX.as_secs() {
        let is_closed = tokio::time::timeout(lingering::INPUT_MAX, closed(stream)).await.is_ok();
        if is_closed || !descriptors::is_sending(stream.socket()) {
            return;
        }
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
