//! Lets several threads accept connections on one port, each with its own socket (`SO_REUSEPORT`).

use std::io;
use std::net::{SocketAddr, TcpListener};

use socket2::{Domain, Protocol, Socket, Type};

const BACKLOG: i32 = 4096;

/// Opens `count` listeners on one address. Port 0 picks a free port. Also returns the bound address.
pub fn listen(address: SocketAddr, count: usize) -> io::Result<(SocketAddr, Vec<TcpListener>)> {
    // `SO_REUSEPORT` would also share the port with another process. Binding without it first detects that.
    let first = bind(address, false)?;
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
}
