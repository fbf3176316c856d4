//! Lingering close: closes a client's connection without losing the last reply.
//!
//! The kernel resets a connection that is closed with unread input, or gets input afterwards. It then drops what it has not sent, and a
//! client that is still writing fails before it reads the reply. So the socket is only shut down for writing at first, and its input is
//! discarded until the client closes too.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use super::{Moment, descriptors};

/// How long a client may keep sending. A client that never reads notices the close only after this time.
pub const INPUT_MAX: Duration = Duration::from_secs(3);
/// How long a client may take to receive what was written to it.
pub const OUTPUT_MAX: Duration = Duration::from_secs(30);
/// A client that has received everything and sent nothing for this long is not in the middle of a request.
pub const QUIET: Duration = Duration::from_millis(500);
/// The limit per thread. Beyond it, the oldest socket is closed.
const SOCKETS_MAX: usize = 1024;
/// The maximum number of reads per socket and turn.
const READS_MAX: usize = 16;

/// One thread's sockets that are being closed. Their numbers are not reused until the counter wraps.
#[derive(Debug, Default)]
pub struct LingeringSockets {
    sockets: BTreeMap<u32, LingeringSocket>,
    last_number: u32,
}

#[derive(Debug)]
struct LingeringSocket {
    stream: TcpStream,
    since: Moment,
    last_input: Moment,
}

impl LingeringSockets {
    /// Adds a non-blocking socket. `watch` registers it under a number. Call [`Self::discard_input`] with that number whenever the socket
    /// is readable.
    pub fn add(&mut self, stream: TcpStream, now: Moment, watch: impl FnOnce(&TcpStream, u32) -> std::io::Result<()>) {
        self.last_number = self.last_number.wrapping_add(1);
        if stream.shutdown(Shutdown::Write).and_then(|()| watch(&stream, self.last_number)).is_ok() {
            if self.sockets.len() >= SOCKETS_MAX {
                self.sockets.pop_first();
            }
            self.sockets.insert(self.last_number, LingeringSocket { stream, since: now, last_input: now });
        }
    }

    /// Reads a socket, and closes it at the end of its input. Returns whether there may be more to read.
    pub fn discard_input(&mut self, number: u32, now: Moment, scratch: &mut [u8]) -> bool {
        let Some(socket) = self.sockets.get_mut(&number) else { return false };
        for _ in 0..READS_MAX {
            match socket.stream.read(scratch) {
                Ok(1..) => socket.last_input = now,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                Ok(0) | Err(_) => {
                    self.sockets.remove(&number);
                    return false;
                }
            }
        }
        true
    }

    /// Closes the sockets that have timed out.
    pub fn expire(&mut self, now: Moment) {
        self.sockets.retain(|_, socket| {
            let age = now.since(socket.since);
            age < INPUT_MAX && now.since(socket.last_input) < QUIET
                || age < OUTPUT_MAX && descriptors::is_sending(&socket.stream)
        });
    }

    /// Closes all of them, to free their descriptors.
    pub fn clear(&mut self) {
        self.sockets.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_client_that_never_closes_is_not_kept() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut lingering, start) = (LingeringSockets::default(), Moment::default());
        let [_quiet, mut busy] = [(); 2].map(|()| {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let stream = listener.accept().unwrap().0;
            stream.set_nonblocking(true).unwrap();
            lingering.add(stream, start, |_, _| Ok(()));
            client
        });
        let mut send_at = |lingering: &mut LingeringSockets, now: Moment| {
            busy.write_all(b"x").unwrap();
            while lingering.sockets[&2].last_input != now {
                lingering.discard_input(2, now, &mut [0; 16]);
            }
        };
        send_at(&mut lingering, start + QUIET);
        while lingering.sockets.contains_key(&1) {
            lingering.expire(start + QUIET);
        }
        send_at(&mut lingering, start + INPUT_MAX);
        lingering.expire(start + INPUT_MAX);
        assert!(lingering.sockets.is_empty());
    }
}
