//! Sends a datagram to a Unix socket, as a service manager expects its notifications.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;

use socket2::{Domain, SockAddr, Socket, Type};

/// A name that begins with `@` is that of an abstract socket, which only Linux has.
pub fn send(name: &OsStr, message: &[u8]) -> io::Result<()> {
    let path = match name.as_bytes() {
        [b'@', rest @ ..] => [b"\0", rest].concat(),
        path => path.to_vec(),
    };
    let address = SockAddr::unix(OsStr::from_bytes(&path))?;
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(message, &address).map(drop)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::*;

    #[test]
    fn a_message_reaches_a_file_and_an_abstract_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify").display().to_string();
        let addresses = [SocketAddr::from_pathname(&path), SocketAddr::from_abstract_name(&path)];
        for (address, name) in addresses.into_iter().zip([path.clone(), format!("@{path}")]) {
            let (manager, mut received) = (UnixDatagram::bind_addr(&address.unwrap()).unwrap(), [0; 16]);
            send(name.as_ref(), b"READY=1\n").unwrap();
            let length = manager.recv(&mut received).unwrap();
            assert_eq!(&received[..length], b"READY=1\n");
        }
    }
}
