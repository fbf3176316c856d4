//! What a process may have open, and sockets whose other end died without a word.

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

/// Descriptors that are kept from those who connect: files and connections to other nodes need some.
const RESERVED: u64 = 64;

/// What macOS lets a process have, whatever limit it names (setrlimit(2)).
#[cfg(target_os = "macos")]
const MOST: libc::rlim_t = 10_240;

/// Lets the process have as many descriptors as it may: each client is one.
pub fn raise_limit() {
    let Some(mut limit) = limits() else { return };
    limit.rlim_cur = limit.rlim_max;
    #[cfg(target_os = "macos")]
    {
        limit.rlim_cur = limit.rlim_max.min(MOST);
    }
    // SAFETY: the call only reads the struct that it is given.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } != 0 {
        tracing::debug!("the limit of file descriptors stays as it is");
    }
}

/// How many descriptors the process may have; none where the system does not tell.
pub fn limit() -> Option<u64> {
    // The type of the number is another one on other systems.
    #[allow(clippy::unnecessary_cast, reason = "not on all of them")]
    limits().map(|limit| limit.rlim_cur as u64)
}

fn limits() -> Option<libc::rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call only writes the struct that it is given.
    (unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } == 0).then_some(limit)
}

/// Whether a connection that was just accepted has one of the last descriptors, `most` being the limit: the lowest free one is given first.
pub fn is_among_last(stream: &impl AsRawFd, most: u64) -> bool {
    u64::try_from(stream.as_raw_fd()).is_ok_and(|number| number + RESERVED.min(most / 4) >= most)
}

/// Has a connection end whose other end died without a word, within this time: nothing came from it, although it was asked whether it is
/// there, or it did not take what was sent.
///
/// # Errors
/// The connection is gone.
pub fn notice_death(stream: &impl AsFd, within: Duration) -> std::io::Result<()> {
    let interval = within / 20;
    let questions = TcpKeepalive::new().with_time(within / 2).with_interval(interval);
    // Linux goes by the limit below instead, and looks when one is due.
    #[cfg(not(target_os = "linux"))]
    let questions = questions.with_retries(9);
    SockRef::from(stream).set_tcp_keepalive(&questions)?;
    limit_silence(stream, within - interval)
}

/// Has a connection end whose other end does not acknowledge for so long what was sent. Elsewhere than on Linux the system's own patience
/// holds, which is minutes.
///
/// # Errors
/// The connection is gone.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "the limit cannot be set"))]
pub fn limit_silence(stream: &impl AsFd, at_most: Duration) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(at_most))?;
    Ok(())
}

/// What is written to a socket from now on leaves together with its end, so that who has read the one sees the other.
#[cfg(target_os = "linux")]
pub fn send_rest_with_end(stream: &std::net::TcpStream) {
    // A socket that refuses is broken.
    let _ = socket2::SockRef::from(stream).set_tcp_cork(true);
}

/// Elsewhere the end comes a moment later.
#[cfg(not(target_os = "linux"))]
pub fn send_rest_with_end(_: &std::net::TcpStream) {}

/// Whether the other end is still there, and has not acknowledged all that was written.
#[cfg(target_os = "linux")]
pub fn is_sending(stream: &impl AsFd) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the call writes one integer.
    let is_told = unsafe { libc::ioctl(stream.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } == 0;
    is_told && bytes > 0 && SockRef::from(stream).peer_addr().is_ok()
}

/// Elsewhere it is not known. A client that reads slowly, and sends again after a pause, may lose its last replies.
#[cfg(not(target_os = "linux"))]
pub fn is_sending(_: &impl AsFd) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_descriptors_are_not_for_those_who_connect() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port is free");
        let number = u64::try_from(socket.as_raw_fd()).expect("an open socket has a number");
        assert!(is_among_last(&socket, number + 1) && !is_among_last(&socket, number + RESERVED + 1));
    }

    #[test]
    fn a_silent_peer_is_asked_whether_it_is_there() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let stream = std::net::TcpStream::connect(listener.local_addr().expect("it listens")).expect("it accepts");
        notice_death(&stream, Duration::from_secs(300)).expect("it stands");
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().expect("it stands"));
        assert_eq!(socket.tcp_keepalive_time().expect("it stands"), Duration::from_secs(150));
        assert_eq!(socket.tcp_keepalive_interval().expect("it stands"), Duration::from_secs(15));
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().expect("it stands"), Some(Duration::from_secs(285)));
    }
}
