//! Clients that are still sending when a proxy or a node's own port closes their connection.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::Cluster;

#[test]
fn the_last_reply_reaches_a_client_that_is_still_sending() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let last_words = |address: &str, request: &[u8]| {
        let mut stream = TcpStream::connect(address).unwrap();
        // More than the buffers of both ends hold.
        stream.write_all(&[request, &vec![b'x'; 16 << 20]].concat()).unwrap();
        let mut heard = String::new();
        stream.read_to_string(&mut heard).unwrap();
        heard
    };
    let proxy = &cluster.proxies[0].address;
    for address in [proxy, &cluster.nodes["n1"].address] {
        let heard = last_words(address, b"SET a 1\r\n*1\r\n$-5\r\n");
        assert_eq!(heard, "+OK\r\n-ERR Protocol error: invalid bulk length\r\n");
        assert_eq!(last_words(address, b"QUIT\r\n"), "+OK\r\n");
    }
    let mut only = cluster.connect();
    redis::cmd("CONFIG").arg(&["SET", "maxclients", "1"]).exec(&mut only).unwrap();
    assert_eq!(last_words(proxy, b"PING\r\n"), "-ERR max number of clients reached\r\n");
    cluster.abandon();
}
