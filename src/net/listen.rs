//! Opens listening sockets. Several threads can accept connections on one port, each with its own socket (`SO_REUSEPORT`),
//! or on one Unix socket.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::Path;

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

const BACKLOG: i32 = 4096;

/// `[::]` means all addresses, so it becomes `0.0.0.0` on a kernel without IPv6. One setting then serves every machine.
fn supported_address(address: SocketAddr) -> SocketAddr {
    let is_unsupported = |error: io::Error| error.raw_os_error() == Some(libc::EAFNOSUPPORT);
    if address.ip() == Ipv6Addr::UNSPECIFIED && Socket::new(Domain::IPV6, Type::STREAM, None).is_err_and(is_unsupported)
    {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}

/// Opens one nonblocking listener, which shares its port with no other.
pub fn listen_single(address: SocketAddr) -> io::Result<TcpListener> {
    bind(supported_address(address), false)
}

/// Opens `count` listeners on one address. Port 0 picks a free port. Also returns the bound address.
pub fn listen(address: SocketAddr, count: usize) -> io::Result<(SocketAddr, Vec<TcpListener>)> {
    // `SO_REUSEPORT` would also share the port with another process. Binding without it first detects that.
    let first = listen_single(address)?;
    Ok((first.local_addr()?, several(first, count)?))
}

/// Linux balances connections over all sockets of a port, and wakes one thread for each.
#[cfg(target_os = "linux")]
fn several(first: TcpListener, count: usize) -> io::Result<Vec<TcpListener>> {
    let address = first.local_addr()?;
    drop(first);
    (0..count).map(|_| bind(address, true)).collect()
}

/// On other systems one socket may get all connections. So all threads share a single socket: each connection wakes them all, and the
/// fastest accepts it.
#[cfg(not(target_os = "linux"))]
fn several(first: TcpListener, count: usize) -> io::Result<Vec<TcpListener>> {
    (0..count).map(|_| first.try_clone()).collect()
}

fn bind(address: SocketAddr, shared: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shared)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Opens a Unix socket with these permission bits, and returns `count` handles of it. It replaces a socket that no process listens on.
#[allow(clippy::disallowed_methods, reason = "a socket's file holds no data")]
pub fn listen_unix(path: &Path, mode: u32, count: usize) -> io::Result<Vec<UnixListener>> {
    let address = SockAddr::unix(path)?;
    let open = || Socket::new(Domain::UNIX, Type::STREAM, None).and_then(|it| it.set_nonblocking(true).map(|()| it));
    let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    if is_socket && open()?.connect(&address).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        std::fs::remove_file(path)?;
    }
    let socket = open()?;
    socket.bind(&address)?;
    // No client can connect before the permissions are set.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    socket.listen(BACKLOG)?;
    (0..count).map(|_| socket.try_clone().map(UnixListener::from)).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn threads_share_a_port_that_no_other_process_has() {
        let (address, listeners) = listen("127.0.0.1:0".parse().unwrap(), 3).unwrap();
        assert_eq!(listeners.len(), 3);
        assert_eq!(listen(address, 3).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let clients: Vec<_> = (0..20).map(|_| TcpStream::connect(address).unwrap()).collect();
        let accepted = listeners.iter().flat_map(|listener| std::iter::from_fn(|| listener.accept().ok()));
        assert_eq!(accepted.count(), clients.len());
    }

    #[test]
    fn a_unix_socket_replaces_only_one_that_is_abandoned() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("redis.sock");
        let first = listen_unix(&path, 0o600, 2).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(listen_unix(&path, 0o600, 1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        assert_eq!(listen_unix(&path, 0o600, 1).unwrap().len(), 1);
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(listen_unix(file.path(), 0o600, 1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
