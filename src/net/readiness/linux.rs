//! Readiness as epoll tells it.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use super::{EVENTS_MAX, Ready, counted};

/// The sockets that one thread waits for.
pub struct Readiness {
    epoll: OwnedFd,
    events: Vec<libc::epoll_event>,
}

impl Readiness {
    /// Waits for nothing yet.
    ///
    /// # Errors
    /// The system has no descriptor to give.
    pub fn new() -> io::Result<Self> {
        // SAFETY: takes no memory; the descriptor is nobody else's.
        let epoll = unsafe {
            match libc::epoll_create1(libc::EPOLL_CLOEXEC) {
                -1 => return Err(io::Error::last_os_error()),
                fd => OwnedFd::from_raw_fd(fd),
            }
        };
        Ok(Self { epoll, events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Waits for this socket too, until it is closed.
    ///
    /// # Errors
    /// The system refuses.
    pub fn watch(&self, socket: &impl AsRawFd, token: u64) -> io::Result<()> {
        let interest = libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET;
        let mut event = libc::epoll_event { events: interest as u32, u64: token };
        // SAFETY: the event lives through the call, and the kernel checks the descriptors.
        let result =
            unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, socket.as_raw_fd(), &raw mut event) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Stops waiting for a socket. Closing it is not enough while a duplicate of it is open.
    pub fn unwatch(&self, socket: &impl AsRawFd) {
        // SAFETY: takes no memory. It fails only for a socket that is not watched.
        unsafe {
            libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_DEL, socket.as_raw_fd(), std::ptr::null_mut())
        };
    }

    /// Waits until something is ready, so long at most, in steps of a millisecond; returns how many [`Self::ready`] there are.
    ///
    /// # Errors
    /// Only if the descriptor is none of ours.
    pub fn wait(&mut self, at_most: Duration) -> io::Result<usize> {
        let milliseconds = at_most.as_micros().div_ceil(1000).min(i32::MAX as u128) as i32;
        self.events.clear();
        // SAFETY: the vector has room for as many events as it says, and as many as are returned were written.
        unsafe {
            let (epoll, room) = (self.epoll.as_raw_fd(), self.events.capacity() as i32);
            let count = libc::epoll_wait(epoll, self.events.as_mut_ptr(), room, milliseconds);
            let Ok(count) = usize::try_from(count) else {
                let error = io::Error::last_os_error();
                return if error.kind() == io::ErrorKind::Interrupted { Ok(0) } else { Err(error) };
            };
            self.events.set_len(count);
        }
        Ok(self.events.len())
    }

    /// One of those that the last wait found.
    #[inline]
    pub fn ready(&self, at: usize) -> Ready {
        let libc::epoll_event { events, u64: token } = self.events[at];
        let ended = events & (libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR) as u32 != 0;
        let readable = ended || events & libc::EPOLLIN as u32 != 0;
        let writable = ended || events & libc::EPOLLOUT as u32 != 0;
        Ready { token, readable, writable, ended }
    }
}

/// Ends the wait of another thread.
#[derive(Debug)]
pub struct Bell(OwnedFd);

impl Bell {
    /// A bell that has not been rung.
    ///
    /// # Errors
    /// The system has no descriptor to give.
    pub fn new() -> io::Result<Self> {
        // SAFETY: takes no memory; the descriptor is nobody else's.
        unsafe {
            match libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) {
                -1 => Err(io::Error::last_os_error()),
                fd => Ok(Self(OwnedFd::from_raw_fd(fd))),
            }
        }
    }

    /// Rings. Each ring is told, so nothing has to be read.
    pub fn ring(&self) {
        let once = 1_u64;
        // SAFETY: eight bytes are read from a number that lives through the call. It fails after 2^64 rings.
        unsafe { libc::write(self.0.as_raw_fd(), (&raw const once).cast(), size_of::<u64>()) };
    }
}

impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> i32 {
        self.0.as_raw_fd()
    }
}

/// Reads by the kernel's own number, without what the C library does at each call so that a thread could be cancelled in it.
///
/// # Safety
/// So many bytes may be written there.
#[inline]
pub unsafe fn receive_at(socket: &impl AsRawFd, at: *mut u8, at_most: usize) -> io::Result<usize> {
    let nobody = std::ptr::null::<libc::c_void>();
    // SAFETY: the kernel writes at most as many bytes.
    counted(unsafe { libc::syscall(libc::SYS_recvfrom, socket.as_raw_fd(), at, at_most, 0, nobody, nobody) })
}

/// Sends what a socket takes, without a signal if the other side is gone. As `receive_at`.
///
/// # Errors
/// Those of `send(2)`.
#[inline]
pub fn send(socket: &impl AsRawFd, bytes: &[u8]) -> io::Result<usize> {
    let nobody = std::ptr::null::<libc::c_void>();
    // SAFETY: the kernel reads at most as many bytes as the slice has.
    counted(unsafe {
        libc::syscall(
            libc::SYS_sendto,
            socket.as_raw_fd(),
            bytes.as_ptr(),
            bytes.len(),
            libc::MSG_NOSIGNAL,
            nobody,
            0_usize,
        )
    })
}

#[cfg(test)]
#[path = "tests.rs"]
#[allow(clippy::duplicate_mod, reason = "all systems are to do the same")]
mod tests;
