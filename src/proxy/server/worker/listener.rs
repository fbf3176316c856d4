//! The sockets on which a worker accepts clients.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;

use crate::proxy::clients::{ClientProtocol, PortRole};

/// Both ends of a Unix socket's connection have this address in `CLIENT LIST` and the logs.
pub const UNIX_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A non-blocking listener for the clients of one protocol.
#[derive(Debug)]
pub enum Listener {
    Tcp(ClientProtocol, TcpListener),
    Unix(ClientProtocol, UnixListener),
    /// For RESP clients, with another role than master.
    Role(PortRole, TcpListener),
}

impl Listener {
    pub const fn kind(&self) -> (ClientProtocol, PortRole) {
        match self {
            Self::Tcp(protocol, _) | Self::Unix(protocol, _) => (*protocol, PortRole::Master),
            Self::Role(role, _) => (ClientProtocol::Redis, *role),
        }
    }

    /// Accepts a connection, and returns its peer's address unless it is a Unix socket's. That one is wrapped as a `TcpStream` too, because
    /// reads, writes and shutdowns are the same system calls.
    pub fn accept(&self) -> io::Result<(TcpStream, Option<SocketAddr>)> {
        match self {
            Self::Tcp(_, listener) | Self::Role(_, listener) => {
                listener.accept().map(|(stream, address)| (stream, Some(address)))
            }
            Self::Unix(_, listener) => listener.accept().map(|(stream, _)| (OwnedFd::from(stream).into(), None)),
        }
    }
}

impl AsRawFd for Listener {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Tcp(_, listener) | Self::Role(_, listener) => listener.as_raw_fd(),
            Self::Unix(_, listener) => listener.as_raw_fd(),
        }
    }
}
