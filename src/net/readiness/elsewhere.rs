//! Readiness polling with `mio`: portable, but about twice the instructions.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::{EVENTS_MAX, Ready, counted};

/// The set of sockets that one thread polls.
pub struct Readiness {
    poll: Poll,
    events: Events,
    ready: Vec<Ready>,
}

impl Readiness {
    pub fn new() -> io::Result<Self> {
        Ok(Self { poll: Poll::new()?, events: Events::with_capacity(EVENTS_MAX), ready: Vec::new() })
    }

    /// Registers a socket until it is closed.
    pub fn watch(&self, socket: &impl AsRawFd, token: u64) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut SourceFd(&socket.as_raw_fd()), Token(token as usize), interest)
    }

    pub fn unwatch(&self, socket: &impl AsRawFd) {
        // This fails only for a socket that is not registered.
        let _ = self.poll.registry().deregister(&mut SourceFd(&socket.as_raw_fd()));
    }

    /// Waits for events for up to `at_most`. Returns how many are available through [`Self::ready`].
    ///
    /// # Errors
    /// Only if the poll descriptor is invalid.
    pub fn wait(&mut self, at_most: Duration) -> io::Result<usize> {
        self.ready.clear();
        match self.poll.poll(&mut self.events, Some(at_most)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(0),
            waited => waited?,
        }
        self.ready.extend(self.events.iter().map(ready));
        Ok(self.ready.len())
    }

    /// An event from the last wait, by index.
    #[inline]
    pub fn ready(&self, at: usize) -> Ready {
        self.ready[at]
    }
}

fn ready(event: &Event) -> Ready {
    let ended = event.is_read_closed() || event.is_write_closed() || event.is_error();
    let (readable, writable) = (ended || event.is_readable(), ended || event.is_writable());
    Ready { token: event.token().0 as u64, readable, writable, ended }
}

/// Wakes another thread's event loop by writing a byte to a socket pair. Only the waking side ever reads those bytes.
#[derive(Debug)]
pub struct Bell {
    rope: UnixStream,
    bell: UnixStream,
}

impl Bell {
    pub fn new() -> io::Result<Self> {
        let (rope, bell) = UnixStream::pair()?;
        rope.set_nonblocking(true)?;
        bell.set_nonblocking(true)?;
        Ok(Self { rope, bell })
    }

    /// Wakes the thread. Each call produces an event, so the bytes need to be read only when the buffer is full.
    pub fn ring(&self) {
        while (&self.rope).write(&[1]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            // These bytes have already produced their events. Another caller may have drained them first.
            let _ = (&self.bell).read(&mut [0; 4096]);
        }
    }
}

impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> i32 {
        self.bell.as_raw_fd()
    }
}

/// Reads the available bytes from a socket.
///
/// # Safety
/// `at` must be valid for writing `at_most` bytes.
#[inline]
pub unsafe fn receive_at(socket: &impl AsRawFd, at: *mut u8, at_most: usize) -> io::Result<usize> {
    // SAFETY: the system writes at most `at_most` bytes.
    counted(unsafe { libc::recv(socket.as_raw_fd(), at.cast(), at_most, 0) })
}

/// Sends as much as the socket accepts, without `SIGPIPE` if the peer has closed.
#[inline]
pub fn send(socket: &impl AsRawFd, bytes: &[u8]) -> io::Result<usize> {
    // SAFETY: the system reads at most as many bytes as the slice has.
    counted(unsafe { libc::send(socket.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), libc::MSG_NOSIGNAL) })
}

#[cfg(test)]
#[path = "tests.rs"]
#[allow(clippy::duplicate_mod, reason = "all systems are to do the same")]
mod tests;
