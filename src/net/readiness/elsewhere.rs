//! Readiness as `mio` tells it: the same of any system, for twice the instructions.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::{EVENTS_MAX, Ready, counted};

/// The sockets that one thread waits for.
pub struct Readiness {
    poll: Poll,
    events: Events,
    ready: Vec<Ready>,
}

impl Readiness {
    /// Waits for nothing yet.
    ///
    /// # Errors
    /// The system has no descriptor to give.
    pub fn new() -> io::Result<Self> {
        Ok(Self { poll: Poll::new()?, events: Events::with_capacity(EVENTS_MAX), ready: Vec::new() })
    }

    /// Waits for this socket too, until it is closed.
    ///
    /// # Errors
    /// The system refuses.
    pub fn watch(&self, socket: &impl AsRawFd, token: u64) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut SourceFd(&socket.as_raw_fd()), Token(token as usize), interest)
    }

    /// Stops waiting for a socket.
    pub fn unwatch(&self, socket: &impl AsRawFd) {
        // It fails only for a socket that is not watched.
        let _ = self.poll.registry().deregister(&mut SourceFd(&socket.as_raw_fd()));
    }

    /// Waits until something is ready, so long at most; returns how many [`Self::ready`] there are.
    ///
    /// # Errors
    /// Only if the descriptor is none of ours.
    pub fn wait(&mut self, at_most: Duration) -> io::Result<usize> {
        self.ready.clear();
        match self.poll.poll(&mut self.events, Some(at_most)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(0),
            waited => waited?,
        }
        self.ready.extend(self.events.iter().map(ready));
        Ok(self.ready.len())
    }

    /// One of those that the last wait found.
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

/// Ends the wait of another thread. Bytes are its rings, and nobody but the one who rings reads them.
#[derive(Debug)]
pub struct Bell {
    rope: UnixStream,
    bell: UnixStream,
}

impl Bell {
    /// A bell that has not been rung.
    ///
    /// # Errors
    /// The system has no descriptor to give.
    pub fn new() -> io::Result<Self> {
        let (rope, bell) = UnixStream::pair()?;
        rope.set_nonblocking(true)?;
        bell.set_nonblocking(true)?;
        Ok(Self { rope, bell })
    }

    /// Rings. Each ring is told, so nothing has to be read until there is no room for another.
    pub fn ring(&self) {
        while (&self.rope).write(&[1]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            // Those are told already. Another who rings may have been quicker to take them.
            let _ = (&self.bell).read(&mut [0; 4096]);
        }
    }
}

impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> i32 {
        self.bell.as_raw_fd()
    }
}

/// Reads what a socket has.
///
/// # Safety
/// So many bytes may be written there.
#[inline]
pub unsafe fn receive_at(socket: &impl AsRawFd, at: *mut u8, at_most: usize) -> io::Result<usize> {
    // SAFETY: the system writes at most as many bytes.
    counted(unsafe { libc::recv(socket.as_raw_fd(), at.cast(), at_most, 0) })
}

/// Sends what a socket takes, without a signal if the other side is gone.
///
/// # Errors
/// Those of `send(2)`.
#[inline]
pub fn send(socket: &impl AsRawFd, bytes: &[u8]) -> io::Result<usize> {
    // SAFETY: the system reads at most as many bytes as the slice has.
    counted(unsafe { libc::send(socket.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), libc::MSG_NOSIGNAL) })
}

#[cfg(test)]
#[path = "tests.rs"]
#[allow(clippy::duplicate_mod, reason = "all systems are to do the same")]
mod tests;
