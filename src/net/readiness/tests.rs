//! What sockets and bells tell, the same on all systems.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use super::super::Ready;
use super::*;

const LONG: Duration = Duration::from_secs(20);

fn receive(socket: &impl AsRawFd, buffer: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the buffer is as long as that.
    unsafe { receive_at(socket, buffer.as_mut_ptr(), buffer.len()) }
}

fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let here = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let there = listener.accept().unwrap().0;
    here.set_nonblocking(true).unwrap();
    (here, there)
}

#[test]
fn bytes_and_the_end_are_told_once() {
    let (here, mut there) = pair();
    let mut readiness = Readiness::new().unwrap();
    readiness.watch(&here, 7).unwrap();
    assert_eq!(readiness.wait(LONG).unwrap(), 1, "it takes bytes");
    assert_eq!(readiness.ready(0), Ready { token: 7, readable: false, writable: true, ended: false });
    there.write_all(b"abc").unwrap();
    assert_eq!(readiness.wait(LONG).unwrap(), 1);
    assert!(readiness.ready(0).readable && !readiness.ready(0).ended);
    assert_eq!(readiness.wait(Duration::ZERO).unwrap(), 0, "nothing new");
    let mut buffer = [0; 8];
    assert_eq!(receive(&here, &mut buffer).unwrap(), 3);
    assert_eq!(receive(&here, &mut buffer).unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(there);
    assert_eq!(readiness.wait(LONG).unwrap(), 1);
    assert!(readiness.ready(0).ended);
    assert_eq!(receive(&here, &mut buffer).unwrap(), 0);
}

#[test]
fn a_socket_that_was_full_is_told_when_it_takes_more() {
    let (here, mut there) = pair();
    let mut readiness = Readiness::new().unwrap();
    readiness.watch(&here, 1).unwrap();
    readiness.wait(LONG).unwrap();
    let piece = vec![b'x'; 1 << 20];
    let mut sent = 0;
    while let Ok(count) = send(&here, &piece) {
        sent += count;
        if count < piece.len() {
            break;
        }
    }
    assert_eq!(readiness.wait(Duration::ZERO).unwrap(), 0);
    let reader = std::thread::spawn(move || {
        std::io::copy(&mut Read::by_ref(&mut there).take(sent as u64), &mut std::io::sink())
    });
    assert_eq!(readiness.wait(LONG).unwrap(), 1);
    assert!(readiness.ready(0).writable);
    assert_eq!(reader.join().unwrap().unwrap(), sent as u64);
}

#[test]
fn each_ring_of_a_bell_ends_a_wait() {
    let bell = std::sync::Arc::new(Bell::new().unwrap());
    let mut readiness = Readiness::new().unwrap();
    readiness.watch(&*bell, 3).unwrap();
    // It can always be rung, which is told at first.
    readiness.wait(Duration::ZERO).unwrap();
    for _ in 0..2 {
        assert_eq!(readiness.wait(Duration::ZERO).unwrap(), 0);
        let other = bell.clone();
        let ringer = std::thread::spawn(move || other.ring());
        assert_eq!(readiness.wait(LONG).unwrap(), 1);
        assert!(readiness.ready(0).readable);
        ringer.join().unwrap();
    }
}

#[test]
fn a_bell_that_nobody_waits_for_can_be_rung_for_ever() {
    let (bell, mut readiness) = (Bell::new().unwrap(), Readiness::new().unwrap());
    readiness.watch(&bell, 3).unwrap();
    (0..10_000).for_each(|_| bell.ring());
    readiness.wait(Duration::ZERO).unwrap();
    assert_eq!(readiness.wait(Duration::ZERO).unwrap(), 0);
    bell.ring();
    assert_eq!(readiness.wait(LONG).unwrap(), 1);
}

#[test]
fn a_broken_connection_is_an_error_and_no_signal() {
    let (here, there) = pair();
    drop(there);
    let broken = (0..1000).find_map(|_| {
        std::thread::yield_now();
        send(&here, b"x").err()
    });
    assert!(matches!(broken.map(|error| error.kind()), Some(ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)));
}

#[test]
fn a_duplicate_of_an_unwatched_socket_is_reported_under_its_own_token_only() {
    let (here, _there) = pair();
    let (mut readiness, duplicate) = (Readiness::new().unwrap(), here.try_clone().unwrap());
    readiness.watch(&here, 1).unwrap();
    readiness.unwatch(&here);
    drop(here);
    readiness.watch(&duplicate, 2).unwrap();
    assert_eq!(readiness.wait(LONG).unwrap(), 1);
    assert_eq!(readiness.ready(0).token, 2);
}
