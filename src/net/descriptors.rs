//! File descriptor limits, the identity of file locks, and socket options for detecting dead peers and closing cleanly.

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use socket2::{SockRef, TcpKeepalive};

/// Descriptors that incoming connections may not use, because files and connections to other nodes need some.
const RESERVED: u64 = 64;

#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// The real limit on macOS, whatever hard limit it reports (setrlimit(2)).
#[cfg(target_os = "macos")]
const MOST: u64 = 10_240;

/// Raises the soft descriptor limit to the hard limit, because each client needs a descriptor.
pub fn raise_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    #[cfg(target_os = "macos")]
    {
        limit.current = Some(limit.maximum.map_or(MOST, |most| most.min(MOST)));
    }
    if setrlimit(Resource::Nofile, limit).is_err() {
        tracing::debug!("cannot raise the file descriptor limit");
    }
}

/// The process's descriptor limit, if it has one.
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Whether a newly accepted connection got one of the last descriptors below the limit `most`. The lowest free one is always assigned
/// first.
pub fn is_among_last(stream: &impl AsRawFd, most: u64) -> bool {
    // The stores of a node with `disk` keep this many files open.
    let reserved = RESERVED + (most / 64).min(512);
    u64::try_from(stream.as_raw_fd()).is_ok_and(|number| number + reserved.min(most / 4) >= most)
}

/// Configures TCP keepalive so that the connection fails within this time if its peer dies silently: either keepalive probes or sent data
/// go unacknowledged.
pub fn notice_death(stream: &impl AsFd, within: Duration) -> std::io::Result<()> {
    let interval = within / 20;
    let questions = TcpKeepalive::new().with_time(within / 2).with_interval(interval);
    // Linux uses the user timeout below instead of a retry count, and checks it when a probe is due.
    #[cfg(not(target_os = "linux"))]
    let questions = questions.with_retries(9);
    SockRef::from(stream).set_tcp_keepalive(&questions)?;
    limit_silence(stream, within - interval)
}

/// Applies Redis's `tcp-keepalive`: an idle connection is probed at least this often. Zero turns the probes off.
///
/// It sets no limit on silence, which would also disconnect a live client whose window stays full while it works.
pub fn keep_alive(stream: &impl AsFd, period: Duration) -> std::io::Result<()> {
    /// From this period on, the probes start early, so that a dead client goes within the period.
    const LONG_PERIOD: Duration = Duration::from_secs(300);
    /// The most that Linux accepts.
    const PERIOD_MAX: Duration = Duration::from_secs(32_767);
    if period.is_zero() {
        return Ok(());
    }
    let period = period.min(PERIOD_MAX);
    let probes = if period >= LONG_PERIOD {
        TcpKeepalive::new().with_time(period / 2).with_interval(period / 20).with_retries(8)
    } else {
        TcpKeepalive::new().with_time(period).with_interval((period / 3).max(Duration::from_secs(1))).with_retries(3)
    };
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

/// Replaces the settings of [`notice_death`] with those of [`keep_alive`].
pub fn keep_while_alive(stream: &impl AsFd, period: Duration) -> std::io::Result<()> {
    // Zero selects the system's default.
    limit_silence(stream, Duration::ZERO)?;
    keep_alive(stream, period)
}

/// Makes a connection fail if sent data stays unacknowledged for this long (`TCP_USER_TIMEOUT`). Outside Linux the system's default
/// applies, which is minutes.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "the limit cannot be set"))]
pub fn limit_silence(stream: &impl AsFd, at_most: Duration) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(at_most))?;
    Ok(())
}

/// Keeps a slow client's backlog in the process, whose limits can see it. The kernel would buffer up to 4 MiB for each client, and charge
/// that to the container. Data in flight is not limited, so long links keep their throughput. Other systems keep their default.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables, reason = "the limit is not set"))]
pub fn limit_unsent(stream: &impl AsFd) {
    // Some sandboxes lack the option.
    #[cfg(target_os = "linux")]
    let _ = SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
}

/// Makes the close of a socket discard its unsent output, which the kernel would otherwise keep for minutes.
pub fn discard_output_at_close(stream: &impl AsFd) {
    // This fails only on a broken socket.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Corks a socket, so that its remaining output is sent together with the FIN. A peer that has read the output then also sees the close.
#[cfg(target_os = "linux")]
pub fn send_rest_with_end(stream: &std::net::TcpStream) {
    // This fails only on a broken socket.
    let _ = socket2::SockRef::from(stream).set_tcp_cork(true);
}

/// On other systems the FIN arrives slightly later.
#[cfg(not(target_os = "linux"))]
pub fn send_rest_with_end(_: &std::net::TcpStream) {}

/// Whether the peer is still connected and has not acknowledged all output.
#[cfg(target_os = "linux")]
pub fn is_sending(stream: &impl AsFd) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the call writes one integer.
    let is_told = unsafe { libc::ioctl(stream.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) } == 0;
    is_told && bytes > 0 && SockRef::from(stream).peer_addr().is_ok()
}

/// Other systems do not report this. A client that reads slowly, and sends again after a pause, may lose its last replies.
#[cfg(not(target_os = "linux"))]
pub fn is_sending(_: &impl AsFd) -> bool {
    false
}

/// Identifies the lock on a file: that file in this running kernel. A machine's name or ID would not do, because a clone of its disk has
/// the same. `None` on systems other than Linux.
#[allow(clippy::disallowed_methods, reason = "a `Disk` has no inodes")]
pub fn lock_id(path: &std::path::Path) -> Option<u64> {
    use std::os::unix::fs::MetadataExt;
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let file = std::fs::metadata(path).ok()?;
    Some(xxhash_rust::xxh3::xxh3_64(format!("{boot} {} {}", file.dev(), file.ino()).as_bytes()))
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

        keep_while_alive(&stream, Duration::from_secs(60)).unwrap();
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(60));
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap(), None, "a busy client stays connected");
    }

    #[test]
    fn the_keepalive_period_bounds_the_idle_time() {
        for (period, idle) in [(0, None), (1, Some(1)), (60, Some(60)), (300, Some(150)), (1 << 31, Some(16_383))] {
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
            keep_alive(&socket, Duration::from_secs(period)).unwrap();
            assert_eq!(socket.keepalive().unwrap().then(|| socket.tcp_keepalive_time().unwrap().as_secs()), idle);
            #[cfg(target_os = "linux")]
            assert_eq!(socket.tcp_user_timeout().unwrap(), None, "a busy client stays connected");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_kernel_takes_little_for_a_client_that_does_not_read() {
        use std::io::Write;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        client.set_recv_buffer_size(16 << 10).unwrap();
        client.connect(&listener.local_addr().unwrap().into()).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        limit_unsent(&stream);
        let taken_bytes: usize = std::iter::from_fn(|| stream.write(&[0; 4096]).ok()).sum();
        assert!((1..256 << 10).contains(&taken_bytes), "{taken_bytes}");
    }
}
