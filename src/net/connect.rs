//! Connects to a name with several addresses, and uses whichever accepts first (Happy Eyeballs).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long to wait for one address before also trying the next. This is the minimum that RFC 8305 recommends, so ten addresses fit in
/// the one-second connect timeout.
pub const HEAD_START: Duration = Duration::from_millis(100);

/// Connects to the first of these addresses that accepts. If none accepts, returns the error of the last attempt.
pub async fn connect(addrs: &[SocketAddr]) -> io::Result<TcpStream> {
    if let [only] = addrs {
        return TcpStream::connect(only).await;
    }
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    let (mut tries, mut untried) = (JoinSet::new(), addrs.iter().copied());
    loop {
        let ended = match untried.next() {
            Some(addr) => {
                tries.spawn(TcpStream::connect(addr));
                // After a failure, the next address is tried immediately.
                timeout(HEAD_START, tries.join_next()).await.unwrap_or(None)
            }
            None if tries.is_empty() => return Err(failed),
            None => tries.join_next().await,
        };
        match ended {
            Some(Ok(Ok(stream))) => return Ok(stream),
            Some(Ok(Err(error))) => failed = error,
            Some(Err(error)) => failed = error.into(),
            None => {}
        }
    }
}

#[cfg(test)]
pub mod tests {
    use std::net::TcpListener;

    use socket2::{Domain, Socket, Type};

    use super::*;

    /// An address that does not respond, because its listen backlog is full. It stays full while the returned sockets are held.
    pub fn silent() -> (SocketAddr, Vec<Socket>) {
        let listener = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        listener.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        listener.listen(0).unwrap();
        let addr = listener.local_addr().unwrap();
        let fill = || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.set_nonblocking(true).unwrap();
            // A non-blocking connect reports "in progress" as an error.
            let _ = socket.connect(&addr);
            socket
        };
        let fillers = (0..4).map(|_| fill());
        let all = fillers.collect::<Vec<_>>().into_iter().chain([listener]).collect();
        (addr.as_socket().unwrap(), all)
    }

    #[tokio::test]
    async fn a_silent_or_refusing_address_is_not_waited_for() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (silent, _full) = silent();
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let there = listener.local_addr().unwrap();
        assert!(HEAD_START * 10 <= Duration::from_secs(1), "ten addresses fit in the connect timeout");
        // The kernel takes over a minute to give up on a silent address.
        let connected = timeout(Duration::from_secs(20), connect(&[silent, closed, silent, there])).await;
        assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), there);
        assert_eq!(connect(&[closed, closed]).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect(&[]).await.unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(timeout(HEAD_START * 3, connect(&[silent, silent])).await.is_err(), "it is silent");
    }
}
