//! What is known of a socket's readable side, and one read of it: the same for clients and nodes.
//!
//! Sockets are told once when they become readable, so it is remembered until a read found nothing more. A read that brought less than
//! there was room for brought all there was, unless the end is behind it. Invariant: who found nothing knows of nothing, the
//! end included; what was told of a socket that is closed by now would else stick to the next one in its place.

use std::io::{Error, ErrorKind};
use std::os::fd::AsRawFd;

use crate::net::readiness::{Ready, receive, receive_behind};
use crate::net::tls::TlsSession;

/// So much is read at first of who sent a large message before: the rest of the next goes where it is kept.
const FIRST_OF_LARGE_BYTES: usize = 4096;
/// And so much at once of the rest, so that others need not wait for long.
const READ_ON_BYTES_MAX: usize = 256 * 1024;

/// Whether there is something to read.
#[derive(Debug, Default)]
pub struct Inflow {
    /// There may be bytes, or the end.
    readable: bool,
    /// The end is there to be read.
    ended: bool,
    /// A read has returned the end.
    is_exhausted: bool,
    /// The last read went on with a large message.
    was_large: bool,
}

/// What a read found.
#[derive(Debug)]
pub enum Inflowing {
    /// So many bytes.
    Bytes(usize),
    /// So many bytes of a large message, behind what is kept of it.
    More(usize),
    /// Nothing now.
    Nothing,
    /// Nothing ever again.
    End,
    /// The connection broke.
    Broken(Error),
}

impl Inflow {
    /// Notes what was told of the socket, that it is readable among it.
    #[inline]
    pub const fn told(&mut self, ready: Ready) {
        self.readable = true;
        self.ended |= ready.ended;
    }

    /// Whether a read may find something.
    #[inline]
    pub const fn is_readable(&self) -> bool {
        self.readable
    }

    /// Whether the other end has closed, though what it sent before may be unread.
    pub const fn has_ended(&self) -> bool {
        self.ended
    }

    /// Whether all input was read up to its end, so that closing the socket cannot reset the connection.
    pub const fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Reads once: into the room behind what is kept of a large message, where there is one, else into the buffer.
    #[inline]
    pub fn read_to(&mut self, socket: &impl AsRawFd, room: Option<&mut Vec<u8>>, buffer: &mut [u8]) -> Inflowing {
        match room {
            Some(kept) => self.read_on(socket, kept),
            None => self.read(socket, buffer),
        }
    }

    /// Somebody else has read the socket, and may have left something.
    pub const fn look_again(&mut self) {
        self.readable = true;
    }

    /// Reads once, and decrypts into the buffer. After [`Inflowing::Nothing`] it may be readable still: half a record gives no bytes.
    pub fn read_tls(&mut self, socket: &impl AsRawFd, session: &mut TlsSession, buffer: &mut [u8]) -> Inflowing {
        let read = session.read(|records| receive(socket, records).inspect_err(|_| self.ended = false), buffer);
        self.readable = !session.is_drained() || self.ended;
        match read {
            Ok(0) => {
                (self.readable, self.is_exhausted) = (false, true);
                Inflowing::End
            }
            Ok(count) => Inflowing::Bytes(count),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Inflowing::Nothing,
            Err(error) => Inflowing::Broken(error),
        }
    }

    #[inline]
    fn read(&mut self, socket: &impl AsRawFd, buffer: &mut [u8]) -> Inflowing {
        let room = if std::mem::take(&mut self.was_large) { FIRST_OF_LARGE_BYTES } else { buffer.len() };
        self.take_in(room, Inflowing::Bytes, || receive(socket, &mut buffer[..room]))
    }

    fn read_on(&mut self, socket: &impl AsRawFd, kept: &mut Vec<u8>) -> Inflowing {
        self.was_large = true;
        let room = (kept.capacity() - kept.len()).min(READ_ON_BYTES_MAX);
        self.take_in(room, Inflowing::More, || receive_behind(socket, kept, room))
    }

    #[inline]
    fn take_in(
        &mut self,
        room: usize,
        found: impl Fn(usize) -> Inflowing,
        mut receive: impl FnMut() -> std::io::Result<usize>,
    ) -> Inflowing {
        loop {
            return match receive() {
                Ok(0) => {
                    (self.readable, self.is_exhausted) = (false, true);
                    Inflowing::End
                }
                Ok(count) => {
                    self.readable = count == room || self.ended;
                    found(count)
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    *self = Self::default();
                    Inflowing::Nothing
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => Inflowing::Broken(error),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;

    const READABLE: Ready = Ready { token: 0, readable: true, writable: false, ended: false };
    const ENDED: Ready = Ready { ended: true, ..READABLE };

    fn pair() -> (UnixStream, UnixStream) {
        let (here, there) = UnixStream::pair().unwrap();
        here.set_nonblocking(true).unwrap();
        (here, there)
    }

    #[test]
    fn a_short_read_was_the_last_one_unless_the_end_is_there() {
        let (here, mut there) = pair();
        let (mut inflow, mut buffer) = (Inflow::default(), [0; 8]);
        there.write_all(b"12345678abc").unwrap();
        inflow.told(READABLE);
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Bytes(8)));
        assert!(inflow.is_readable());
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Bytes(3)));
        assert!(!inflow.is_readable());
        there.write_all(b"x").unwrap();
        drop(there);
        inflow.told(ENDED);
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Bytes(1)));
        assert!(inflow.is_readable(), "the end is told once, and was told already");
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::End));
        assert!(!inflow.is_readable());
    }

    #[test]
    fn the_end_of_a_socket_that_had_this_place_before_is_forgotten() {
        let (here, mut there) = pair();
        let (mut inflow, mut buffer) = (Inflow::default(), [0; 8]);
        inflow.told(ENDED);
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Nothing));
        there.write_all(b"abc").unwrap();
        inflow.told(READABLE);
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Bytes(3)));
        assert!(!inflow.is_readable(), "else every read would be followed by one that finds nothing");
    }

    #[test]
    fn after_a_large_message_little_is_read_at_first_once() {
        let (here, mut there) = pair();
        let (mut inflow, mut buffer) = (Inflow::default(), vec![0; 16 * 1024]);
        there.write_all(&[b'x'; 12 * 1024]).unwrap();
        inflow.told(READABLE);
        let mut kept = b"abc".to_vec();
        kept.reserve_exact(100);
        let room = kept.capacity() - 3;
        assert!(matches!(inflow.read_on(&here, &mut kept), Inflowing::More(count) if count == room));
        assert!(kept.starts_with(b"abcx") && kept.len() == kept.capacity());
        assert!(inflow.is_readable());
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Bytes(FIRST_OF_LARGE_BYTES)));
        let rest = 12 * 1024 - FIRST_OF_LARGE_BYTES - room;
        assert!(matches!(inflow.read(&here, &mut buffer), Inflowing::Bytes(count) if count == rest));
        assert!(!inflow.is_readable());
    }
}
