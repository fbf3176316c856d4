//! Whether the other end of a connection is on this machine.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::net::TcpStream;

/// As in Redis, only loopback addresses count as this machine. Its other addresses may be those of a NAT gateway too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Local,
    #[default]
    Remote,
}

impl Origin {
    pub const fn of(address: IpAddr) -> Self {
        // A socket that listens on `[::]` shows IPv4 peers as mapped addresses.
        if address.to_canonical().is_loopback() { Self::Local } else { Self::Remote }
    }

    /// The origin of a socket's peer. An unknown one counts as remote.
    pub fn of_peer(address: io::Result<SocketAddr>) -> Self {
        address.map_or(Self::Remote, |address| Self::of(address.ip()))
    }
}

/// The address of a socket's peer. A socket that was reset has none, although its input can still be read, so it gets a remote one.
pub fn peer_of(socket: &TcpStream) -> SocketAddr {
    socket.peer_addr().unwrap_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Duration;

    use tokio::io::Interest;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn only_loopback_is_local() {
        let origin = |text: &str| Origin::of(text.parse().unwrap());
        assert_eq!(["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"].map(origin), [Origin::Local; 4]);
        assert_eq!(["10.0.0.1", "::ffff:10.0.0.1", "fe80::1", "0.0.0.0"].map(origin), [Origin::Remote; 4]);
    }

    #[tokio::test]
    async fn a_client_that_resets_its_connection_does_not_count_as_local() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        assert_eq!(Origin::of(peer_of(&socket).ip()), Origin::Local);

        client.write_all(b"FLUSHALL\r\n").unwrap();
        socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        socket.ready(Interest::ERROR).await.unwrap();
        assert_eq!(Origin::of(peer_of(&socket).ip()), Origin::Remote);
    }
}
