//! Socket readiness polling for a single-threaded event loop, and the two system calls that such a loop makes for every request.
//!
//! A wakeup takes 147 instructions with `mio`, and 65 with direct epoll calls. Linux therefore uses epoll (`linux`), and all other systems
//! use `mio` (`elsewhere`).
//!
//! An async runtime with a task per connection costs more than the work between read and write: a third more user CPU time, and three times
//! the memory per idle connection. Events are edge-triggered, so there is one only when a socket becomes ready. The caller treats a socket
//! as readable until a read finds nothing more, and as blocked until the next event.

// Tests on Linux run both.
#[cfg(any(test, not(target_os = "linux")))]
mod elsewhere;
#[cfg(target_os = "linux")]
mod linux;

use std::io;
use std::os::fd::AsRawFd;

#[cfg(not(target_os = "linux"))]
use elsewhere as system;
#[cfg(target_os = "linux")]
use linux as system;

pub use system::{Bell, Readiness, send};

/// The system's interface for polling sockets.
pub const API_NAME: &str = if cfg!(target_os = "linux") { "epoll" } else { "kqueue" };

/// The maximum number of events per poll.
const EVENTS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The token that the socket was registered with.
    pub token: u64,
    /// There may be data or end of file to read.
    pub readable: bool,
    pub writable: bool,
    /// The peer has stopped sending, or the connection broke, so reading will reach the end.
    pub ended: bool,
}

/// Reads the available bytes from a socket.
#[inline]
pub fn receive(socket: &impl AsRawFd, buffer: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the pointer and length come from the same slice.
    unsafe { system::receive_at(socket, buffer.as_mut_ptr(), buffer.len()) }
}

/// Like [`receive`], but appends up to `at_most` bytes to a buffer's spare capacity.
pub fn receive_behind(socket: &impl AsRawFd, buffer: &mut Vec<u8>, at_most: usize) -> io::Result<usize> {
    let (held, room) = (buffer.len(), buffer.spare_capacity_mut());
    // SAFETY: the length is within the spare capacity, and the call has initialized as many bytes as it returns.
    unsafe {
        let count = system::receive_at(socket, room.as_mut_ptr().cast(), room.len().min(at_most))?;
        buffer.set_len(held + count);
        Ok(count)
    }
}

fn counted(result: impl TryInto<usize>) -> io::Result<usize> {
    result.try_into().map_err(|_| io::Error::last_os_error())
}
