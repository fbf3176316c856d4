//! A client that floods a node's own port keeps no other waiting.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::support::{Alone, Cluster};

fn connect(cluster: &Cluster) -> TcpStream {
    TcpStream::connect(&cluster.nodes[&cluster.leader("a")].address).unwrap()
}

fn expect(stream: &mut TcpStream, expected: &[u8]) {
    let mut heard = vec![0; expected.len()];
    stream.read_exact(&mut heard).unwrap();
    assert!(heard == expected, "{}", String::from_utf8_lossy(&heard[..heard.len().min(200)]));
}

#[test]
fn who_asks_for_much_at_once_is_answered_and_keeps_nobody_waiting() {
    let _alone = Alone::wait();
    let cluster = Cluster::start(1, &[&[1]], &[]);

    // All that was asked for before QUIT is answered, though the disk takes its time.
    let mut brief = connect(&cluster);
    brief.write_all(b"SET a 1\r\nINCR a\r\nQUIT\r\n").unwrap();
    let mut heard = String::new();
    brief.read_to_string(&mut heard).unwrap();
    assert_eq!(heard, "+OK\r\n:2\r\n+OK\r\n");

    // Replies of 200 MiB that nobody reads yet do not fit what a connection may hold.
    let value = vec![b'v'; 1 << 20];
    let mut greedy = connect(&cluster);
    write!(greedy, "*3\r\n$3\r\nSET\r\n$1\r\nb\r\n${}\r\n", value.len()).unwrap();
    greedy.write_all(&[&value[..], b"\r\n"].concat()).unwrap();
    expect(&mut greedy, b"+OK\r\n");
    greedy.write_all("GET b\r\n".repeat(200).as_bytes()).unwrap();
    let reply = [format!("${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat();
    (0..200).for_each(|_| expect(&mut greedy, &reply));

    // One that sends without a pause does not keep the node from others.
    let (mut busy, mut other) = (connect(&cluster), connect(&cluster));
    let (requests, mut answers) = ("PING\r\n".repeat(1_000_000), busy.try_clone().unwrap());
    let sends = std::thread::spawn(move || busy.write_all(requests.as_bytes()).unwrap());
    let reads = std::thread::spawn(move || {
        std::io::copy(&mut Read::by_ref(&mut answers).take(7_000_000), &mut std::io::sink())
    });
    let (began, mut longest) = (Instant::now(), Duration::ZERO);
    while !reads.is_finished() {
        let asked = Instant::now();
        other.write_all(b"PING\r\n").unwrap();
        expect(&mut other, b"+PONG\r\n");
        longest = longest.max(asked.elapsed());
    }
    sends.join().unwrap();
    assert_eq!(reads.join().unwrap().unwrap(), 7_000_000);
    // On a busy machine the flood takes longer, and so does each turn.
    assert!(longest < (began.elapsed() / 10).max(Duration::from_millis(500)), "{longest:?} of {:?}", began.elapsed());
    cluster.end();
}
