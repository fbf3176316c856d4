//! The read side of a socket, for both clients and nodes: its readiness state, and single reads.
//!
//! Events are edge-triggered, so readability is remembered until a read finds nothing more. A short read has drained the socket, unless
//! end of file (EOF) follows. Invariant: a read that finds nothing clears all state, including EOF. Otherwise a stale event for a closed
//! socket would stick to the next socket with the same key.

use std::io::{Error, ErrorKind};
use std::os::fd::AsRawFd;

use crate::net::readiness::{Ready, receive, receive_behind};
use crate::net::tls::TlsSession;

/// The size of the first read after a large message. It is small, so that most of the next one is read directly into its own buffer.
const FIRST_OF_LARGE_BYTES: usize = 4096;
/// The maximum size of one such direct read, so that other sockets do not wait long.
const READ_ON_BYTES_MAX: usize = 256 * 1024;

/// A socket's readability.
#[derive(Debug, Default)]
pub struct Inflow {
    /// There may be bytes or EOF to read.
    readable: bool,
    /// EOF is pending.
    ended: bool,
    /// A read has returned EOF.
    is_exhausted: bool,
    /// The last read continued a large message.
    was_large: bool,
}

#[derive(Debug)]
pub enum Inflowing {
    /// This many bytes.
    Bytes(usize),
    /// This many bytes of a large message, appended to its buffer.
    More(usize),
    /// No data for now.
    Nothing,
    End,
    Broken(Error),
}

impl Inflow {
    /// Records a readable event.
    #[inline]
    pub const fn told(&mut self, ready: Ready) {
        self.readable = true;
        self.ended |= ready.ended;
    }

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

    /// Reads once: into a large message's `room` if there is one, and otherwise into `buffer`.
    #[inline]
    pub fn read_to(&mut self, socket: &impl AsRawFd, room: Option<&mut Vec<u8>>, buffer: &mut [u8]) -> Inflowing {
        match room {
            Some(kept) => self.read_on(socket, kept),
            None => self.read(socket, buffer),
        }
    }

    /// Marks the socket readable after other code has read from it, and may have left data.
    pub const fn look_again(&mut self) {
        self.readable = true;
    }

    /// Reads once, and decrypts into the buffer. It may still be readable after [`Inflowing::Nothing`], as a partial record yields no
    /// bytes.
    pub fn read_tls(&mut self, socket: &impl AsRawFd, session: &mut TlsSession, buffer: &mut [u8]) -> Inflowing {
        let read = session.read(|records| receive(socket, records).inspect_err(|_| self.ended = false), buffer);
        self.readable = !session.is_drained() || self.ended;
        match read {
            Ok(0) => {
                self.readable = false;
                self.is_exhausted = !session.is_worn_out();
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
