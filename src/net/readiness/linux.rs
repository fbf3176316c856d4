//! Readiness polling with epoll.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use super::{EVENTS_MAX, Ready, counted};

/// The set of sockets that one thread polls.
pub struct Readiness {
    epoll: OwnedFd,
    events: Vec<libc::epoll_event>,
}

impl Readiness {
    pub fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers, and nothing else owns the new descriptor.
        let epoll = unsafe {
            match libc::epoll_create1(libc::EPOLL_CLOEXEC) {
                -1 => return Err(io::Error::last_os_error()),
                fd => OwnedFd::from_raw_fd(fd),
            }
        };
        Ok(Self { epoll, events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Registers a socket until it is closed.
    pub fn watch(&self, socket: &impl AsRawFd, token: u64) -> io::Result<()> {
        let interest = libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET;
        let mut event = libc::epoll_event { events: interest as u32, u64: token };
        // SAFETY: the event outlives the call, and the kernel validates the descriptors.
        let result =
            unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, socket.as_raw_fd(), &raw mut event) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Deregisters a socket. Closing it is not enough while a duplicate of its descriptor is open.
    pub fn unwatch(&self, socket: &impl AsRawFd) {
        // SAFETY: the call accesses no memory. It fails only for a socket that is not registered.
        unsafe {
            libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_DEL, socket.as_raw_fd(), std::ptr::null_mut())
        };
    }

    /// Waits for events for up to `at_most`, rounded up to milliseconds. Returns how many are available through [`Self::ready`].
    ///
    /// # Errors
    /// Only if the epoll descriptor is invalid.
    pub fn wait(&mut self, at_most: Duration) -> io::Result<usize> {
        let milliseconds = at_most.as_micros().div_ceil(1000).min(i32::MAX as u128) as i32;
        self.events.clear();
        // SAFETY: the kernel writes at most `capacity` events, and has initialized as many as it returns.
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

    /// An event from the last wait, by index.
    #[inline]
    pub fn ready(&self, at: usize) -> Ready {
        let libc::epoll_event { events, u64: token } = self.events[at];
        let ended = events & (libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR) as u32 != 0;
        let readable = ended || events & libc::EPOLLIN as u32 != 0;
        let writable = ended || events & libc::EPOLLOUT as u32 != 0;
        Ready { token, readable, writable, ended }
    }
}

/// Wakes another thread's event loop, with an `eventfd`.
#[derive(Debug)]
pub struct Bell(OwnedFd);

impl Bell {
    pub fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers, and nothing else owns the new descriptor.
        unsafe {
            match libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) {
                -1 => Err(io::Error::last_os_error()),
                fd => Ok(Self(OwnedFd::from_raw_fd(fd))),
            }
        }
    }

    /// Wakes the thread. Each call produces an event, so the counter never has to be read.
    pub fn ring(&self) {
        let once = 1_u64;
        // SAFETY: the call reads eight bytes from an integer that outlives it. It fails only after 2^64 wakeups.
        unsafe { libc::write(self.0.as_raw_fd(), (&raw const once).cast(), size_of::<u64>()) };
    }
}

impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> i32 {
        self.0.as_raw_fd()
    }
}

/// Reads with a raw system call, which avoids the C library's overhead for thread cancellation.
///
/// # Safety
/// `at` must be valid for writing `at_most` bytes.
#[inline]
pub unsafe fn receive_at(socket: &impl AsRawFd, at: *mut u8, at_most: usize) -> io::Result<usize> {
    let nobody = std::ptr::null::<libc::c_void>();
    // SAFETY: the kernel writes at most `at_most` bytes.
    counted(unsafe { libc::syscall(libc::SYS_recvfrom, socket.as_raw_fd(), at, at_most, 0, nobody, nobody) })
}

/// Sends as much as the socket accepts, without `SIGPIPE` if the peer has closed. Uses a raw system call, like `receive_at`.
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
